//! Reports expensive appends, and buffered data that the mount has dropped. Many programs ignore
//! the result of close(2), so each loss is logged, counted and listed in `@status/problems`, even
//! if a close has returned the error. A loss is only logged if `write` or `fsync` has returned the
//! error, or if it concerns a temporary file of `znode fs`.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use fuser::Errno;
use znodefs_common::mount_request::is_temporary;
use znodefs_common::program::log::NEVER_SUPPRESSED;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::Commit;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::files::rewrites::describe;

use super::Committer;
use crate::failure::Failure;
use crate::files::FileHandle;
use crate::locks::warnings::Topic;
use crate::tree::CallProgress;

impl Committer {
    /// Describes files with costly appends, for `@status/problems`.
    pub(crate) fn costly_appends(&self) -> Vec<String> {
        let now = self.tree.now();
        self.rewrites.lock().excessive(now).into_iter().map(describe).collect()
    }

    /// Describes recent losses of buffered data, for `@status/problems`.
    pub(crate) fn recent_losses(&self) -> Vec<String> {
        let now = self.tree.now();
        self.losses.lock().problems(now).collect()
    }

    /// Records that an append sends a value of this length again.
    pub(super) fn count_append(&self, path: &Arc<str>, length: usize) {
        if self.rewrites.lock().count(path, length, self.tree.now()) {
            tracing::warn!("{}", describe(path));
        }
    }

    /// Reports as lost the data that is written to a file which another client has removed or
    /// replaced.
    pub(super) fn report_removed(&self, file: &FileHandle, inode: &Inode, commit: &Commit) {
        if commit.clone().into_changes().has_data() {
            let event = if inode.lifecycle.is_superseded() {
                "replaced an open file; further writes"
            } else {
                "removed an open log; further lines"
            };
            self.report_loss(file, format_args!("another client has {event} are not stored"));
        }
    }

    /// Reports that buffered changes of an open file are dropped. A reason is not logged if it
    /// equals the handle's previous one, so that a loop of writes does not fill the log.
    pub(crate) fn report_loss(&self, file: &FileHandle, reason: impl Display) {
        let path =
            self.cache.inode(file.inode).map_or("an unknown file".into(), |inode| inode.path);
        let reason = reason.to_string();
        if std::mem::replace(&mut *file.logged_loss.lock(), reason.clone()) != reason {
            // The log names every file, and limits only the rate of repetitions.
            if self.locks.is_due(Topic::LostData, &path) {
                tracing::error!(name: NEVER_SUPPRESSED, { path = %path }, "written data lost: {reason}");
            } else {
                tracing::error!(%path, "written data lost: {reason}");
            }
        }
        if !file.has_returned_failure() && !Path::new(&*path).file_name().is_some_and(is_temporary)
        {
            self.losses.lock().record(path, reason, self.tree.now());
        }
        self.mark_incomplete(file);
    }

    /// Notes a failed commit whose error `write` or `fsync` is about to return. `-o hard` may still
    /// retry a timeout, and an interrupted call has had its reply.
    pub(super) fn note_failure(file: &FileHandle, trigger: Trigger, failure: &Failure) {
        let is_of_writer = matches!(
            trigger,
            Trigger::Change | Trigger::Overwrite | Trigger::Fsync { has_written: true }
        );
        let is_awaited = CallProgress::current().is_some_and(|call| !call.has_failed());
        if is_of_writer && is_awaited && failure.errno() != Errno::ETIMEDOUT {
            file.note_returned_failure();
        }
    }

    /// Lists an incomplete file in `@status/problems` again. Its rename may be refused long after
    /// the entry for the loss has expired.
    pub(crate) fn report_refused_rename(&self, path: Arc<str>) {
        self.losses.lock().record_refusal(path, self.tree.now());
    }

    /// Records that a file lacks changes that its writer has made, so that no rename may replace
    /// another file with it.
    pub(crate) fn mark_incomplete(&self, file: &FileHandle) {
        if let Ok(inode) = self.cache.live_inode(file.inode) {
            let as_of = self.tree.service().last_zxid().max(inode.znode.stat.mzxid);
            self.incomplete.lock().dropped(&inode.path, as_of, self.tree.now());
        }
    }

    /// Records a write or a truncation, which may complete a file. `begins` tells whether it begins a
    /// new value.
    pub(crate) fn note_written(&self, file: &FileHandle, begins: bool) {
        if self.incomplete.lock().is_empty() {
            return;
        }
        let Ok(inode) = self.cache.live_inode(file.inode) else { return };
        if begins {
            self.incomplete.lock().rewritten(&inode.path);
        } else if file.state().mode().append {
            self.incomplete.lock().appended(&inode.path, self.tree.now());
        }
    }

    pub(crate) fn loss_count(&self) -> usize {
        self.losses.lock().count
    }
}
