//! Transfers snapshots from the leader to learners. The leader sends its tree in blocks while it
//! applies transactions, so the snapshot is fuzzy. Its zxid is the last transaction that is
//! completely contained, and the learner replays the following ones, which is idempotent. The
//! learner writes the blocks to a file and builds the tree as they arrive.
//!
//! The tree may contain transactions that the learner has not logged yet. They are committed, and
//! UPTODATE waits for the last of them, so no client sees the tree before it is consistent.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tracing::{info, warn};
use znodefs_core::tree::{DataTree, RestoreError, SnapshotCursor, TreeRestorer};
use znodefs_core::zab::{Ensemble, Packet, PeerConnectionId};
use znodefs_wire::Zxid;

use crate::link::message::Message;
use crate::link::quorum_port::FrameStream;
use crate::persistence::{SnapshotError, SnapshotFiles, SnapshotInfo, SnapshotWriter};
use crate::shared::SharedState;
use crate::shared::core_event::{CoreEvent, MemberEvent};

/// Bytes of the tree to copy while holding its lock.
const BLOCK_LENGTH: usize = 64 << 10;

/// A snapshot being sent to a learner: the blocks, then `Packet::Snap`.
pub struct SnapshotTransfer {
    shared: Arc<SharedState>,
    connection: PeerConnectionId,
    cursor: SnapshotCursor,
    configuration: Ensemble,
    /// Identifies the tree, which may be replaced meanwhile.
    replacements: u64,
    block_length: usize,
    bytes: usize,
    next: TransferStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TransferStep {
    Begin,
    Block,
    SnapPacket,
    End,
}

/// The next step of a snapshot transfer.
pub enum NextMessage {
    Message(Vec<u8>),
    Complete,
    /// The transfer failed: close the connection.
    Failed,
}

impl SnapshotTransfer {
    pub(super) fn new(
        shared: Arc<SharedState>,
        connection: PeerConnectionId,
        cursor: SnapshotCursor,
        configuration: Ensemble,
    ) -> SnapshotTransfer {
        let replacements = shared.database.replacements.load(Ordering::Acquire);
        SnapshotTransfer {
            shared,
            connection,
            cursor,
            configuration,
            replacements,
            block_length: BLOCK_LENGTH,
            bytes: 0,
            next: TransferStep::Begin,
        }
    }

    /// Returns the learner's connection.
    pub fn connection(&self) -> PeerConnectionId {
        self.connection
    }

    /// Sets the approximate length of the messages in bytes.
    #[cfg(feature = "harness")]
    pub fn with_block_length(mut self, block_length: usize) -> SnapshotTransfer {
        self.block_length = block_length;
        self
    }

    /// Returns the next message. Call it after sending the previous one.
    pub fn next_message(&mut self) -> NextMessage {
        if matches!(self.next, TransferStep::Block | TransferStep::SnapPacket) && self.bytes > 0 {
            let progress = MemberEvent::SnapshotProgress(self.connection);
            self.shared.mailbox.push(CoreEvent::Member(progress));
        }
        let zxid = self.cursor.zxid();
        let encoded = match self.next {
            TransferStep::Begin => {
                self.next = TransferStep::Block;
                Message::SnapshotBegin { zxid }.encode()
            }
            TransferStep::Block => {
                let Some(block) = self.block() else { return NextMessage::Failed };
                Message::SnapshotBlock(block.into()).encode()
            }
            TransferStep::SnapPacket => {
                self.next = TransferStep::End;
                let configuration = std::mem::take(&mut self.configuration);
                Message::Packet(Packet::Snap { zxid, configuration }).encode()
            }
            TransferStep::End => return NextMessage::Complete,
        };
        match encoded {
            Ok(payload) => NextMessage::Message(payload),
            Err(error) => {
                warn!(%error, "cannot encode a snapshot block");
                NextMessage::Failed
            }
        }
    }

    fn block(&mut self) -> Option<Vec<u8>> {
        let mut block = Vec::with_capacity(self.block_length + (8 << 10));
        let database = &self.shared.database;
        let tree = database.tree.read();
        // The cursor is invalid for another tree.
        if database.replacements.load(Ordering::Acquire) != self.replacements {
            return None;
        }
        if !tree.snapshot_block(&mut self.cursor, self.block_length, &mut block) {
            self.next = TransferStep::SnapPacket;
        }
        self.bytes += block.len();
        Some(block)
    }

    /// Sends the whole snapshot.
    pub(super) async fn send(mut self, stream: FrameStream) {
        let zxid = self.cursor.zxid();
        loop {
            match self.next_message() {
                NextMessage::Message(payload) if stream.send(&payload).await => {}
                NextMessage::Complete => break,
                NextMessage::Message(_) | NextMessage::Failed => {
                    warn!(%zxid, bytes = self.bytes, "snapshot transfer interrupted");
                    return stream.abort("snapshot transfer failed");
                }
            }
        }
        info!(%zxid, bytes = self.bytes, "snapshot sent to learner");
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error(transparent)]
    File(#[from] SnapshotError),
    #[error(transparent)]
    Tree(#[from] RestoreError),
}

impl TransferError {
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, TransferError::File(SnapshotError::Disk(error)) if error.is_full_before_change())
    }
}

/// A snapshot being received.
pub(super) struct IncomingSnapshot {
    pub connection: PeerConnectionId,
    writer: SnapshotWriter,
    restorer: TreeRestorer,
}

/// A completely received snapshot that is not installed yet.
pub(super) struct ReceivedSnapshot {
    pub connection: PeerConnectionId,
    writer: SnapshotWriter,
    tree: DataTree,
}

impl IncomingSnapshot {
    pub(crate) fn start(
        connection: PeerConnectionId,
        zxid: Zxid,
        snapshots: &SnapshotFiles,
        hash_seed: u64,
    ) -> Result<IncomingSnapshot, SnapshotError> {
        info!(%zxid, "receiving snapshot from the leader");
        let writer = snapshots.create_installed(zxid)?;
        Ok(IncomingSnapshot { connection, writer, restorer: TreeRestorer::new(hash_seed) })
    }

    pub(crate) fn add_block(&mut self, block: &Bytes) -> Result<(), TransferError> {
        self.restorer.block(block)?;
        Ok(self.writer.write_block(block)?)
    }

    pub(crate) fn finish(self) -> Result<ReceivedSnapshot, TransferError> {
        let IncomingSnapshot { connection, writer, restorer } = self;
        Ok(ReceivedSnapshot { connection, writer, tree: restorer.finish()? })
    }
}

impl ReceivedSnapshot {
    /// Installs the snapshot durably, which replaces the whole history on disk atomically, and
    /// returns the tree.
    pub(crate) fn install(self) -> Result<(SnapshotInfo, DataTree), SnapshotError> {
        let zxid = self.writer.zxid();
        // Later transactions in the fuzzy snapshot do not count, since they will be replayed.
        Ok((self.writer.finish(zxid)?, self.tree))
    }
}
