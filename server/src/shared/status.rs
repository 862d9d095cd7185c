//! The state of a replica for monitoring: four-letter words, the admin server, tests and the owner
//! of an embedded replica. Written by the core thread.

use std::net::IpAddr;
use std::sync::Arc;

use znodefs_wire::{Epoch, Zxid};

use znodefs_core::zab::ServerId;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Not part of an ensemble.
    #[default]
    Standalone,
    Looking,
    Leader,
    /// Follows and votes.
    Follower,
    /// Learns without a vote.
    Observer,
}

impl ReplicaRole {
    /// Returns ZooKeeper's name of the role.
    pub fn name(self) -> &'static str {
        match self {
            ReplicaRole::Standalone => "standalone",
            ReplicaRole::Looking => "looking",
            ReplicaRole::Leader => "leader",
            ReplicaRole::Follower => "follower",
            ReplicaRole::Observer => "observer",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub role: ReplicaRole,
    pub serving: bool,
    /// Whether it serves only reads, because there is no quorum.
    pub read_only: bool,
    /// Whether it has left the ensemble because its disk is full.
    pub disk_full: bool,
    /// Whether it has left the ensemble because its disk does not respond or is too slow.
    pub disk_stalled: bool,
    pub leader: Option<ServerId>,
    /// currentEpoch.
    pub epoch: Epoch,
    pub voters: usize,
    /// Leader: followers that are synchronized.
    pub synced_followers: usize,
    /// Leader: observers that are synchronized.
    pub synced_observers: Vec<ServerId>,
    /// Leader: connected learners, synchronized or not.
    pub learners: usize,
    /// Leader: `sync` requests that a quorum has not confirmed yet.
    pub pending_syncs: usize,
    /// Since when it has had this role with this leader, milliseconds of the monotonic clock.
    pub since_ms: u64,
    /// The reason why the replica does not serve all clients, as a sentence.
    pub waiting: Option<Arc<str>>,
}

impl ReplicaStatus {
    /// Returns ZooKeeper's name of the mode.
    pub fn name(&self) -> &'static str {
        if self.read_only { "read-only" } else { self.role.name() }
    }

    /// Whether any client is served.
    pub fn serves_any_client(&self) -> bool {
        self.serving || self.read_only
    }
}

/// What the last minutes have shown.
#[derive(Debug, Default)]
pub(crate) struct Trends {
    pub warning: Option<String>,
    /// The last applied transaction of a minute ago; zero in the first minute.
    pub zxid_minute_ago: Zxid,
}

/// What could keep this replica and the other voters from finding each other in an election.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The loopback address on which it listens although a voter is on another machine.
    pub only_loopback: Option<IpAddr>,
    /// A sentence for each voter with a port that it cannot reach.
    pub unreachable: Vec<String>,
    /// A sentence for each member whose ID several processes use.
    pub clones: Vec<String>,
}

impl Reachability {
    pub(crate) fn warning(&self) -> Option<String> {
        let loopback = self.only_loopback.map(|address| {
            format!(
                "the host in this replica's server line resolves to the loopback address {address}, \
                 so other machines cannot connect: correct /etc/hosts, or set \
                 quorumListenOnAllIPs=true"
            )
        });
        let all = [loopback.as_slice(), &self.clones, &self.unreachable].concat();
        (!all.is_empty()).then(|| all.join("; "))
    }
}
