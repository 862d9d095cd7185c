//! The messages between replicas. The driver encodes them, and adds framing, checksums and versions.
//!
//! Names follow ZooKeeper's `Leader.java`. Acknowledgements can be created only from
//! [`DurableFacts`], so none can be sent before the data is on disk.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_wire::{Epoch, SessionId, Zxid};

use super::quorum::{Ensemble, ServerId};
use super::state::disk_queue::DurableFacts;

/// An entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The position in the log.
    pub zxid: Zxid,
    /// The encoded transaction, which is opaque to the protocol.
    #[serde(deserialize_with = "crate::codec::shared::bytes")]
    pub payload: Bytes,
}

/// The role of a replica in election notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerState {
    /// Looking for a leader.
    Looking,
    /// Following the leader for which it votes.
    Following,
    Leading,
    /// Following the leader without being a voter.
    Observing,
}

/// A vote for a leader. The greatest vote wins: the one with the latest epoch, then the last zxid,
/// then the highest server id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// currentEpoch of the proposed leader.
    pub epoch: Epoch,
    /// The last logged zxid of the proposed leader.
    pub zxid: Zxid,
    /// The proposed leader.
    pub leader: ServerId,
}

/// The state of a replica's data, which decides whether its vote counts.
///
/// A replica that lost its data has also lost transactions that it acknowledged. So its vote must
/// not count until a quorum with data has synchronized it. By default, ZooKeeper counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataState {
    /// Whether the replica has adopted the complete history of an epoch, or was started with
    /// `--initialize`.
    pub initialized: bool,
    /// Whether the log contains transactions.
    pub has_data: bool,
}

/// An election notification. Sent to all voters during an election, and afterwards as an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The role of the sender.
    pub state: PeerState,
    /// The sender's round of elections (`electionEpoch`, the logical clock).
    pub round: u64,
    /// The vote of the sender.
    pub vote: Vote,
    /// The state of the sender's data.
    pub data_state: DataState,
    /// The committed configuration, from which replicas learn about reconfigurations that they
    /// missed. Empty if the sender only knows the one in its configuration file.
    pub configuration: Ensemble,
    /// A leader's uncommitted configuration, which may be the only source of its address. It does
    /// not affect the receiver's quorums.
    pub proposed: Option<Box<Ensemble>>,
}

impl Vote {
    /// A vote for no replica, which no replica accepts.
    pub const BLANK: Vote = Vote { epoch: Epoch(0), zxid: Zxid::ZERO, leader: ServerId(u32::MAX) };
}

/// The first message of a learner on a connection to its leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LearnerInfo {
    pub accepted_epoch: Epoch,
    /// The state of its data.
    pub data_state: DataState,
    /// The version of its configuration.
    pub configuration: Zxid,
}

/// The answer of a learner to LEADERINFO: the end of its history, and whether it promises the
/// epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckEpoch {
    pub current_epoch: Epoch,
    /// The last zxid in its log.
    pub last_zxid: Zxid,
    promise: bool,
}

impl AckEpoch {
    /// Creates a promise, or returns `None` if acceptedEpoch on disk is below `epoch`.
    pub(super) fn promise(
        epoch: Epoch,
        current_epoch: Epoch,
        last_zxid: Zxid,
        facts: &DurableFacts,
    ) -> Option<AckEpoch> {
        (facts.accepted_epoch() >= epoch).then_some(AckEpoch {
            current_epoch,
            last_zxid,
            promise: true,
        })
    }

    /// Creates an answer that does not count towards a quorum.
    pub(super) fn without_promise(current_epoch: Epoch, last_zxid: Zxid) -> AckEpoch {
        AckEpoch { current_epoch, last_zxid, promise: false }
    }

    /// Returns whether the sender promises never to accept a lower epoch.
    pub fn is_promise(&self) -> bool {
        self.promise
    }
}

/// Acknowledges that all transactions up to `zxid` are on the sender's disk. Counter 0 acknowledges
/// NEWLEADER of that epoch, with the whole history that the leader sent before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    zxid: Zxid,
}

impl Ack {
    /// Acknowledges all durable proposals.
    pub(super) fn of_proposals(facts: &DurableFacts) -> Ack {
        Ack { zxid: facts.zxid() }
    }

    /// Acknowledges NEWLEADER, or returns `None` if currentEpoch is not durable yet.
    pub(super) fn of_new_leader(epoch: Epoch, facts: &DurableFacts) -> Option<Ack> {
        (facts.current_epoch() == epoch).then_some(Ack { zxid: Zxid::new(epoch, 0) })
    }

