//! Notices that files which the next start needs have been deleted. A replica goes on writing to its
//! open log, so nothing else fails until then. The check only lists directories, and only warns.

use std::os::unix::fs::MetadataExt;

use tracing::{error, info};
use znodefs_wire::{Epoch, Zxid};

use crate::persistence::disk::file::LOCK_NAME;
use crate::persistence::disk::if_found;
use crate::persistence::files::epoch::{ACCEPTED_EPOCH_NAME, IDENTITY_NAME};
use crate::persistence::log::index::LogView;
use crate::persistence::log::location::{LOG_DIRECTORY_NAME, LOG_IDENTITY_NAME};
use crate::persistence::snapshot::parse_snapshot_name;
use crate::persistence::{Disk, LogReader};
use crate::shared::SharedState;

/// How long a loss must last. The replica itself renames and removes files during a check.
const CONFIRMATION_MS: u64 = 4_000;

/// What one check passes on to the next.
#[derive(Default)]
pub(crate) struct FileCheck {
    /// The inodes of the open lock files in the directories of data and log.
    locks: [Option<u64>; 2],
    /// The last finding, and the monotonic time of its first sight.
    suspicion: Option<(String, u64)>,
}

impl FileCheck {
    /// Checks once, and publishes the result. Blocks on the disks.
    pub(crate) fn run(&mut self, shared: &SharedState, data: &dyn Disk, log: &LogReader) {
        let (disks, view) = ([data, &**log.disk()], log.index().view());
        let listings = disks.map(|disk| if_found(disk.list()).map(Option::unwrap_or_default));
        let [Ok(in_data), Ok(in_log)] = listings else { return };

        let replaced = self.is_replaced(disks).then(|| "the directory was replaced".into());
        let needs_epoch = shared.config.is_member() && view.last.epoch() > Epoch(0);
        let missing = missing_for_start(&in_data, &in_log, needs_epoch)
            .or_else(|| missing_for_recovery(&view, &in_data, &in_log));
        let Some(finding) = missing.map(|name| format!("{name} is missing")).or(replaced) else {
            self.suspicion = None;
            if shared.lost_files.lock().take().is_some() {
                info!("the data files are complete again");
            }
            return;
        };

        let now_ms = shared.clock.monotonic_ms();
        self.suspicion.take_if(|(earlier, _)| *earlier != finding);
        let (finding, since_ms) = self.suspicion.get_or_insert((finding, now_ms));
        if now_ms < *since_ms + CONFIRMATION_MS {
            return;
        }

        let warning = format!(
            "data files were deleted ({finding}), so a restart loses data: first save the tree with \
             'znode export / > FILE' as superuser, then see docs/troubleshooting.md"
        );
        if shared.lost_files.lock().replace(warning.clone()).is_none() {
            error!(directory = %data.path().display(), "{warning}");
        }
    }

    /// Returns whether a copy has taken the place of a directory. It has all names, but gets no write.
    fn is_replaced(&mut self, disks: [&dyn Disk; 2]) -> bool {
        self.locks.iter_mut().zip(disks).any(|(first, disk)| {
            let lock = disk.path_of(LOCK_NAME).metadata();
            lock.is_ok_and(|lock| *first.get_or_insert(lock.ino()) != lock.ino())
        })
    }
}

/// Names a file without which the next start would refuse the directories.
fn missing_for_start(
    in_data: &[String],
    in_log: &[String],
    needs_epoch: bool,
) -> Option<&'static str> {
    let has = |names: &[String], wanted: &str| names.iter().any(|name| name == wanted);
    let files = [
        (IDENTITY_NAME, in_data, true),
        (LOG_IDENTITY_NAME, in_log, has(in_data, LOG_DIRECTORY_NAME)),
        (ACCEPTED_EPOCH_NAME, in_data, needs_epoch),
    ];
    let missing =
        files.into_iter().find(|(name, names, is_needed)| *is_needed && !has(names, name));
    missing.map(|(name, ..)| name)
}

/// Names a file without which recovery would not reach the end of the log. An operator may delete
/// those that the newest snapshot covers.
fn missing_for_recovery<'a>(
    log: &'a LogView,
    in_data: &[String],
    in_log: &[String],
) -> Option<&'a str> {
    let snapshots = in_data.iter().filter_map(|name| parse_snapshot_name(name));
    let covered = snapshots.max().unwrap_or(Zxid::ZERO);
    if covered < log.base() {
        return Some("the snapshot");
    }
    let first = log.segments.iter().rposition(|segment| segment.previous <= covered)?;
    let missing = log.segments[first..].iter().find(|segment| !in_log.contains(&segment.name));
    missing.map(|segment| segment.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::log::index::{Segment, segment_name};

    fn listing(names: &str) -> Vec<String> {
        names.split(' ').map(String::from).collect()
    }

    #[test]
    fn only_files_that_recovery_needs_are_missed() {
        let segment =
            |first| Segment { name: segment_name(Zxid(first)), previous: Zxid(first - 1) };
        let segments = [3, 5, 7].map(segment).into();
        let log = LogView { segments, last: Zxid(9), ..LogView::default() };
        for (names, missing) in [
            ("identity snapshot.2 log.3 log.5 log.7", None),
            ("identity snapshot.2 snapshot.6 log.7", None),
            ("identity snapshot.5 log.3 log.7", Some("log.5")),
            ("identity snapshot.9", Some("log.7")),
            ("identity log.3 log.5 log.7", Some("the snapshot")),
        ] {
            let names = listing(names);
            assert_eq!(missing_for_recovery(&log, &names, &names), missing, "{names:?}");
        }
    }

    #[test]
    fn only_files_that_the_start_checks_are_missed() {
        for (in_data, in_log, needs_epoch, missing) in [
            ("identity", "log.7", false, None),
            ("snapshot.6", "log.7", false, Some("identity")),
            ("identity dataLogDir", "log-identity log.7", false, None),
            ("identity dataLogDir", "log.7", false, Some("log-identity")),
            ("identity acceptedEpoch", "log.7", true, None),
            ("identity", "log.7", true, Some("acceptedEpoch")),
        ] {
            let found = missing_for_start(&listing(in_data), &listing(in_log), needs_epoch);
            assert_eq!(found, missing, "{in_data}; {in_log}");
        }
    }
}
