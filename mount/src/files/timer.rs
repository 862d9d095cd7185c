//! Commits files that stay open. The timer runs only while some file has buffered data that must be
//! committed or warned about.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::Errno;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::files::open_file::stream::Due;
use znodefs_mount_core::files::policy::{ErrorRecipient, Trigger};
use znodefs_mount_core::kernel::{InodeNo, NO_THREAD};

use super::FileHandle;
use super::commit::{CommitContext, Committer};
use crate::failure::Failure;

const TICK: Duration = Duration::from_millis(100);

impl Committer {
    /// Arms the timer of interim commits. Call this after anything that may make such a commit due.
    pub(crate) fn set_timer(self: &Arc<Self>) {
        if self.tree.options().no_stream || self.is_timer_set.swap(true, Ordering::SeqCst) {
            return;
        }
        let this = self.clone();
        tokio::spawn(async move {
            this.tree.sleep(TICK).await;
            this.is_timer_set.store(false, Ordering::SeqCst);
            this.tick();
        });
    }

    /// Commits the buffered lines of a log before an open, append or truncation that must come
    /// after them, as on a disk. `named` is the handle of that call. During an outage the lines
    /// stay buffered.
    pub(crate) async fn commit_logs(&self, inode: InodeNo, named: Option<&FileHandle>) {
        let context = CommitContext { trigger: Trigger::OtherUse, thread: NO_THREAD, named };
        let mut logs = self.files.of(inode);
        logs.retain(|file| self.decide(context, file).is_some());
        logs.sort_by_cached_key(|file| file.last_change());
        for log in logs {
            if self.is_served() && !self.tree.options().no_stream {
                Box::pin(self.commit_due(&log, context.trigger)).await;
            }
        }
    }

    /// Returns whether a commit can reach the servers without waiting out an outage.
    fn is_served(&self) -> bool {
        self.tree.has_quorum() && !self.closes.has_kept()
    }

    /// Starts the interim commits that are due, and arms the timer again if any file still needs
    /// it.
    fn tick(self: &Arc<Self>) {
        // A commit that waits for a server would prevent a take-over.
        let is_served = self.is_served();
        let mut ready = Vec::new();
        for file in self.files.all() {
            match self.due(&file) {
                // Keep the timer armed: a commit that fails puts its changes back into the buffer.
                _ if file.is_committing() || self.closes.count_of(&file) > 0 => {}
                Due::Nothing => continue,
                Due::Commit { .. } if is_served => ready.push(file),
                Due::Commit { .. } | Due::Later => {}
                Due::Warning => self.warn_unseen(&file),
            }
            self.set_timer();
        }

        // Concurrent commits of one znode would only conflict and be retried.
        ready.retain(|file| !self.files.of(file.inode).iter().any(|other| other.is_streaming()));
        ready.sort_by_cached_key(|file| (file.inode, file.last_change()));
        for files in ready.chunk_by(|file, other| file.inode == other.inode) {
            let take_over_delay = self.locks.delay_take_over();
            let this = self.clone();
            let files = files.to_vec();
            tokio::spawn(async move {
                for file in files {
                    this.commit_due(&file, Trigger::Timer).await;
                }
                drop(take_over_delay);
            });
        }
    }

    fn due(&self, file: &FileHandle) -> Due {
        if !file.state().has_data() {
            return Due::Nothing;
        }
        let is_locked = self.is_locked(file);
        file.state().due(self.tree.now(), is_locked)
    }

    /// Makes an interim commit. After a transient failure the timer tries again. After any other,
    /// the writer's next call gets the error.
    async fn commit_due(&self, file: &FileHandle, trigger: Trigger) {
        let Err(error) = self.commit_in_order(file, trigger, ErrorRecipient::Writer).await else {
            return;
        };

        let may_pass = match error {
            Failure::Server(Error::SessionExpired) => {
                file.check_session(self.tree.session_id()).is_ok()
            }
            _ => matches!(error.errno(), Errno::ETIMEDOUT | Errno::EROFS | Errno::EAGAIN),
        };
        if may_pass {
            return file.state().postpone_interim(self.tree.now());
        }

        file.state().interim_refused();
        if let Ok(inode) = self.cache.inode(file.inode) {
            tracing::warn!(
                path = %inode.path, %error,
                "cannot commit an open file; its next write, fsync or close gets the error"
            );
        }
    }

    fn warn_unseen(&self, file: &FileHandle) {
        file.state().wait_logged();
        if let Ok(inode) = self.cache.inode(file.inode) {
            tracing::warn!(
                path = %inode.path,
                "file still open; other programs see its data only after a close or fsync (write a \
                 log with >> or O_APPEND, or mount with -o sync)"
            );
        }
    }
}
