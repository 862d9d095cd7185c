//! Real replicas, on loopback or in network namespaces. An ensemble keeps acknowledged writes while
//! a minority is killed, rejects writes without a majority, and brings late and empty members up to
//! date.

mod catching_up;
mod come_and_go;
mod configuration;
mod failover;
mod forming;
mod full_disk;
mod garbled_peers;
mod groups;
mod kazoo;
mod known_failures;
mod large_values;
mod local_sessions;
mod lost_write;
mod network_backup;
mod no_quorum;
mod observers;
mod read_only;
mod reconfig;
mod restrictions;
mod secret;
mod sessions;
mod slow_follower;
mod strangers;
mod tls;
mod waiting;
mod wakeups;
mod zookeeper_files;

use znodefs_tests::load;
