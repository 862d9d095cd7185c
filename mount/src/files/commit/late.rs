//! Commits a file whose program has already continued or exited. An outage can delay such a commit
//! indefinitely.
//!
//! Suppose that `job > result` on host A finishes during an outage, and host B then writes
//! `result`. A's value is the older one, so it must not replace B's when A reconnects.
//! `OpenFile::admit_late` implements the rule.

use bytes::Bytes;
use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::files::open_file::{ClosedAt, Commit, Value};
use znodefs_mount_core::znode::Content;
use znodefs_wire::ErrorCode::NoAuth;
use znodefs_wire::Stat;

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

    /// Like [`Committer::send`] for a queued close. Fails if the commit turns out to be late, and
    /// would overwrite what another host has written meanwhile.
    pub(super) async fn send_after_close(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
    ) -> Result<Content> {
        if commit.is_append() {
            return self.send(file.inode, target, commit).await;
        }
        // Even a prompt commit is conditional: the connection may break now, the program exit,
        // and the request arrive much later.
        let mut base = self.first_base(file, commit)?;
        loop {
            if let Some(base) = base
                && let Some(content) = self.send_onto(file, target, commit, base).await?
            {
                return Ok(content);
            }
            if !self.is_late(file) && !matches!(commit, Commit::Modify { .. }) {
                return self.send(file.inode, target, commit).await;
            }
            let Some((stat, data)) = self.read_late(target).await? else {
                return self.send(file.inode, target, commit).await;
            };
            self.check_not_replaced(file.inode, target)?;
            if data.is_none() && !matches!(commit, Commit::Replace(_)) {
                return Err(target.failure(NoAuth));
            }
            if self.is_late(file) && !file.state().admit_late(commit, stat.mzxid, data.as_deref()) {
                return Err(overtaken(target));
            }
            base = Some(Value { data: data.unwrap_or_default(), version: stat.version });
        }
    }

    /// Returns whether the commit has waited for a server, and its program has gone on.
    pub(super) fn is_late(&self, file: &FileHandle) -> bool {
        let event_gaps = file.state().closed_at().event_gaps;
        self.closes.is_late(file, self.tree.event_gaps() != event_gaps)
    }

    /// Returns a value to which the commit may be applied without a read. A whole new value needs
    /// only the version.
    fn first_base(&self, file: &FileHandle, commit: &Commit) -> Result<Option<Value>> {
        let is_late = self.is_late(file);
        let Commit::Replace(_) = commit else {
            return Ok(commit.base().filter(|_| !is_late).cloned());
        };
        let stat = self.cache.inode(file.inode)?.znode.stat;
        let is_admitted = !is_late || file.state().admit_late(commit, stat.mzxid, None);
        Ok(is_admitted.then(|| Value { data: Bytes::new(), version: stat.version }))
    }

    /// Returns `None` if the znode no longer has the version of `base`.
    async fn send_onto(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
        base: Value,
    ) -> Result<Option<Content>> {
        match commit {
            Commit::Replace(data) => {
                self.check_not_replaced(file.inode, target)?;
                self.tree.update_data(target, Some(data.clone()), base.version, None).await
            }
            Commit::Modify { changes, .. } | Commit::ReadModify { changes, .. } => {
                self.apply(file.inode, target, changes, base).await
            }
        }
    }

    /// Returns the stat and the data of a znode, as far as the mount may read them.
    async fn read_late(&self, target: &Target) -> Result<Option<(Stat, Option<Bytes>)>> {
        if let Some(Content { data, stat }) = self.tree.content_of(target).await.unless(NoAuth)? {
            return Ok(Some((stat, Some(data.unwrap_or_default()))));
        }
        let Some(found) = self.tree.exists(&target.path, NO_WATCH).await.unless(NoAuth)? else {
            return Ok(None);
        };
        Ok(Some((found.filter(|stat| target.is(stat)).ok_or(target.missing())?, None)))
    }
}

const OVERTAKEN: &str = "another client has written the file while this mount waited for a server";

pub(super) fn overtaken(target: &Target) -> Failure {
    Failure::explained(Errno::ESTALE, &target.path, OVERTAKEN)
}

pub(super) fn is_overtaken(failure: &Failure) -> bool {
    matches!(failure, Failure::Explained { reason, .. } if reason == OVERTAKEN)
}
