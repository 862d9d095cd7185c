//! Keeps a commit with its file when other clients rename or replace znodes. Servers check only the
//! version, which starts at 0 again in each znode.

use znodefs::ErrorCode::{NoAuth, NoNode};
use znodefs::client::{Error, Operations};
use znodefs::wire::OpCode;

use super::Committer;
use crate::cache::Inode;
use crate::failure::{Result, Unless};
use crate::files::open_file::{Commit, Value};
use crate::tree::{Condition, Content};

/// A version that no znode has, unlike -1, which matches all.
const NO_VERSION: i32 = -2;

fn require_znode(is_there: bool, inode: &Inode) -> Result<()> {
    let missing = || {
        Error::Service { code: NoNode, operation: OpCode::SetData, path: inode.path.to_string() }
            .into()
    };
    if is_there { Ok(()) } else { Err(missing()) }
}

impl Committer {
    /// Returns a condition that fails with `NoNode` once the path of an inode leads to another
    /// znode, or to none. It asks the servers only if events leave a doubt.
    pub(super) fn stays_in_place(&self, inode: &Inode) -> Condition {
        let shared = std::sync::Arc::new((self.tree.clone(), self.cache.clone(), inode.clone()));
        Condition::new(move || {
            let shared = shared.clone();
            async move {
                let (tree, cache, inode) = &*shared;
                if cache.lock().is_in_place(inode) {
                    return Ok(());
                }
                let found = tree.stat(&inode.path, false).await.unless(NoAuth)?;
                require_znode(found.is_none_or(|found| inode.is(&found)), inode)
            }
        })
    }

    /// Bases a commit on the present znode of a renamed file.
    pub(super) async fn rebase(&self, inode: &Inode, commit: &mut Commit) -> Result<()> {
        if !inode.was_renamed() {
            return Ok(());
        }
        let known = self.cache.known_value(inode, false);
        let found = match known {
            Some(known) => Some(known),
            None => self.tree.get_data(&inode.path, false).await.unless(NoAuth)?.map(Content::from),
        };
        if let Some(found) = &found {
            let is_other = self.cache.lock().transit().is_no_copy(inode.number, found);
            require_znode(inode.is(&found.stat) && !is_other, inode)?;
        }
        let found = found.map(Value::of);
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
