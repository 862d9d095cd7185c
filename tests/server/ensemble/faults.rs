//! An ensemble while members, disks and links fail.

mod come_and_go;
mod distant_follower;
mod failover;
mod frozen_disk;
mod frozen_member;
mod full_disk;
mod full_links;
mod garbled_peers;
mod kept_clients;
mod known_failures;
mod lost_write;
mod no_quorum;
mod reachability;
mod read_only;
mod slow_disks;
mod slow_follower;
mod steadiness;
