//! The commit of a file whose program has gone on or exited. An outage can delay it for any time.
//!
//! Host A runs `job > result` and ends in an outage. Host B then writes `result`. A's value is the
//! older one, so it must not replace B's when A is back.

use bytes::Bytes;
use fuser::Errno;
use znodefs::ErrorCode::NoAuth;
use znodefs::client::Operations;

use super::Committer;
use crate::failure::{Failure, Result, Unless};
use crate::files::FileHandle;
use crate::files::open_file::ClosedAt;
use crate::tree::NO_WATCH;
use crate::tree::{Content, Target};

impl Committer {
    /// Records the moment of a close that enters the queue.
    pub(crate) fn note_close(&self, file: &FileHandle) {
        let zxid = self.tree.service().last_zxid();
        let closed_at = ClosedAt { zxid, event_gaps: self.tree.event_gaps() };
        file.state().closed_at = closed_at;
    }

    /// Replaces a value, unless the commit has waited for a server while another host has written.
    pub(super) async fn replace_after_close(
        &self,
        file: &FileHandle,
        target: &Target,
        data: &Bytes,
    ) -> Result<Content> {
        let closed_at = file.state().closed_at;
        let has_waited =
            || self.closes.has_kept() || self.tree.event_gaps() != closed_at.event_gaps;
        let mut stat = self.cache.inode(file.inode)?.znode.stat;
        loop {
            self.check_not_replaced(file.inode, target)?;
            if stat.mzxid > closed_at.zxid && has_waited() {
                // The value may be that of our own attempt, which has timed out.
                let found = self.tree.content_of(target).await.unless(NoAuth)?;
                if found.and_then(|found| found.data).as_ref() != Some(data) {
                    let reason = "another client has written the file after its close, while \
                                  this mount waited for a server";
                    return Err(Failure::explained(Errno::ESTALE, &target.path, reason));
                }
            }
            // The condition matters if the connection breaks now, and the request is sent again.
            let set = self.tree.update_data(target, Some(data.clone()), stat.version, None);
            if let Some(content) = set.await? {
                return Ok(content);
            }
            let found = if has_waited() {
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
