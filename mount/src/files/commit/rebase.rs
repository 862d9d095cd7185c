//! Adapts a commit to a file that has been renamed. A rename moves the value to another znode, so
//! the version that the handle has read no longer applies.

use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::{Commit, Value};
use znodefs_wire::ErrorCode::NoAuth;

use super::Committer;
use crate::failure::{Result, Unless};
use crate::tree::Target;

/// A version that no znode has, unlike -1, which matches all.
const NO_VERSION: i32 = -2;

impl Committer {
    /// Replaces the base version of a commit with that of the file's znode after a rename. A commit
    /// that depends on a read still conflicts if the data differs.
    pub(super) async fn rebase(&self, inode: &Inode, commit: &mut Commit) -> Result<()> {
        if !inode.was_renamed() {
            return Ok(());
        }

        let known = self.cache.known_value(inode);
        let found = match known {
            Some(known) => Some(known),
            None => self.tree.content_of(&Target::of(inode)).await.unless(NoAuth)?,
        };
        self.check_not_replaced(inode.number, &Target::of(inode))?;
        let found = found.map(Value::of);
        let last = commit.base().map(|base| &*base.data);
        let now = found.as_ref().map(|found| &*found.data);
        if !self.cache.lock().confirm_rename(inode.number, last, now) {
            return Err(Target::of(inode).missing());
        }

        match commit {
            Commit::Replace(_) => {}
            Commit::Modify { base, .. } => *base = found,
            Commit::ReadModify { base, .. } => {
                let same = found.filter(|found| found.data == base.data);
                base.version = same.map_or(NO_VERSION, |same| same.version);
            }
        }
        Ok(())
    }
}
