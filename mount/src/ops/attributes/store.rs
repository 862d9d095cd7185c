//! Changes the metadata in a znode's ACL, conditional on the ACL version that the mount has read.

use fuser::Errno;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::metadata::{Metadata, staying_closed};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::Acl;

use crate::failure::{Result, require};
use crate::ops::Filesystem;
use crate::ops::lookup::refresh::{in_place, refresh};
use crate::tree::Target;

/// Where the state comes from that a change is based on.
#[derive(Clone, Copy)]
enum Source {
    Cache,
    /// A request since the call began.
    Server,
}

/// Changes the metadata in the ACL of an inode's znode. Removed files store nothing.
pub(in crate::ops) async fn store(
    fs: &Filesystem,
    resolved: &Inode,
    change: impl Fn(&Znode) -> Vec<Acl>,
) -> Result<()> {
    let inode = in_place(fs, resolved)?;
    let reported = fs.cache.reported_state(&inode.path);
    let mut known =
        reported.filter(|znode| znode.stat.czxid == inode.czxid()).unwrap_or(inode.znode.clone());
    if !inode.is_live() {
        return Ok(());
    }

    let mut source = Source::Cache;
    loop {
        // An empty ACL stands for one that the mount may not read.
        require(!known.acl.is_empty(), Errno::EACCES)?;
        known = match (changed_acl(fs, inode.shape, &known, &change), source) {
            (None, Source::Server) => return Ok(()),
            // No conditional request would reveal that the cached ACL is outdated. Catch up with the
            // leader and compare again.
            (None, Source::Cache) => refresh(fs, &inode).await?.znode,
            (Some(acl), _) => match try_to_store(fs, &inode, &known, acl).await? {
                Some(newer) => newer,
                None => return Ok(()),
            },
        };
        source = Source::Server;
    }
}

/// Returns the ACL after a change, unless it stays the same.
fn changed_acl(
    fs: &Filesystem,
    shape: Shape,
    known: &Znode,
    change: impl Fn(&Znode) -> Vec<Acl>,
) -> Option<Vec<Acl>> {
    // Drop times that a tool has copied along with another znode's ACL. They are ignored so far, but
    // would count as this znode's own after any `setACL`.
    let mut own = known.clone();
    let metadata = Metadata::of(&known.acl);
    if metadata.times.is_some_and(|times| times.are_copied(&known.stat)) {
        own.acl = Metadata { times: None, ..metadata }.stored_in(&known.acl).into();
    }

    let acl = staying_closed(change(&own), &known.acl, shape == Shape::File);
    let acl = fs.access.storable(acl, &known.acl);
    (without_spent_mark(&acl, known) != without_spent_mark(&own.acl, known)).then_some(acl)
}

/// Sets the ACL. After a concurrent change, returns the znode's state to try again with.
async fn try_to_store(
    fs: &Filesystem,
    inode: &Inode,
    known: &Znode,
    acl: Vec<Acl>,
) -> Result<Option<Znode>> {
    let was_set = set_acl(fs, inode, acl, Some(known.stat.aversion)).await?;
    let now = fs.cache.inode(inode.number)?.znode.stat;
    // Stored times are valid for one version of the data, so store them again after a concurrent
    // write.
    if was_set && (now.version, now.cversion) == (known.stat.version, known.stat.cversion) {
        return Ok(None);
    }

    let target = Target::of(inode);
    match fs.tree.fetch(&inode.path, None).await?.filter(|found| target.is(&found.stat)) {
        None if !was_set => Err(target.missing()),
        found => Ok(found),
    }
}

/// Returns an ACL without the mark "new file" if the znode's data was set, which makes the mark
/// meaningless.
fn without_spent_mark(acl: &[Acl], znode: &Znode) -> Vec<Acl> {
    match Metadata::of(acl) {
        spent if spent.created.is_some() && znode.stat.version != 0 => {
            Metadata { created: None, ..spent }.stored_in(acl)
        }
        _ => acl.to_vec(),
    }
}

/// Sets an ACL, on condition of its version if one is given. Returns false after a concurrent
/// change.
pub(in crate::ops) async fn set_acl(
    fs: &Filesystem,
    inode: &Inode,
    acl: Vec<Acl>,
    aversion: Option<i32>,
) -> Result<bool> {
    let acl = without_spent_mark(&acl, &inode.znode);
    let asked = fs.cache.moment();
    let Some(stat) = fs.tree.update_acl(&Target::of(inode), &acl, aversion).await? else {
        return Ok(false);
    };
    fs.cache.lock().acl_set(asked, inode, acl, stat);
    Ok(true)
}
