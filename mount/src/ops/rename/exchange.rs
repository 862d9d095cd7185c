//! `RENAME_EXCHANGE` of two files or two links.

use fuser::Errno;
use znodefs_mount_core::rename::{
    MovedZnode, NewStats, RenameOperation, exchange_files, move_subtree, new_acls,
};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::SessionId;

use super::commit::raise_barriers;
use super::name::Name;
use super::permissions::{differ, may_recreate, replacing_file, restrict_target};
use super::plan::{conditions_of, renamer};
use super::record::{move_files, store_moved};
use crate::failure::{Attempt, Result, require};
use crate::ops::Filesystem;
use crate::ops::access::privacy::adapt_to_rename;
use crate::tree::Target;

/// Exchanges the data of two files.
pub(super) async fn try_exchange(fs: &Filesystem, from: &Name, to: &Name) -> Result<Attempt> {
    let mut sources = Vec::new();
    let mut shapes = Vec::new();
    let mut znodes = Vec::new();
    for place in [from, to] {
        let (znode, shape) = place.fetch(fs).await?.ok_or(Errno::ENOENT)?;
        znodes.push(znode);
        shapes.push(shape);
        if let Attempt::Done(file) = place.read(fs, Shape::File).await? {
            sources.extend(file);
        }
    }

    require(shapes[0].is_leaf() && shapes[0] == shapes[1], Errno::EINVAL)?;
    for (place, source) in [to, from].into_iter().zip(sources.chunks_mut(1)) {
        adapt_to_rename(fs, place.directory_acls.as_ref(), source);
    }
    let [first, second] = sources.as_slice() else { return Ok(Attempt::Retry) };
    require(first.stat.ephemeral_owner == second.stat.ephemeral_owner, Errno::EINVAL)?;

    let operations = exchange_files(first, second).map_err(|_| Errno::EINVAL)?;
    // Each name, with the file that it gets.
    let arrivals = [(from, second), (to, first)];
    let recreation =
        if shapes[0] == Shape::File { recreation(fs, arrivals, &znodes) } else { None };
    let keeps_znodes = recreation.is_none();
    let operations = recreation.unwrap_or(operations);

    for ((place, moved), target) in arrivals.into_iter().zip(&mut znodes) {
        let is_due = keeps_znodes && shapes[0] == Shape::File;
        if is_due && restrict_target(fs, &place.path, target, moved).await? == Attempt::Retry {
            return Ok(Attempt::Retry);
        }
    }

    let mut conditions = conditions_of([from, to], &[], None);
    let places = [from, to].into_iter().zip(&znodes);
    conditions.extend(places.map(|(place, znode)| Target::with_acl(&place.path, &znode.stat)));

    let pending = (fs.committer.begin_rename().await, raise_barriers(fs, &sources, to));
    let Attempt::Done(stats) = fs.tree.rename(&operations, &conditions, None).await? else {
        return Ok(Attempt::Retry);
    };

    record_exchange(fs, arrivals, &operations, &mut znodes, &stats);
    drop(pending);

    if keeps_znodes {
        for ((place, moved), znode) in arrivals.into_iter().zip(&znodes) {
            store_moved(fs, place, &znode.stat, moved).await;
        }
    }
    Ok(Attempt::Done(()))
}

/// Makes the inode table and the open files show the exchange. `znodes` are those that the names
/// had before it.
fn record_exchange(
    fs: &Filesystem,
    arrivals: [(&Name, &MovedZnode); 2],
    operations: &[RenameOperation],
    znodes: &mut [Znode],
    stats: &NewStats,
) {
    let [(from, second), (to, first)] = arrivals;
    fs.cache.lock().drop_outdated_source(from.dentry(), to.dentry(), first);
    fs.cache.lock().drop_outdated_source(to.dentry(), from.dentry(), second);
    for ((path, acl), znode) in new_acls(operations).zip(&mut *znodes) {
        znode.acl = acl.into();
        if let Some(stat) = stats.get(path) {
            fs.cache.lock().record(Outcome::Recreated(path, *stat));
        }
    }
    let names = [(from, &znodes[0]), (to, &znodes[1])];
    let names = names.map(|(name, znode)| (name.dentry(), &*name.path, &znode.acl));
    fs.cache.lock().exchanged(names, stats);
    for ((place, moved), znode) in arrivals.into_iter().zip(&*znodes) {
        fs.cache.lock().record(Outcome::AclReplaced(&place.path, &znode.acl));
        move_files(fs, &place.path, moved, stats);
    }
}

/// Returns the operations that delete and create both files, if their permissions require that.
fn recreation(
    fs: &Filesystem,
    arrivals: [(&Name, &MovedZnode); 2],
    targets: &[Znode],
) -> Option<Vec<RenameOperation>> {
    let mut operations = Vec::new();
    let mut is_needed = false;
    for ((place, moved), target) in arrivals.into_iter().zip(targets) {
        if target.stat.ephemeral_owner != SessionId(0) || !may_recreate(fs, place, target) {
            return None;
        }
        let replacing_file = replacing_file(fs, moved, target);
        is_needed |= differ(fs, &replacing_file, target);
        operations.extend(move_subtree(&[replacing_file], &place.path, None, renamer(fs)).ok()?);
    }
    // Both deletions must precede both creations.
    operations.sort_by_key(|operation| matches!(operation, RenameOperation::Create { .. }));
    is_needed.then_some(operations)
}
