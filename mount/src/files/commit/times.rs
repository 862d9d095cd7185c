//! Defers the times that a program sets on a file while it is still writing it. `cp -p` and tar
//! change the owner and mode afterwards, so setting the times must not commit the value yet.
//! Otherwise watchers on other mounts would find a file that they may not read, and would get no
//! further event.

use fuser::Errno;
use futures_util::future::join;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::Commit;
use znodefs_mount_core::kernel::{Forget, InodeNo};
use znodefs_mount_core::metadata::{Metadata, Times, staying_closed};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::{Content, Shape, Znode};
use znodefs_wire::Stat;

use super::{CommitKind, Committer};
use crate::failure::Result;
use crate::files::FileHandle;
use crate::tree::{Target, next_version};

impl Committer {
    /// Hides from a file's times a `setData` that only signals the close, and the `setACL` that
    /// removes the marks. `before` is the inode before these requests, and `set` is the result of
    /// the `setData`.
    pub(crate) fn hide_completion(&self, before: &Inode, set: Stat) {
        if set.version != next_version(before.znode.stat.version) {
            return;
        }
        let now = self.cache.inodes().get(before.number).map(|inode| inode.znode.stat);
        let now = now.filter(|now| now.mzxid == set.mzxid).unwrap_or(set);
        self.cache.file_times.lock().hide(&before.znode.stat, &now);
        self.cache.forget(Forget::Attributes(before.number));
    }

    /// Sends a commit. Times that the writer has set are stored first, so that other mounts find
    /// them when the watch event for the data arrives.
    pub(super) async fn send_with_times(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
        stage: CommitKind,
    ) -> Result<Content> {
        let Some(times) = file.times() else {
            return self.send_and_unmark(file, target, commit, stage).await;
        };

        let znode = self.cache.inode(file.inode)?.znode;
        let expected = next_version(znode.stat.version);
        let before = Metadata::of(&znode.acl).times;
        let wanted = Some(times.of_version(expected));

        let storing = Box::pin(self.store_times(file.inode, wanted));
        let sending = Box::pin(self.send_or_widen_acl(file, target, commit, stage));
        let sent = if before == wanted {
            Box::pin(self.send_and_unmark(file, target, commit, stage)).await
        } else if self.leaves_acl_alone(&znode, stage) {
            // Pipeline only the times and the data. The mark "new file" is removed after their
            // replies, since a predicted ACL version could match another client's ACL.
            let (_, sent) = join(storing, sending).await;
            sent
        } else {
            storing.await;
            sending.await
        };

        // Stored times apply to one version of the data. Correct them if the commit has not
        // produced the expected version.
        match &sent {
            Ok(content) if content.stat.version == expected => {}
            Ok(content) => {
                let corrected = Some(times.of_version(content.stat.version));
                Box::pin(self.store_times(file.inode, corrected)).await;
            }
            Err(failure) if failure.errno() == Errno::ETIMEDOUT => {}
            // The commit has failed, so its times must not apply to the next value that is written.
            Err(_) => {
                let restored = before.filter(|times| times.version != expected);
                Box::pin(self.store_times(file.inode, restored)).await;
            }
        }
        if sent.is_ok() {
            file.set_times(None);
        }
        sent
    }

    /// Stores mtime and atime in the znode's ACL. Times that cannot be stored are dropped without
    /// an error.
    async fn store_times(&self, number: InodeNo, times: Option<Times>) -> Option<()> {
        let inode = self.cache.live_inode(number).ok()?;
        let target = Target::of(&inode);
        let mut known = inode.znode.clone();
        // An empty ACL stands for one that the mount may not read.
        while known.stat.czxid == inode.czxid() && !known.acl.is_empty() {
            let acl = Metadata { times, ..Metadata::of(&known.acl) }.stored_in(&known.acl);
            let acl = staying_closed(acl, &known.acl, inode.shape == Shape::File);
            let stored = self.tree.update_acl(&target, &acl, Some(known.stat.aversion));
            if let Some(stat) = stored.await.ok()? {
                let null_data = if stat.mzxid == known.stat.mzxid { known.null_data } else { None };
                let znode = Znode { stat, acl: acl.into(), null_data };
                self.cache.lock().record(Outcome::Found(number, Some(znode)));
                return Some(());
            }
            known = self.tree.fetch(&inode.path, None).await.ok()??;
        }
        None
    }
}
