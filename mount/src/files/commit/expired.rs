//! Stores the output of `job > cache@ttl=2s` even if the job runs for longer than the TTL, so that
//! the empty znode has expired before the commit. The commit creates a new znode, and the open file
//! continues to count as removed.

use std::sync::Arc;
use std::time::Duration;

use znodefs_client::Operations;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::Commit;
use znodefs_mount_core::files::open_file::usage::Usage;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::locks::registry::Fence;
use znodefs_mount_core::metadata::permission::is_masked;
use znodefs_mount_core::metadata::{Created, Metadata};
use znodefs_mount_core::znode::Znode;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, CreateMode};

use super::{Committer, gone};
use crate::failure::Result;
use crate::files::FileHandle;
use crate::tree::Target;

impl Committer {
    /// Returns whether a handle may go on writing its new value after the znode is gone.
    pub(crate) fn outlives_ttl(&self, file: &FileHandle, inode: &Inode) -> bool {
        let begins_value = file.state().begins_value();
        begins_value && self.ttl_of_expired(inode).is_some()
    }

    /// Returns whether a close must leave the value of an expired file in its buffer. A shell closes a
    /// descriptor after each command of `exec 3> f; a >&3; b >&3`, and only one commit can be stored.
    pub(super) fn awaits_last_close(&self, file: &FileHandle, trigger: Trigger) -> bool {
        matches!(trigger, Trigger::Close { is_last: false } | Trigger::CloseOfDuplicate)
            && file.state().usage() != Usage::Direct
            && self.cache.inode(file.inode).is_ok_and(|inode| self.outlives_ttl(file, &inode))
    }

    /// Records that a handle has committed a file, which renews its TTL if it has one.
    pub(super) fn note_renewal(&self, file: &FileHandle, inode: &Inode) {
        // `job > f@ttl=…` opens the file again, without any name, if it writes to /dev/stdout.
        let others = self.files.of(inode.number);
        if !others.iter().map(|it| &**it).chain([file]).any(FileHandle::was_opened_under_other_name)
        {
            self.cache.lock().expiring().written_plainly(&inode.path);
        }
    }

    fn ttl_of_expired(&self, inode: &Inode) -> Option<Duration> {
        self.cache.lock().expiring().expired(&inode.path, inode.czxid())
    }

    /// Commits a file whose znode is gone. Fails unless it has expired, its name is still free, and the
    /// commit is a whole value with data.
    pub(super) async fn commit_expired(
        &self,
        file: &FileHandle,
        inode: &Inode,
        fences: &[Arc<Fence>],
        commit: &Commit,
    ) -> Result<()> {
        let session = self.tree.session_id();
        file.check_session(session)?;
        let creation =
            self.locks.guard_commit(fences, &inode.path, self.create_again(inode, commit));
        self.tree.bound_to(file.needs_session().then_some(session), creation).await?;
        self.note_renewal(file, inode);
        self.commit_removed(file, inode, commit.clone());
        Ok(())
    }

    async fn create_again(&self, inode: &Inode, commit: &Commit) -> Result<()> {
        let (Commit::Replace(data), Some(time_to_live)) = (commit, self.ttl_of_expired(inode))
        else {
            return Err(gone(inode));
        };
        let directory = self.cache.live_inode(inode.parent).map_err(|_| gone(inode))?;
        let (directory_acl, stat) = self.tree.get_acl(&directory.path).await?;
        let acl = &inode.znode.acl;
        if data.is_empty() || !directory.is(&stat) || !self.may_reuse(acl, &directory_acl) {
            return Err(gone(inode));
        }

        let created = Some(Created::Whole);
        let metadata =
            Metadata { created, interim: None, inode: None, times: None, ..Metadata::of(acl) };
        // With absolute paths, the mount takes the creation for a remote one, and tells local watchers.
        let path = self.tree.absolute(&inode.path);
        let parent = Target::with_acl(&directory.path, &stat).absolute(&self.tree);
        let (mode, ttl_ms) = (CreateMode::PersistentWithTtl, time_to_live.as_millis() as i64);
        let new =
            CreateRequest::new(&path, Some(data.clone()), metadata.stored_in(acl), mode, ttl_ms);

        let (sent, exclusive) = (self.tree.now(), false);
        let created = self.tree.at_real_root().create_new(&parent, &new, exclusive).await?;
        let (_, stat) = created.ok_or_else(|| gone(inode))?;
        let znode = Znode { stat, ..inode.znode.clone() };
        self.cache.lock().expiring().learn(&inode.path, &znode, sent, Duration::ZERO);
        self.incomplete.lock().kept(&inode.path, &inode.znode.stat, stat.mzxid);
        Ok(())
    }

    /// Returns whether the ACL of an expired file is right for a new one. Its directory may have become
    /// private since.
    fn may_reuse(&self, acl: &[Acl], directory: &[Acl]) -> bool {
        let is_too_open = self.identities.is_private(directory) && !self.identities.is_private(acl)
            || self.identities.moved_into(&Metadata::without(directory), acl).is_some();
        !acl.iter().any(is_masked) && (rule::is_ruled(directory) || !is_too_open)
    }
}
