//! The files that are still open when the mount stops.

use std::sync::Arc;

use znodefs_mount_core::files::policy::Trigger;

use crate::files::FileHandle;
use crate::ops::Filesystem;

/// Commits the appends of files that are still open, and output that replaces no value. Logs all
/// other buffered data as lost, and the locks that end with the session.
pub(crate) async fn commit_at_stop(fs: &Filesystem) {
    let is_closed = |file: &Arc<FileHandle>| fs.committer.closes.count_of(file) > 0;
    let (closed, open): (Vec<_>, Vec<_>) = fs.files.all().into_iter().partition(is_closed);
    for file in closed.iter().filter(|file| file.has_uncommitted()) {
        fs.committer.report_loss(file, "the mount stopped before a server answered");
    }

    for file in open {
        // A failed commit has either reported its changes as lost, or left them in the buffer.
        let _ = fs.committer.commit_named(Trigger::Stop, &file).await;
        if let Some(version) = version_if_empty(fs, &file).await {
            let _ = fs.committer.commit_named(Trigger::StopOfEmpty { version }, &file).await;
        }
        if file.state().is_changed() {
            fs.committer.report_loss(&file, "file still open; uncommitted changes lost");
        }
    }

    for lock in fs.locks.registry().all().filter(|lock| !lock.is_lost()) {
        if lock.fence.session.is_some() {
            tracing::warn!(path = %lock.path, "giving up a lock that is still held");
        }
    }
}

/// Returns the version of the znode of unfinished output, if that has no value to lose.
async fn version_if_empty(fs: &Filesystem, file: &FileHandle) -> Option<i32> {
    if !file.state().is_unfinished_output() {
        return None;
    }
    let inode = fs.cache.live_inode(file.inode).ok()?;
    let stat = fs.tree.probe(&inode.path).await.ok()??;
    (inode.is(&stat) && stat.data_length == 0).then_some(stat.version)
}
