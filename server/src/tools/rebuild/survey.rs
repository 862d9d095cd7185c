//! Reads and checks every file of a replica. Never writes, and reports damaged files as part of the
//! result rather than as errors.

use std::sync::Arc;

use znodefs_core::tree::{DataTree, TreeRestorer};
use znodefs_wire::{Epoch, Zxid};

use super::log_scan::{self, ScannedSegment};
use crate::error::tool::ToolError;
use crate::persistence::disk::if_found;
use crate::persistence::file_header::{FileHeader, FileKind, HEADER_LENGTH};
use crate::persistence::files::committed::COMMITTED_NAME;
use crate::persistence::files::contact::{CUT_OFF_NAME, SERVING_NAME};
use crate::persistence::files::optional::{EPOCH_GAPS, IMPORTED_SESSIONS, WRITE_TIMES};
use crate::persistence::files::{CONFIGURATION_NAME, PASSWORD_KEY_NAME};
use crate::persistence::history::{HISTORY_PREFIX, SINCE_NAME};
use crate::persistence::log::index::parse_segment_name;
use crate::persistence::log::location::{LOG_DIRECTORY_NAME, LOG_IDENTITY_NAME};
use crate::persistence::log::next_segment::NEXT_SEGMENT_NAME;
use crate::persistence::snapshot::parse_snapshot_name;
use crate::persistence::{
    CommittedPosition, Disk, DiskError, Disks, EnsembleId, EpochFiles, ReplicaIdentity,
    SnapshotError, SnapshotInfo, SnapshotReader,
};
use crate::shared::clients::CLIENTS_NAME;
use crate::tools::report::progress::Progress;

/// Known files other than log segments and snapshots.
const SMALL_FILES: [&str; 14] = [
    "identity",
    "acceptedEpoch",
    "currentEpoch",
    PASSWORD_KEY_NAME,
    CONFIGURATION_NAME,
    SERVING_NAME,
    CUT_OFF_NAME,
    COMMITTED_NAME,
    LOG_IDENTITY_NAME,
    LOG_DIRECTORY_NAME,
    WRITE_TIMES.name,
    IMPORTED_SESSIONS.name,
    EPOCH_GAPS.name,
    SINCE_NAME,
];

fn is_known(name: &str) -> bool {
    SMALL_FILES.contains(&name)
        || name.starts_with(CLIENTS_NAME)
        || name == NEXT_SEGMENT_NAME
        || name.starts_with(HISTORY_PREFIX)
}

/// The state of a replica's files.
pub(crate) struct Survey {
    /// `None` if the file does not exist.
    pub identity: Result<Option<ReplicaIdentity>, String>,
    pub epochs: Result<Epochs, String>,
    /// The last transaction known to be committed.
    pub committed: CommittedPosition,
    /// Newest first.
    pub snapshots: Vec<SurveyedSnapshot>,
    /// Sorted by the zxid in the name.
    pub segments: Vec<ScannedSegment>,
    /// Unused files with their lengths.
    pub others: Vec<(String, u64)>,
}

/// The epochs of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epochs {
    pub accepted: Epoch,
    /// currentEpoch; 0 if it is distrusted.
    pub current: Epoch,
    /// The former currentEpoch of a replica that lost committed transactions, otherwise 0.
    pub distrusted: Epoch,
}

/// A snapshot file.
#[derive(Clone, Debug)]
pub(crate) struct SurveyedSnapshot {
    pub name: String,
    /// Length in bytes.
    pub length: u64,
    pub state: SnapshotState,
}

/// Whether a snapshot can be used.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotState {
    /// All checksums are correct and the blocks form a tree.
    Whole(SnapshotInfo, TreeSize),
    Damaged(String),
    /// It belongs to another ensemble or format version.
    Foreign(String),
}

/// The size of a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TreeSize {
    /// Number of znodes, including those that the service creates itself.
    pub znodes: u64,
    pub ephemerals: u64,
    pub sessions: u64,
    /// Total length of paths and values in bytes.
    pub bytes: u64,
}

impl TreeSize {
    pub(crate) fn of(tree: &DataTree) -> TreeSize {
        TreeSize {
            znodes: tree.node_count() as u64 - 1,
            ephemerals: tree.ephemerals_count() as u64,
            sessions: tree.session_count() as u64,
            bytes: tree.approximate_data_size(),
        }
    }
}

impl SurveyedSnapshot {
    /// Returns the header of a valid snapshot.
    pub(crate) fn info(&self) -> Option<&SnapshotInfo> {
        match &self.state {
            SnapshotState::Whole(info, _) => Some(info),
            _ => None,
        }
    }
}

