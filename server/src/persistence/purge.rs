//! Moves old snapshots and log segments into the `history` (`autopurge.*`). Counts only valid
//! snapshots (ZOOKEEPER-3231), and never removes the log after the oldest one kept.

use tracing::{info, warn};
use znodefs::Zxid;

use super::disk::DiskError;
use super::history::retire;
use super::log::reader::LogReader;
use super::snapshot::files::SnapshotFiles;
use super::snapshot::{SnapshotError, SnapshotInfo, parse_snapshot_name};

/// How many bytes of the log are kept for a learner beyond twice the length of a snapshot. If the
/// writes fit its link, a learner is never behind by more than its snapshot.
const LEARNER_BYTES_EXTRA: u64 = 1 << 30;

/// The number of files removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Purged {
    pub snapshots: usize,
    pub segments: usize,
}

/// Removes everything older than the newest `keep` valid snapshots (at least one) and the log after
/// them. Removes nothing if there are fewer. Reads the kept snapshots completely, so call it on a
/// background thread.
///
/// After an error the remaining files are still consistent.
pub(crate) fn purge(
    snapshots: &SnapshotFiles,
    log: &LogReader,
    keep: usize,
) -> Result<Purged, SnapshotError> {
    let (_, era) = snapshots.generation_and_era();
    let Some(oldest_kept) = oldest_to_keep(snapshots, keep.max(1))? else {
        return Ok(Purged::default());
    };
    let removed = snapshots.while_unchanged(era, || remove_older(snapshots, log, &oldest_kept));
    let purged = removed.unwrap_or(Ok(Purged::default()))?;
    if purged != Purged::default() {
        info!(
            snapshots = purged.snapshots,
            log_segments = purged.segments,
            oldest_kept = %oldest_kept.name,
            "purged old files"
        );
    }
    Ok(purged)
}

fn oldest_to_keep(
    snapshots: &SnapshotFiles,
    keep: usize,
) -> Result<Option<SnapshotInfo>, SnapshotError> {
    let mut whole = 0;
    for info in snapshots.list()? {
        match snapshots.verify(&info) {
            Ok(()) => whole += 1,
            Err(error @ SnapshotError::Damaged { .. }) => {
                warn!(%error, "ignoring a damaged snapshot when purging");
            }
            Err(error) => return Err(error),
        }
        if whole == keep {
            return Ok(Some(info));
        }
    }
    Ok(None)
}

fn remove_older(
    snapshots: &SnapshotFiles,
    log: &LogReader,
    oldest_kept: &SnapshotInfo,
) -> Result<Purged, SnapshotError> {
    let disk = snapshots.disk();
    let mut names: Vec<_> = disk
        .list()?
        .into_iter()
        .filter_map(|name| Some((parse_snapshot_name(&name)?, name)))
        .filter(|(zxid, _)| *zxid < oldest_kept.zxid)
        .collect();
    names.sort_unstable();
    for (_, name) in &names {
        retire(disk, name)?;
    }
    if !names.is_empty() {
        // Before removing segments: after a crash, no snapshot may reappear without the log after
        // it.
        disk.sync_dir()?;
    }
    let segments = remove_segments(log, oldest_kept)?;
    Ok(Purged { snapshots: names.len(), segments })
}

/// Returns the zxid after which a learner needs the log, unless it is too far behind to catch up.
fn needed_by_learner(log: &LogReader, snapshot: &SnapshotInfo) -> Option<Zxid> {
    let view = log.index().view();
    let after = view.needed_after?;
    let needed = view.segments.iter().enumerate().filter(|(index, _)| view.last_of(*index) > after);
    let bytes: u64 = needed.filter_map(|(_, segment)| log.disk().length(&segment.name).ok()).sum();
    (bytes <= 2 * snapshot.length + LEARNER_BYTES_EXTRA).then_some(after)
}

fn remove_segments(log: &LogReader, oldest_kept: &SnapshotInfo) -> Result<usize, DiskError> {
    let through = needed_by_learner(log, oldest_kept).unwrap_or(oldest_kept.zxid);
    let through = through.min(oldest_kept.zxid);
    let mut removed = 0;
    loop {
        let obsolete = log.index().with(|view| {
            let unneeded = view.segments.len() > 1 && view.last_of(0) <= through;
            unneeded.then(|| view.segments.remove(0))
        });
        let Some(segment) = obsolete else { return Ok(removed) };
        retire(&**log.disk(), &segment.name)?;
        // Sync after each removal, so that a crash leaves no gap.
        log.disk().sync_dir()?;
        removed += 1;
    }
}
