//! Turns the changes of a commit into a `setData`. Unless they replace the whole value, it is
//! conditional on the version that they were applied to.

use bytes::Bytes;
use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::files::changes::Changes;
use znodefs_mount_core::files::open_file::{Commit, Value};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::znode::Content;
use znodefs_wire::{ErrorCode, Permissions};

use super::{CommitKind, Committer};
use crate::failure::{Failure, Result, Unless};
use crate::files::FileHandle;
use crate::tree::Target;

impl Committer {
    /// Sends a commit.
    ///
    /// Lets a program write a file that it has created without write permission, as `cp`, tar and
    /// git do. Servers check the ACL at the commit, so the mount grants itself access meanwhile.
    pub(super) async fn send_or_widen_acl(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
        stage: CommitKind,
    ) -> Result<Content> {
        let result = match stage {
            CommitKind::Interim => Box::pin(self.send_interim(file, target, commit)).await,
            _ if self.closes.count_of(file) > 0 => {
                Box::pin(self.send_after_close(file, target, commit)).await
            }
            _ => self.send(file.inode, target, commit).await,
        };
        let is_denied = result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::NoAuth));
        if !is_denied || self.identities.is_empty() || !file.state().overrides_mode() {
            return result;
        }

        let (acl, stat) = self.tree.get_acl(&target.path).await?;
        let Some(wider) = self.identities.with_own(&acl, Permissions::WRITE) else { return result };
        let Some(widened) = self.tree.update_acl(target, &wider, Some(stat.aversion)).await? else {
            return result;
        };
        let result = self.send(file.inode, target, commit).await;

        let restored = self.tree.update_acl(target, &acl, Some(widened.aversion)).await;
        match restored.unless(ErrorCode::NoNode).map(Option::flatten) {
            // The new ACL version is part of the ctime, which must be final when the close returns.
            Ok(Some(stat)) => self.cache.lock().mark_stored(file.inode, acl, stat),
            Ok(None) => {}
            Err(error) => tracing::error!(
                path = %target.path, %error,
                "cannot restrict the ACL: this mount's identity keeps write permission; repeat the \
                 chmod"
            ),
        }
        result
    }

    /// Sets the data of a znode. After a concurrent change, a [`Commit::Modify`] is applied to the
    /// newer value, and a [`Commit::ReadModify`] fails with `ESTALE`.
    pub(crate) async fn send(
        &self,
        inode: InodeNo,
        target: &Target,
        commit: &Commit,
    ) -> Result<Content> {
        let path = &*target.path;
        let (changes, mut base) = match commit {
            Commit::Replace(data) => {
                self.check_not_replaced(inode, target)?;
                return self.tree.replace_data(target, Some(data.clone())).await;
            }
            Commit::Modify { changes, base } => (changes, base.clone()),
            Commit::ReadModify { changes, base } => (changes, Some(base.clone())),
        };

        loop {
            let base = match base.take() {
                Some(base) => base,
                None => Value::of(self.tree.content_of(target).await?),
            };
            if let Some(content) = self.apply(inode, target, changes, base).await? {
                return Ok(content);
            }
            self.check_not_replaced(inode, target)?;
            if let Commit::ReadModify { .. } = commit {
                let reason = "the value has changed since it was read";
                return Err(Failure::explained(Errno::ESTALE, path, reason));
            }
        }
    }

    /// Fails if the inode's file was removed or replaced. `mv new f` may keep the znode of `f` and
    /// only set its data, which no check of the czxid detects. But the watch events of that rename
    /// arrive before any reply with the new version, so the inode table knows.
    pub(super) fn check_not_replaced(&self, inode: InodeNo, target: &Target) -> Result<()> {
        let is_live = self.cache.inodes().get(inode).is_some_and(|inode| inode.is_live());
        if is_live { Ok(()) } else { Err(target.missing()) }
    }

    /// Sends `base` with the changes applied. Returns `None` if the znode no longer has the version
    /// of `base`.
    pub(super) async fn apply(
        &self,
        inode: InodeNo,
        target: &Target,
        changes: &Changes,
        base: Value,
    ) -> Result<Option<Content>> {
        self.check_not_replaced(inode, target)?;
        if changes.length(base.data.len()) > self.tree.value_length_max(&target.path) {
            return Err(self.too_large(&target.path));
        }

        let data = Some(Bytes::from(changes.apply(&base.data)));
        let appended_at = changes.is_append().then_some(base.data.len());
        if let Some(length) = appended_at {
            self.count_append(&target.path, length);
        }
        self.tree.update_data(target, data, base.version, appended_at).await
    }

    pub(crate) fn too_large(&self, path: &str) -> Failure {
        let reason = format!(
            "value too large: limit {} bytes (mount with -o jute_maxbuffer=BYTES if the servers' \
             jute.maxbuffer is higher)",
            self.tree.value_length_max(path)
        );
        Failure::explained(Errno::EFBIG, path, reason)
    }
}