impl Survey {
    /// Reads all files. Fails only on I/O errors.
    pub(crate) fn take(disks: &Disks) -> Result<Survey, ToolError> {
        let identity = ReplicaIdentity::read(&*disks.data).map_err(|error| error.to_string());
        let ensemble_id = identity.as_ref().ok().copied().flatten().map(|one| one.ensemble_id);
        let epochs = match ensemble_id {
            None => Ok(Epochs::default()),
            Some(id) => EpochFiles::open(Arc::clone(&disks.data), id)
                .map(|epochs| Epochs {
                    accepted: epochs.accepted(),
                    current: epochs.current(),
                    distrusted: epochs.distrusted(),
                })
                .map_err(|error| error.to_string()),
        };
        // Read before the log, which already contains these transactions.
        let committed = ensemble_id
            .map_or(CommittedPosition::default(), |id| CommittedPosition::read(&*disks.data, id));
        let (mut log_names, mut snapshot_names, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for name in disks.data.list()? {
            if let Some(zxid) = parse_snapshot_name(&name) {
                snapshot_names.push((zxid, name));
            } else if parse_segment_name(&name).is_none() && !is_known(&name) {
                let length = disks.data.length(&name).unwrap_or_default();
                others.push((name, length));
            }
        }
        // List after the snapshots: the log already contains their transactions.
        for name in disks.log.list()? {
            if let Some(zxid) = parse_segment_name(&name) {
                log_names.push((zxid, name));
            }
        }
        log_names.sort_unstable();
        snapshot_names.sort_unstable_by(|one, other| other.cmp(one));
        others.sort_unstable();
        let progress = Progress::new("reading", log_names.len() + snapshot_names.len());
        // A file may have been purged since it was listed.
        let mut snapshots = Vec::new();
        for (_, name) in snapshot_names {
            snapshots.extend(if_found(read_snapshot(&disks.data, &name, ensemble_id))?);
            progress.step();
        }
        let mut segments = Vec::new();
        for (_, name) in log_names {
            segments.extend(if_found(log_scan::scan(&*disks.log, &name, ensemble_id, |_| {}))?);
            progress.step();
        }
        Ok(Survey { identity, epochs, committed, snapshots, segments, others })
    }

    /// Returns the ensemble ID if the identity is readable.
    pub(crate) fn ensemble_id(&self) -> Option<EnsembleId> {
        self.identity.as_ref().ok().copied().flatten().map(|identity| identity.ensemble_id)
    }
}

/// Reads and checks a snapshot, which must belong to `ensemble_id` if given.
pub(crate) fn read_snapshot(
    disk: &Arc<dyn Disk>,
    name: &str,
    ensemble_id: Option<EnsembleId>,
) -> Result<SurveyedSnapshot, DiskError> {
    let length = disk.length(name)?;
    let state = match load_snapshot(disk, name, ensemble_id) {
        Ok((info, tree)) => SnapshotState::Whole(info, TreeSize::of(&tree)),
        Err(LoadError::Disk(error)) => return Err(error),
        Err(LoadError::Damaged(reason)) => SnapshotState::Damaged(reason),
        Err(LoadError::Foreign(reason)) => SnapshotState::Foreign(reason),
    };
    Ok(SurveyedSnapshot { name: name.to_owned(), length, state })
}

/// An error when loading a snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Disk(DiskError),
    #[error("{0}")]
    Damaged(String),
    /// It belongs to another ensemble or format version.
    #[error("{0}")]
    Foreign(String),
}

impl From<SnapshotError> for LoadError {
    fn from(error: SnapshotError) -> LoadError {
        match error {
            SnapshotError::Disk(error) => LoadError::Disk(error),
            SnapshotError::WrongFile(_) => LoadError::Foreign(error.to_string()),
            other => LoadError::Damaged(other.to_string()),
        }
    }
}

/// Loads the tree of a snapshot.
pub(crate) fn load_snapshot(
    disk: &Arc<dyn Disk>,
    name: &str,
    ensemble_id: Option<EnsembleId>,
) -> Result<(SnapshotInfo, DataTree), LoadError> {
    let ensemble_id = match ensemble_id {
        Some(id) => id,
        None => own_ensemble_id(&**disk, name)?,
    };
    let mut reader = SnapshotReader::open(disk, ensemble_id, name)?;
    let mut restorer = TreeRestorer::new(0);
    let damaged = |error| {
        let path = disk.path_of(name);
        LoadError::Damaged(format!("cannot decode {}: {error}", path.display()))
    };
    while let Some(block) = reader.next_block()? {
        restorer.block(block).map_err(damaged)?;
    }
    let tree = restorer.finish().map_err(damaged)?;
    Ok((reader.info().clone(), tree))
}

/// Reads the ensemble ID from a snapshot's header; zeros if the header is damaged.
pub(crate) fn own_ensemble_id(disk: &dyn Disk, name: &str) -> Result<EnsembleId, LoadError> {
    let mut head = [0; HEADER_LENGTH];
    let count = disk.open_read(name).and_then(|file| file.read_at(0, &mut head));
    let count = count.map_err(LoadError::Disk)?;
    let header = FileHeader::decode(FileKind::Snapshot, None, &head[..count]);
    Ok(header.map_or(EnsembleId([0; 16]), |header| header.ensemble_id))
}

/// Returns the newest transaction that any segment or snapshot mentions.
pub(crate) fn newest_known(segments: &[&ScannedSegment], snapshots: &[&SnapshotInfo]) -> Zxid {
    let runs = segments.iter().enumerate().flat_map(|(position, segment)| {
        segment.durable_runs(position + 1 == segments.len()).iter().map(|run| run.last)
    });
    let previous = segments.iter().filter_map(|segment| Some(segment.whole_header()?.zxid));
    let contained = snapshots.iter().map(|info| info.newest);
    let damaged = segments.last().and_then(|segment| segment.damaged_last);
    runs.chain(previous).chain(contained).chain(damaged).max().unwrap_or_default()
}
