//! Moves old snapshots and log segments into the `history` (`autopurge.*`). Counts only valid
//! snapshots (ZOOKEEPER-3231), and never removes the log after the oldest one kept.
//!
//! The log before that snapshot is *surplus*. It stays for a learner that is catching up, but like the
//! history it takes at most half of the space that the replica can spare.

use tracing::{info, warn};
use znodefs_wire::Zxid;

use super::disk::{Disk, DiskError};
use super::history::{RESERVED_FILES, lengths_beside_log, retire};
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
    let (mut others, mut whole, mut oldest) = (snapshot_names(snapshots.disk())?, 0, None);
    for info in snapshots.list()? {
        match snapshots.verify(&info) {
            Ok(()) => {
                whole += 1;
                others.retain(|(_, name)| *name != info.name);
            }
            Err(error @ SnapshotError::Damaged { .. }) => {
                warn!(%error, "ignoring a damaged snapshot when purging");
            }
            Err(error) => return Err(error),
        }
        if whole == keep {
            others.retain(|(zxid, _)| *zxid > info.zxid);
            oldest = Some(info);
            break;
        }
    }
    *snapshots.damaged.lock() = others.into_iter().map(|(_, name)| name).collect();
    Ok(oldest)
}

fn remove_older(
    snapshots: &SnapshotFiles,
    log: &LogReader,
    oldest_kept: &SnapshotInfo,
) -> Result<Purged, SnapshotError> {
    let disk = snapshots.disk();
    let mut names = snapshot_names(disk)?;
    names.retain(|(zxid, _)| *zxid < oldest_kept.zxid);
    for (_, name) in &names {
        retire(disk, name)?;
    }
    if !names.is_empty() {
        // Before removing segments: after a crash, no snapshot may reappear without the log after
        // it.
        disk.sync_dir()?;
    }
    let mut learners = log.index().with(|view| view.needed_after.clone());
    learners.retain(|after| (log.base()..oldest_kept.zxid).contains(after));
    let kept = learners.into_iter().find(|after| can_keep(disk, log, oldest_kept, *after));
    let segments = remove_segments(log, kept.unwrap_or(oldest_kept.zxid))?;
    Ok(Purged { snapshots: names.len(), segments })
}

/// Lists the snapshots, valid or not, oldest first.
fn snapshot_names(data: &dyn Disk) -> Result<Vec<(Zxid, String)>, DiskError> {
    let named = |name: String| Some((parse_snapshot_name(&name)?, name));
    let mut names: Vec<_> = data.list()?.into_iter().filter_map(named).collect();
    names.sort_unstable();
    Ok(names)
}

/// Returns the lengths of the segments that end after `zxid`, oldest first.
fn lengths_after(log: &LogReader, zxid: Zxid) -> Vec<u64> {
    let view = log.index().view();
    let later = view.segments.iter().enumerate().filter(|(index, _)| view.last_of(*index) > zxid);
    later.filter_map(|(_, segment)| log.disk().length(&segment.name).ok()).collect()
}

/// Returns whether the log `after` a learner's last transaction can stay, and logs why not.
fn can_keep(data: &dyn Disk, log: &LogReader, oldest_kept: &SnapshotInfo, after: Zxid) -> bool {
    let bytes: u64 = lengths_after(log, after).iter().sum();
    let reason = if bytes > 2 * oldest_kept.length + LEARNER_BYTES_EXTRA {
        "the learner is too far behind"
    } else if !has_room(data, log, after).unwrap_or(false) {
        "the disk is short of space"
    } else {
        return true;
    };
    warn!(bytes, %reason, "not keeping the log for a learner, which may need another snapshot");
    false
}

/// Returns whether the log's disk has room for the log up to the second next snapshot, and for as
/// much again as the surplus log after `zxid`. One more snapshot must fit too: later ones take the
/// space of those that are purged. The history gives way, so its space counts as free.
fn has_room(data: &dyn Disk, log: &LogReader, zxid: Zxid) -> Result<bool, DiskError> {
    let (names, disk) = (snapshot_names(data)?, log.disk());
    let (Some((oldest, _)), Some((_, newest))) = (names.first(), names.last()) else {
        return Ok(true);
    };
    let (all, in_use) = (lengths_after(log, zxid), lengths_after(log, *oldest));
    let surplus = &all[..all.len().saturating_sub(in_use.len())];
    let log_per_snapshot = in_use.iter().sum::<u64>() / names.len() as u64;
    // A segment is allocated as a whole.
    let growth = in_use.iter().copied().fold(log_per_snapshot, u64::max);
    let snapshot = if data.device() == disk.device() { data.length(newest)? } else { 0 };
    let bytes = snapshot + 2 * growth + surplus.iter().sum::<u64>();
    let files = (RESERVED_FILES + surplus.len()) as u64;
    let history = lengths_beside_log(data, &**disk)?;
    let has_space = bytes <= disk.free_space()?.saturating_add(history.iter().sum());
    let has_files = |free: u64| files <= free.saturating_add(history.len() as u64);
    Ok(has_space && disk.free_files().is_none_or(has_files))
}

/// Returns whether a [`purge`] may remove files whose space is needed now. Reads no file. A disk can
/// be full although it has free space, as under a quota.
pub(crate) fn is_purge_urgent(
    snapshots: &SnapshotFiles,
    log: &LogReader,
    keep: usize,
    is_full: bool,
) -> Result<bool, DiskError> {
    let data = snapshots.disk();
    let mut names = snapshot_names(data)?;
    names.retain(|(_, name)| !snapshots.damaged.lock().contains(name));
    let Some(older) = names.len().checked_sub(keep.max(1)) else { return Ok(false) };
    // The snapshots may have a disk of their own.
    if older > 0 && data.free_space()? < 2 * data.length(&names[names.len() - 1].1)? {
        return Ok(true);
    }
    let has_surplus = log.index().with(|view| view.has_segment_through(names[older].0));
    Ok((older > 0 || has_surplus) && (is_full || !has_room(data, log, Zxid::ZERO)?))
}

fn remove_segments(log: &LogReader, through: Zxid) -> Result<usize, DiskError> {
    let mut removed = 0;
    loop {
        let obsolete = log
            .index()
            .with(|view| view.has_segment_through(through).then(|| view.segments.remove(0)));
        let Some(segment) = obsolete else { return Ok(removed) };
        retire(&**log.disk(), &segment.name)?;
        // Sync after each removal, so that a crash leaves no gap.
        log.disk().sync_dir()?;
        removed += 1;
    }
}
