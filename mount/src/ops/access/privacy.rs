//! Adapts the ACLs below a directory that becomes private to the host, or shared again. Servers
//! check only the ACL of a znode itself, and `cp -a` and tar fill a directory while it is private.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::join_all;
use znodefs_file_view::metadata::is_closed_by_default;
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::metadata::{CLOSED_MODE, Metadata};
use znodefs_mount_core::rename::MovedZnode;
use znodefs_wire::ErrorCode::{NoAuth, NoNode};
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, path};

use crate::failure::{Result, Unless};
use crate::ops::Filesystem;
use crate::tree::Target;

/// The number of znodes with requests in flight.
const WINDOW: Limit = Limit::new(256, 1);

/// The ACL of a directory before and after a change.
pub(in crate::ops) type AclChange = [Arc<[Acl]>; 2];

/// Adapts the ACLs of a subtree, parents first, that is renamed. `directories` is `None` if it stays
/// in its directory.
pub(in crate::ops) fn adapt_to_rename(
    fs: &Filesystem,
    directories: Option<&AclChange>,
    sources: &mut [MovedZnode],
) {
    for source in sources.iter_mut().filter(|source| !source.is_directory()) {
        // A rename adds metadata, which must not open the file.
        if fs.access.stores_metadata() && is_closed_by_default(&source.acl) {
            let metadata = Metadata { mode: Some(CLOSED_MODE), ..Metadata::default() };
            source.acl = metadata.stored_in(&source.acl);
        }
    }
    let Some(directories) = directories else { return };
    let is_opened = fs.access.is_private(&directories[0]) || rule::is_ruled(&directories[0]);
    let mut parents: HashMap<String, AclChange> = HashMap::new();
    for source in sources {
        let parent = path::parent(&source.path).and_then(|parent| parents.get(parent));
        let [before, after] = parent.unwrap_or(directories);
        let new = fs.access.acl_for_new_parent([before, after], &source.acl, source.is_directory());
        let old = source.acl.as_slice().into();
        source.acl = new.unwrap_or(std::mem::take(&mut source.acl));
        // A subdirectory that stays private keeps its contents private.
        if is_opened {
            parents.insert(source.path.clone(), [old, source.acl.as_slice().into()]);
        }
    }
}

/// Adapts the ACLs below a directory whose own ACL changes. Skips the znodes of other hosts.
pub(in crate::ops) async fn adapt_to_chmod(
    fs: &Filesystem,
    top: &str,
    change: AclChange,
) -> Result<()> {
    let mut pending = entries(fs, top, change).await?;
    while !pending.is_empty() {
        let batch = pending.split_off(pending.len().saturating_sub(WINDOW.get()));
        for below in join_all(batch.iter().map(|(path, change)| adapt(fs, path, change))).await {
            pending.extend(below.unless(NoAuth).unless(NoNode)?.flatten().unwrap_or_default());
        }
    }
    Ok(())
}

/// Adapts one znode's ACL to that of its directory, and returns the children to adapt next.
async fn adapt(
    fs: &Filesystem,
    path: &str,
    [before, after]: &AclChange,
) -> Result<Vec<(String, AclChange)>> {
    while let Some(znode) = fs.reader.fetch_exactly(path, None).await? {
        let is_directory = znode.shape(None).is_directory();
        let mut acl = znode.acl.clone();
        if let Some(new) = fs.access.acl_for_new_parent([before, after], &acl, is_directory) {
            // Drop times that a tool has copied along with another znode's ACL. They are ignored so
            // far, but would count as this znode's own after any `setACL`.
            let mut metadata = Metadata::of(&new);
            metadata.times.take_if(|times| times.are_copied(&znode.stat));
            acl = metadata.stored_in(&new).into();
            let target = Target::new(path, &znode.stat);
            if fs.tree.update_acl(&target, &acl, Some(znode.stat.aversion)).await?.is_none() {
                continue;
            }
            fs.cache.lock().acl_inherited(path, &acl);
        }
        if !is_directory || rule::is_ruled(&acl) {
            break;
        }
        // An interrupted chmod may have adapted this directory, but not its entries.
        return entries(fs, path, [before.clone(), acl]).await;
    }
    Ok(Vec::new())
}

async fn entries(
    fs: &Filesystem,
    path: &str,
    change: AclChange,
) -> Result<Vec<(String, AclChange)>> {
    let listed = fs.reader.names_exactly(path).await.unless(NoAuth)?;
    let paths = listed.into_iter().flat_map(|(names, _)| names).map(|name| path::join(path, &name));
    Ok(paths.map(|path| (path, change.clone())).collect())
}
