//! The commit of a file whose program has gone on or exited. An outage can delay it for any time.
//!
//! Host A runs `job > result` and ends in an outage. Host B then writes `result`. A's value is the
//! older one, so it must not replace B's when A is back.

use bytes::Bytes;
use fuser::Errno;
use znodefs::ErrorCode::NoAuth;
use znodefs::client::Operations;
use znodefs_mount_core::files::open_file::{ClosedAt, Commit};
use znodefs_mount_core::znode::Content;

use super::Committer;
use crate::failure::{Failure, Result, Unless};
use crate::files::FileHandle;
use crate::tree::{NO_WATCH, Target};

impl Committer {
    /// Records the moment of a close that enters the queue.
    pub(crate) fn note_close(&self, file: &FileHandle) {
        let zxid = self.tree.service().last_zxid();
        let closed_at = ClosedAt { zxid, event_gaps: self.tree.event_gaps() };
        file.state().close_queued(closed_at);
    }

    /// Like [`Committer::send`], but fails if the commit has waited for a server while another host has
    /// written. Only an append is still made then.
    pub(super) async fn send_after_close(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
    ) -> Result<Content> {
        match commit {
            Commit::Replace(data) => return self.replace_after_close(file, target, data).await,
            Commit::Modify { changes, .. } if !changes.is_append() && self.has_waited(file) => {
                self.tree.catch_up().await?;
                let found = self.tree.content_of(target).await?;
                let value = found.data.unwrap_or_default();
                let is_newer = found.stat.mzxid > file.state().closed_at().zxid;
                if is_newer && changes.apply(&value) != value {
                    return Err(overtaken(target));
                }
            }
            Commit::Modify { .. } | Commit::ReadModify { .. } => {}
        }
        self.send(file.inode, target, commit).await
    }

    fn has_waited(&self, file: &FileHandle) -> bool {
        self.closes.has_kept() || self.tree.event_gaps() != file.state().closed_at().event_gaps
    }

    async fn replace_after_close(
        &self,
        file: &FileHandle,
        target: &Target,
        data: &Bytes,
    ) -> Result<Content> {
        let closed_at = file.state().closed_at();
        let mut stat = self.cache.inode(file.inode)?.znode.stat;
        loop {
            self.check_not_replaced(file.inode, target)?;
            if stat.mzxid > closed_at.zxid && self.has_waited(file) {
                // The value may be that of our own attempt, which has timed out.
                let found = self.tree.content_of(target).await.unless(NoAuth)?;
                if found.and_then(|found| found.data).as_ref() != Some(data) {
                    return Err(overtaken(target));
                }
            }
            // The condition matters if the connection breaks now, and the request is sent again.
            let set = self.tree.update_data(target, Some(data.clone()), stat.version, None);
            if let Some(content) = set.await? {
                return Ok(content);
            }
            let found = if self.has_waited(file) {
                self.tree.exists(&target.path, NO_WATCH).await.unless(NoAuth)?
            } else {
                None
            };
            match found {
                Some(found) => stat = found.filter(|it| target.is(it)).ok_or(target.missing())?,
                None => return self.tree.replace_data(target, Some(data.clone())).await,
            }
        }
    }
}

fn overtaken(target: &Target) -> Failure {
    let reason = "another client has written the file while this mount waited for a server";
    Failure::explained(Errno::ESTALE, &target.path, reason)
}
