//! Writes one snapshot to a temporary file, and publishes it once it is complete and durable.

use znodefs_wire::Zxid;

use super::SnapshotFiles;
use crate::persistence::disk::{DiskFile, remove_if_exists};
use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::snapshot::{
    BLOCK_LENGTH_MAX, CHUNK_LENGTH, FLAG_INSTALLED, SnapshotError, SnapshotInfo, TRAILER_END,
    TRAILER_LENGTH, block_checksum, snapshot_name, temporary_name, trailer_checksum,
};

/// Bytes between two syncs of a snapshot being written: one large sync at the end would delay the
/// log.
const SYNC_INTERVAL_LENGTH: u64 = 32 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) enum SnapshotSource {
    /// This replica's own state.
    Local {
        /// Whether no earlier log exists.
        starts_history: bool,
    },
    /// The leader or a backup; starts a new generation.
    External,
}

/// Writer of a snapshot. Dropping it without [`SnapshotWriter::finish`] removes the file.
pub struct SnapshotWriter {
    files: SnapshotFiles,
    file: Option<Box<dyn DiskFile>>,
    header: FileHeader,
    /// The era of the history at the start; if it has changed at the end, the snapshot is
    /// discarded.
    era: u64,
    buffer: Vec<u8>,
    /// Number of bytes written.
    written: u64,
    synced: u64,
    blocks: u64,
    bytes: u64,
    checksum: u32,
}

impl SnapshotWriter {
    pub(super) fn create(
        files: SnapshotFiles,
        zxid: Zxid,
        source: SnapshotSource,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let (generation, era) = files.generation_and_era();
        let (generation, installed) = match source {
            SnapshotSource::Local { starts_history } => (generation, starts_history),
            SnapshotSource::External => (generation + 1, true),
        };
        let header = FileHeader {
            kind: FileKind::Snapshot,
            flags: if installed { FLAG_INSTALLED } else { 0 },
            ensemble_id: files.ensemble_id(),
            generation,
            zxid,
        };
        let name = temporary_name(zxid);
        remove_if_exists(files.disk(), &name)?;
        let file = files.disk().create_new(&name)?;
        let mut buffer = Vec::with_capacity(CHUNK_LENGTH + (64 << 10));
        buffer.extend_from_slice(&header.encode());
        Ok(SnapshotWriter {
            files,
            file: Some(file),
            header,
            era,
            buffer,
            written: 0,
            synced: 0,
            blocks: 0,
            bytes: 0,
            checksum: 0,
        })
    }

    pub fn zxid(&self) -> Zxid {
        self.header.zxid
    }

    /// Writes a block; ignores an empty one.
    pub fn write_block(&mut self, payload: &[u8]) -> Result<(), SnapshotError> {
        if payload.len() > BLOCK_LENGTH_MAX {
            return Err(SnapshotError::TooLong(payload.len()));
        }
        if payload.is_empty() {
            return Ok(());
        }
        let checksum = block_checksum(self.header.ensemble_id, self.blocks, payload);
        self.buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        self.buffer.extend_from_slice(&checksum.to_le_bytes());
        self.buffer.extend_from_slice(payload);
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
        self.blocks += 1;
        self.bytes += payload.len() as u64;
        if self.buffer.len() >= CHUNK_LENGTH { self.flush() } else { Ok(()) }
    }

    /// Completes the snapshot durably and gives it its final name. `newest` is the last transaction
    /// applied when the last block was created.
    pub fn finish(mut self, newest: Zxid) -> Result<SnapshotInfo, SnapshotError> {
        let newest = newest.max(self.header.zxid);
        let mut trailer = [0; TRAILER_LENGTH];
        trailer[8..16].copy_from_slice(&self.blocks.to_le_bytes());
        trailer[16..24].copy_from_slice(&self.bytes.to_le_bytes());
        trailer[24..32].copy_from_slice(&newest.0.to_le_bytes());
        trailer[32..36].copy_from_slice(&self.checksum.to_le_bytes());
        trailer[36..].copy_from_slice(TRAILER_END);
        let checksum = trailer_checksum(self.header.ensemble_id, &trailer);
        trailer[4..8].copy_from_slice(&checksum.to_le_bytes());
        self.buffer.extend_from_slice(&trailer);
        self.flush()?;
        if let Some(file) = &mut self.file {
            file.sync_data()?;
            file.evict(self.written);
        }
        let zxid = self.header.zxid;
        let info = SnapshotInfo {
            name: snapshot_name(zxid),
            zxid,
            newest,
            generation: self.header.generation,
            installed: self.header.flags & FLAG_INSTALLED != 0,
            blocks: self.blocks,
            length: self.written,
        };
        self.files.publish(&temporary_name(zxid), &info, self.era)?;
        self.file = None;
        Ok(info)
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        let Some(file) = &mut self.file else { return Ok(()) };
        file.write_at(self.written, &self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        if self.written - self.synced >= SYNC_INTERVAL_LENGTH {
            // Only spreads the work: the sync in `finish` covers this one.
            file.sync_data()?;
            file.evict(self.written);
            self.synced = self.written;
        }
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if self.file.take().is_some() {
            // The next start removes the file if this fails.
            let _ = self.files.disk().remove(&temporary_name(self.header.zxid));
        }
    }
}