    /// Returns the acknowledged zxid.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }
}

/// Identifies a sync to the replica that has asked for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SyncToken {
    /// A number of that replica. The leader waits for all earlier proposals.
    Serial(u64),
    /// The session that asks. If it is open, the leader need not wait for proposals.
    Session(SessionId),
}

/// A message between a learner and its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// Learner, discovery: a voter joins.
    FollowerInfo(LearnerInfo),
    /// Learner, discovery: an observer joins.
    ObserverInfo(LearnerInfo),
    /// Leader, discovery: requests a promise of the new epoch.
    LeaderInfo {
        /// The new epoch.
        epoch: Epoch,
        /// Whether the learner's promise counts. The learner may not know yet that a
        /// reconfiguration made it a voter.
        counts: bool,
    },
    /// Learner, discovery: answers `LeaderInfo`.
    AckEpoch(AckEpoch),
    /// Leader, synchronization: the learner keeps its log, and the missing entries follow.
    Diff {
        /// The last zxid of the learner.
        zxid: Zxid,
    },
    /// Leader, synchronization: the learner truncates its log, and the missing entries follow.
    Trunc {
        /// The last zxid to keep.
        zxid: Zxid,
    },
    /// Leader, synchronization: a snapshot replaces the learner's data. It is sent before this
    /// message, which the driver passes on once the snapshot is complete.
    Snap {
        /// The last transaction in the snapshot.
        zxid: Zxid,
        /// The configuration at this zxid.
        configuration: Ensemble,
    },
    /// Leader, synchronization: ends the initial history of the epoch.
    NewLeader {
        /// The new epoch.
        epoch: Epoch,
    },
    /// Leader: the learner may serve clients once it has applied `committed`.
    UpToDate {
        /// The last zxid known to be committed.
        committed: Zxid,
    },
    /// Leader: transactions to log, either history or new ones.
    Proposal {
        /// Consecutive transactions.
        entries: Arc<[LogEntry]>,
    },
    /// Follower: acknowledges transactions or `NewLeader`.
    Ack(Ack),
    /// Leader: all transactions up to `zxid` are committed.
    Commit {
        /// The last committed zxid.
        zxid: Zxid,
    },
    /// Leader to observers: committed transactions.
    Inform {
        /// Consecutive transactions.
        entries: Arc<[LogEntry]>,
    },
    /// Leader: a heartbeat. The learner answers with the same number and the sessions that were
    /// active, and sends number 0 if it makes progress while no ping arrives.
    Ping {
        /// The leader's number for the ping.
        sequence: u64,
        /// From the leader: its `quorum.peerTimeout`, if it has one.
        peer_timeout_ms: Option<u64>,
        /// From the learner: sessions with their timeouts in milliseconds.
        touched: Vec<(SessionId, i32)>,
    },
    /// Leader, before UPTODATE: it logs session moves, so the learner may keep its clients.
    LogsMoves {
        /// The leader's `currentEpoch` before its election.
        predecessor: Epoch,
    },
    /// Learner: asks whether a session is open.
    Revalidate { session_id: SessionId, timeout_ms: i32 },
    /// Leader: answers `Revalidate`.
    Revalidated {
        session_id: SessionId,
        timeout_ms: i32,
        /// Whether the session is open.
        valid: bool,
    },
    /// Learner: forwards the request of a client.
    Request {
        /// The encoded request, which is opaque to the protocol.
        payload: Bytes,
    },
    /// Learner: requests a sync. The leader answers after it has confirmed that it still leads and
    /// has committed all earlier proposals.
    Sync { token: SyncToken },
    /// Leader: appoints its successor before it shuts down or after it lost its vote. ZooKeeper has
    /// this only for reconfigurations.
    Handover {
        /// The new leader.
        successor: ServerId,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `FastLeaderElection.totalOrderPredicate`: epoch, then zxid, then server id.
    #[test]
    fn votes_are_ordered_by_epoch_then_zxid_then_server() {
        let vote = |epoch, counter, leader| Vote {
            epoch: Epoch(epoch),
            zxid: Zxid::new(Epoch(1), counter),
            leader: ServerId(leader),
        };
        assert!(vote(2, 1, 1) > vote(1, 9, 9));
        assert!(vote(2, 5, 1) > vote(2, 4, 9));
        assert!(vote(2, 5, 3) > vote(2, 5, 2));
    }
}
