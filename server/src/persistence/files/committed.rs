//! The file `committed`: the last transaction that this replica knew to be committed. In read-only
//! mode, a member without a quorum serves its log up to there; and a log that ends earlier proves
//! that the disk lost a write.
//!
//! The file is never synced, so after a crash it may be old, torn or missing. It never claims too
//! much, because it is written only after the log was synced. It consists of a header whose zxid is
//! the value.

use std::sync::Arc;

use znodefs_wire::Zxid;

use crate::persistence::disk::{Disk, DiskError, DiskFile};
use crate::persistence::file_header::{EnsembleId, FileHeader, FileKind, HEADER_LENGTH};

pub(crate) const COMMITTED_NAME: &str = "committed";

/// Flag: the log was not synced before the file was written (`forceSync=no`).
const LOG_NOT_SYNCED: u32 = 1;

/// The contents of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommittedPosition {
    /// The last transaction known to be committed.
    pub zxid: Zxid,
    /// Generation of the history (see `storage`).
    pub generation: u64,
    /// Whether the log was synced up to there.
    pub synced: bool,
}

impl CommittedPosition {
    /// Reads the file; returns zxid 0 if it is missing or invalid.
    pub fn read(disk: &dyn Disk, ensemble_id: EnsembleId) -> CommittedPosition {
        let Ok(bytes) = disk.read_whole(COMMITTED_NAME, HEADER_LENGTH as u64) else {
            return CommittedPosition::default();
        };
        let header = FileHeader::decode(FileKind::Committed, Some(ensemble_id), &bytes);
        header.map_or(CommittedPosition::default(), |header| CommittedPosition {
            zxid: header.zxid,
            generation: header.generation,
            synced: header.flags & LOG_NOT_SYNCED == 0,
        })
    }

    /// Whether a log that ends at `last` lacks committed transactions.
    pub fn is_missing_after(&self, last: Zxid) -> bool {
        self.synced && self.zxid > last
    }
}

pub(crate) struct CommittedFile {
    disk: Arc<dyn Disk>,
    ensemble_id: EnsembleId,
    file: Option<Box<dyn DiskFile>>,
}

impl CommittedFile {
    /// Creates a writer; the first write opens the file.
    pub(crate) fn new(disk: Arc<dyn Disk>, ensemble_id: EnsembleId) -> CommittedFile {
        CommittedFile { disk, ensemble_id, file: None }
    }

    /// Overwrites the file in place; a crash may leave it torn.
    pub(crate) fn write(&mut self, committed: CommittedPosition) -> Result<(), DiskError> {
        let header = FileHeader {
            kind: FileKind::Committed,
            flags: if committed.synced { 0 } else { LOG_NOT_SYNCED },
            ensemble_id: self.ensemble_id,
            generation: committed.generation,
            zxid: committed.zxid,
        };
        if self.file.is_none() {
            self.file = Some(if self.disk.exists(COMMITTED_NAME)? {
                self.disk.open(COMMITTED_NAME)?
            } else {
                self.disk.create_new(COMMITTED_NAME)?
            });
        }
        match &mut self.file {
            Some(file) => file.write_at(0, &header.encode()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Epoch;

    use super::*;
    use crate::persistence::MemoryDisk;

    const ENSEMBLE: EnsembleId = EnsembleId([7; 16]);

    fn up_to(epoch: u32, counter: u32) -> CommittedPosition {
        CommittedPosition { zxid: Zxid::new(Epoch(epoch), counter), generation: 3, synced: true }
    }

    #[test]
    fn an_invalid_file_reads_as_zero() {
        let disk = Arc::new(MemoryDisk::new(1));
        let read = |ensemble_id| CommittedPosition::read(&*disk, ensemble_id);
        assert_eq!(read(ENSEMBLE), CommittedPosition::default(), "missing file");
        let mut file = CommittedFile::new(disk.clone(), ENSEMBLE);
        let unsynced = CommittedPosition { synced: false, ..up_to(2, 12) };
        for committed in [up_to(2, 3), up_to(2, 9), unsynced] {
            file.write(committed).unwrap();
            assert_eq!(read(ENSEMBLE), committed);
        }
        assert_eq!(
            read(EnsembleId([8; 16])),
            CommittedPosition::default(),
            "file of another ensemble"
        );
        disk.open(COMMITTED_NAME).unwrap().write_at(43, b"torn").unwrap();
        assert_eq!(read(ENSEMBLE), CommittedPosition::default());
        CommittedFile::new(disk.clone(), ENSEMBLE).write(up_to(3, 1)).unwrap();
        assert_eq!(read(ENSEMBLE), up_to(3, 1), "overwritten");
    }

    #[test]
    fn only_synced_transactions_count_as_missing() {
        let committed = up_to(2, 9);
        let zxid = |counter| Zxid::new(Epoch(2), counter);
        assert!(committed.is_missing_after(zxid(8)));
        assert!(!committed.is_missing_after(zxid(9)) && !committed.is_missing_after(zxid(10)));
        let unsynced = CommittedPosition { synced: false, ..committed };
        assert!(!unsynced.is_missing_after(zxid(8)), "a crash may lose them");
        assert!(!CommittedPosition::default().is_missing_after(Zxid::ZERO));
    }
}
