//! Reads the log for learners that lag behind the transactions in memory. Runs outside the core
//! thread, and only as fast as the learner receives.

use std::sync::Arc;

use bytes::Bytes;
use tracing::warn;
use znodefs_core::zab::{LogEntry, LogRead, PeerConnectionId, ReadId};
use znodefs_wire::Zxid;

use crate::link::quorum_port::QuorumPort;
use crate::persistence::files::optional::EPOCH_GAPS;
use crate::persistence::{LogError, LogReader, SnapshotFiles};
use crate::shared::SharedState;
use crate::shared::core_event::{CoreEvent, MemberEvent};

/// Maximum bytes of transactions in one reply.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Maximum unsent bytes for the learner when reading the next part.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// A snapshot replaces a log that is this many times larger, and has at least these bytes. The log
/// is preferred, since the learner then needs no second tree, and keeps its history.
const SNAPSHOT_FACTOR: u64 = 4;
const SNAPSHOT_SAVING_MIN: u64 = 32 << 20;

/// A request to read a part of the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogRequest {
    /// ID for the reply.
    pub read: ReadId,
    /// The learner's connection.
    pub connection: PeerConnectionId,
    /// The learner's last transaction.
    pub from: Zxid,
    /// The last transaction to read.
    pub through: Zxid,
    /// Whether a snapshot cannot take the place of these transactions.
    pub is_required: bool,
}

/// A pending read of the log for a learner. The reply is an event.
pub struct LogReading {
    pub(super) shared: Arc<SharedState>,
    pub(super) reader: LogReader,
    pub(super) snapshots: SnapshotFiles,
    pub(super) request: LogRequest,
    /// Whether the learner votes. An observer has no say about what is committed.
    pub(super) is_for_voter: bool,
}

impl LogReading {
    /// Reads once the learner has received most of the previous part.
    pub(super) async fn read_when_drained(self, port: Arc<QuorumPort>) {
        port.wait_for_space(self.request.connection.0, UNSENT_BYTES_MAX).await;
        let (shared, request) = (Arc::clone(&self.shared), self.request);
        // Reply even after a panic.
        if shared.disk_tasks.spawn_blocking(move || self.read()).await.is_err() {
            answer(&shared, request, LogRead::Unavailable);
        }
    }

    /// Reads immediately.
    pub fn read(self) {
        let found = if self.prefers_snapshot() {
            LogRead::Unavailable
        } else {
            match read(&self.reader, self.request.from, self.request.through) {
                LogRead::Unavailable if let Some(after) = self.purged_floor() => {
                    LogRead::Entries { after, entries: Vec::new() }
                }
                found => found,
            }
        };
        answer(&self.shared, self.request, found);
    }

    /// Returns where to truncate a voter whose last transaction the purged log did not have. It can
    /// refuse TRUNC. Otherwise the next read fails, and it gets a snapshot when it has reconnected.
    fn purged_floor(&self) -> Option<Zxid> {
        let gaps = EPOCH_GAPS.read(self.snapshots.disk(), self.snapshots.ensemble_id())?;
        gaps.floor(self.request.from).filter(|_| self.is_for_voter)
    }

    fn prefers_snapshot(&self) -> bool {
        let LogRequest { from, is_required, .. } = self.request;
        if is_required {
            return false;
        }
        let tree = self.shared.database.tree.read().stored_size();
        let length_max = tree.saturating_mul(SNAPSHOT_FACTOR).max(SNAPSHOT_SAVING_MIN);
        // A learner with transactions that this log lacks must get TRUNC, which it can refuse.
        self.reader.length_after(from).is_ok_and(|length| length > length_max)
            && self.reader.floor(from).is_ok_and(|floor| floor == from)
    }
}

fn answer(shared: &SharedState, request: LogRequest, found: LogRead) {
    shared.mailbox.push(CoreEvent::Member(MemberEvent::LogRead(request.read, found)));
}

fn read(reader: &LogReader, from: Zxid, through: Zxid) -> LogRead {
    match entries(reader, from, through) {
        Ok((after, entries)) => LogRead::Entries { after, entries },
        Err(LogError::NotReachingBack { .. }) => LogRead::Unavailable,
        Err(error) => {
            warn!(%error, "cannot read the log for a learner, sending a snapshot instead");
            LogRead::Unavailable
        }
    }
}

fn entries(
    reader: &LogReader,
    from: Zxid,
    through: Zxid,
) -> Result<(Zxid, Vec<LogEntry>), LogError> {
    let after = reader.floor(from)?;
    let mut cursor = reader.read_after(after)?;
    let (mut entries, mut length) = (Vec::new(), 0);
    while length < ANSWER_BYTES_MAX {
        let Some((zxid, payload)) = cursor.next_record()? else { break };
        if zxid > through {
            break;
        }
        length += payload.len();
        entries.push(LogEntry { zxid, payload: Bytes::copy_from_slice(payload) });
    }
    Ok((after, entries))
}
