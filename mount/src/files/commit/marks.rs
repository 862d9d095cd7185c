//! Removes the marks "new file" and "interim value" from a file's ACL once the file is complete. A
//! leftover mark is harmless. So if "new file" is the only mark, the request is sent only by mounts
//! with credentials, whose users audit ACLs.

use znodefs_mount_core::files::open_file::Commit;
use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::znode::{Content, Znode};
use znodefs_wire::Permissions;

use super::{CommitKind, Committer};
use crate::failure::Result;
use crate::files::FileHandle;
use crate::tree::Target;

impl Committer {
    /// Returns whether a commit sends no `setACL` of its own, so that another `setACL` may be
    /// pipelined with it.
    pub(super) fn leaves_acl_alone(&self, znode: &Znode, stage: CommitKind) -> bool {
        stage == CommitKind::Complete
            && self.identities.rights(&znode.acl).owner.intersects(Permissions::WRITE)
    }

    /// Sends a commit. A mount with credentials removes the mark "new file" from the ACL in the
    /// same round trip.
    pub(super) async fn send_and_unmark(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
        stage: CommitKind,
    ) -> Result<Content> {
        let send = self.send_or_widen_acl(file, target, commit, stage);
        if self.identities.is_empty() {
            return send.await;
        }
        let znode = self.cache.inode(file.inode)?.znode;
        if !znode.is_unfinished() || !self.leaves_acl_alone(&znode, stage) {
            return send.await;
        }

        let acl = Metadata { created: None, ..Metadata::of(&znode.acl) }.stored_in(&znode.acl);
        // The `setACL` is not retried after a lost reply, since it could overtake the retried
        // commit.
        let unmark = || target.send_acl(&self.tree, &acl, Some(znode.stat.aversion));
        let (sent, unmarked) = self.tree.send_before(Box::pin(send), unmark).await;

        if let Some(Ok(stat)) = unmarked {
            self.cache.lock().mark_stored(file.inode, acl, stat);
            if sent.is_err() {
                // The file is still unfinished, so put the mark back.
                let marked = target.send_acl(&self.tree, &znode.acl, Some(stat.aversion)).await;
                if let Ok(stat) = marked {
                    self.cache.lock().mark_stored(file.inode, znode.acl.to_vec(), stat);
                }
            }
        }
        sent
    }

    /// Removes the marks "new file" and "interim value" from the ACL after a file's final commit.
    pub(super) async fn remove_marks(&self, file: &FileHandle) {
        let was_interim = file.state().completed();
        if !was_interim && self.identities.is_empty() {
            return;
        }

        let Ok(inode) = self.cache.live_inode(file.inode) else { return };
        let target = Target::of(&inode);
        let znode = inode.znode;
        let mut metadata = Metadata::of(&znode.acl);
        let spent = metadata.interim.take_if(|mark| was_interim && mark.is_spent(&znode.stat));
        if metadata.created.take().is_none() && spent.is_none() {
            return;
        }

        let acl = metadata.stored_in(&znode.acl);
        let removed =
            Box::pin(self.tree.update_acl(&target, &acl, Some(znode.stat.aversion))).await;
        if let Ok(Some(stat)) = removed {
            self.cache.lock().mark_stored(file.inode, acl, stat);
        }
    }
}
