//! Mutations: deliberate bugs that the simulator must detect. Those of the state machines are
//! [`CoreMutation`]s. The others are injected here, where the simulator is the environment of a
//! replica: its disks, its messages to other members, and the code between a client's connection
//! and the replica.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use znodefs::wire::{ConnectRequest, Decoder, Encode, OpCode, put_frame, take_frame, xid};
use znodefs::{ErrorCode, SessionId, Zxid};
use znodefs_core::mutation::Mutation as CoreMutation;
use znodefs_core::zab::{Packet, SyncToken};
use znodefs_server::harness::{ElectionMessage, LeaseMessage, MemoryDisk, Message, Renewal};

use crate::listed::listed;

const FRAME_LENGTH_MAX: usize = 4 << 20;

listed! {
    /// A deliberate bug.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Mutation in OUTSIDE_CORE {
        /// The log is written but not synced.
        LogNotSynced,
        /// Epochs are written but not synced.
        EpochNotSynced,
        /// Watch events are sent after the replies that follow them.
        WatchAfterReply,
        /// A read overtakes a preceding write of the same client.
        ReadOvertakesWrite,
        /// A replica serves a client that has seen later transactions.
        ClientMayGoBack,
        /// A replica without a quorum acknowledges writes.
        ReadOnlyAcknowledgesWrites,
        /// A replica without a quorum accepts clients that are not read-only.
        ReadOnlyServesWriters,
        /// A replica without a quorum accepts sessions of the ensemble.
        ReadOnlyTakesSessionsUp,
        /// A learner answers its clients without knowing that the leader hears of their sessions, and
        /// a disconnect arrives after the whole backlog.
        NoLeases,
        /// A learner confirms a `sync` with the answer to a message that had left before it arrived.
        SyncSharesEarlierAnswer,
    } and {
        /// One of a state machine.
        Core(CoreMutation),
    }
}

impl Mutation {
    /// Returns all of them.
    pub fn all() -> Vec<Mutation> {
        let in_core = CoreMutation::ALL.iter().copied().map(Mutation::Core);
        in_core.chain(Mutation::OUTSIDE_CORE.iter().copied()).collect()
    }

    /// Returns its name on the command line.
    pub fn name(self) -> String {
        match self {
            Mutation::Core(mutation) => mutation.name(),
            other => format!("{other:?}"),
        }
    }

    /// Returns the bug to enable in the state machines.
    pub fn in_core(self) -> Option<CoreMutation> {
        match self {
            Mutation::Core(mutation) => Some(mutation),
            _ => None,
        }
    }

    /// Changes the disks of a replica that starts.
    pub fn change_disks(self, data: &MemoryDisk, log: &MemoryDisk) {
        match self {
            Mutation::LogNotSynced => log.ignore_syncs("log."),
            Mutation::EpochNotSynced => data.ignore_syncs("currentEpoch"),
            _ => {}
        }
    }

    /// Returns the answer that a learner gets to a message on the election link, which is then lost.
    pub fn forges_answer(self, payload: &[u8]) -> Option<Vec<u8>> {
        let (Mutation::NoLeases, Ok(ElectionMessage::Lease(LeaseMessage::Report(report)))) =
            (self, ElectionMessage::decode(payload))
        else {
            return None;
        };
        let renewal = Renewal {
            epoch: report.epoch,
            sent_ms: report.renewal_ms,
            report_ms: report.sent_ms,
            quorum_age_ms: 0,
            ended: Vec::new(),
        };
        ElectionMessage::Lease(LeaseMessage::Renewal(renewal)).encode().ok()
    }

    /// Changes the ConnectRequest of a client. `read_only` tells whether the replica has no quorum.
    pub fn change_connect_request(self, bytes: &mut Vec<u8>, read_only: bool) {
        let Some(frame) = bytes.get(4..) else { return };
        let decoded = ConnectRequest::decode(&mut Decoder::new(&Bytes::copy_from_slice(frame)));
        let Ok(mut request) = decoded else { return };
        match self {
            Mutation::ClientMayGoBack => request.last_zxid_seen = Zxid::ZERO,
            Mutation::ReadOnlyServesWriters if read_only => request.read_only = Some(true),
            Mutation::ReadOnlyTakesSessionsUp if read_only => request.session_id = SessionId(0),
            _ => return,
        }
        let mut changed = BytesMut::new();
        put_frame(&mut changed, |out| request.encode(out));
        *bytes = changed.to_vec();
    }

    /// Changes a request of a client. `held` is kept for the connection.
    pub fn change_request(self, bytes: &mut Vec<u8>, held: &mut Vec<u8>) {
        if self != Mutation::ReadOvertakesWrite {
            return;
        }
        let op_code = bytes.get(8..12).map(|code| code == (OpCode::SetData as i32).to_be_bytes());
        if held.is_empty() && op_code == Some(true) {
            std::mem::swap(bytes, held);
        } else {
            bytes.append(held);
        }
    }

    /// Changes what a replica sends to a client.
    pub fn change_replies(self, bytes: &mut Vec<u8>) {
        if !matches!(self, Mutation::WatchAfterReply | Mutation::ReadOnlyAcknowledgesWrites) {
            return;
        }
        let (mut input, mut replies, mut events) =
            (BytesMut::from(&bytes[..]), Vec::new(), Vec::new());
        while let Ok(Some(frame)) = take_frame(&mut input, FRAME_LENGTH_MAX) {
            let is_event = frame.starts_with(&xid::NOTIFICATION.to_be_bytes());
            let later = is_event && self == Mutation::WatchAfterReply;
            let out = if later { &mut events } else { &mut replies };
            let start = out.len();
            out.extend_from_slice(&(frame.len() as u32).to_be_bytes());
            out.extend_from_slice(&frame);
            let refused = ErrorCode::NotReadOnly.code().to_be_bytes();
            if self == Mutation::ReadOnlyAcknowledgesWrites && frame.get(12..16) == Some(&refused) {
                out[start + 16..start + 20].fill(0);
            }
        }
        replies.append(&mut events);
        *bytes = replies;
    }
}

/// The unanswered SYNC messages of a learner with [`Mutation::SyncSharesEarlierAnswer`], by
/// connection and payload, each with the number of syncs that wait for it.
#[derive(Default)]
pub struct SharedSyncs(BTreeMap<(u64, Vec<u8>), usize>);

impl SharedSyncs {
    /// Returns whether a message is withheld, because it is a SYNC and an equal one is in flight.
    pub fn withholds(&mut self, connection: u64, payload: &[u8]) -> bool {
        if !is_sync(payload) {
            return false;
        }
        let waiting = self.0.entry((connection, payload.to_vec())).or_default();
        *waiting += 1;
        *waiting > 1
    }

    /// Returns how often a message of the leader is delivered. An answer equals its question.
    pub fn copies(&mut self, connection: u64, payload: &[u8]) -> usize {
        if self.0.is_empty() {
            return 1;
        }
        self.0.remove(&(connection, payload.to_vec())).unwrap_or(1)
    }
}

fn is_sync(payload: &[u8]) -> bool {
    let sync = |number| Message::Packet(Packet::Sync { token: SyncToken::Serial(number) });
    let encode = |number| sync(number).encode().expect("a valid packet");
    let (one, other) = (encode(0), encode(u64::MAX));
    let before_token = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
    payload.starts_with(&one[..before_token])
}
