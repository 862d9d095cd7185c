//! Lets a program write a file that it has created without write permission, as `cp` does for
//! read-only files, tar and git. Since servers check the ACL at the commit, the mount temporarily
//! grants itself access.

use znodefs::client::{Error, Operations};
use znodefs::{Acl, ErrorCode, Permissions};

use super::Filesystem;
use crate::open_file::Commit;
use crate::open_file::commit::{CommitError, CommittedValue, commit};
use crate::open_file::handle_table::FileHandle;
use crate::view::inode_table::Inode;

impl Filesystem {
    /// Sets the data of a file. If the ACL denies that to an open file that overrides the mode,
    /// the ACL is changed meanwhile.
    pub(super) async fn commit_as_creator(
        &self,
        handle: &FileHandle,
        inode: &Inode,
        pending: &Commit,
    ) -> Result<CommittedValue, CommitError> {
        let committing = || commit(&self.znodes, &inode.path, pending, self.limit_of(inode));
        let result = committing().await;
        let may_open = handle.file.lock().overrides_mode() && !self.settings.identities.is_empty();
        let is_refused = matches!(
            &result,
            Err(CommitError::Service(error)) if error.code() == Some(ErrorCode::NoAuth)
        );
        if !is_refused || !may_open {
            return result;
        }
        let (acl, stat) = self.znodes.get_acl(&inode.path).await?;
        let Some(wider) = self.settings.identities.with_own(&acl, Permissions::WRITE) else {
            return result;
        };
        let Some(aversion) = self.open_acl(&inode.path, &wider, stat.aversion).await? else {
            return result;
        };
        let result = committing().await;
        self.close_acl(&inode.path, acl, aversion).await;
        result
    }

    /// Extends the ACL of a znode. Returns its version, or `None` after a concurrent change.
    async fn open_acl(
        &self,
        path: &str,
        wider: &[Acl],
        aversion: i32,
    ) -> Result<Option<i32>, Error> {
        let mut maybe_done = false;
        loop {
            match self.znodes.set_acl(path, wider.to_vec(), Some(aversion)).await {
                Ok(stat) => return Ok(Some(stat.aversion)),
                Err(Error::ConnectionLoss { .. }) => maybe_done = true,
                Err(Error::Service { code: ErrorCode::BadVersion, .. }) if maybe_done => {
                    let (acl, stat) = self.znodes.get_acl(path).await?;
                    return Ok((acl == wider).then_some(stat.aversion));
                }
                Err(Error::Service { code: ErrorCode::BadVersion, .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Restores the ACL of a znode, unless another client has changed it.
    async fn close_acl(&self, path: &str, acl: Vec<Acl>, aversion: i32) {
        loop {
            match self.znodes.set_acl(path, acl.clone(), Some(aversion)).await {
                Ok(_)
                | Err(Error::Service { code: ErrorCode::BadVersion | ErrorCode::NoNode, .. }) => {
                    return;
                }
                Err(Error::ConnectionLoss { .. }) => {}
                Err(error) => {
                    tracing::error!(
                        %path, %error,
                        "cannot restrict the ACL: this mount's identity keeps write permission; \
                         repeat the chmod"
                    );
                    return;
                }
            }
        }
    }
}
