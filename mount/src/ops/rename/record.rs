//! The last phase of a rename: moves inodes and open files to the new znodes, and stores the
//! metadata that the multi could not set. The rename has already succeeded, so errors here do not
//! fail it.

use znodefs_mount_core::cache::Moment;
use znodefs_mount_core::metadata::{nanoseconds, natural_time};
use znodefs_mount_core::rename::{MovedZnode, NewStats, new_acls};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::{Content, Znode};
use znodefs_wire::Stat;

use super::commit::inodes_at;
use super::name::Name;
use super::plan::RenamePlan;
use super::{numbers, permissions};
use crate::caller::Caller;
use crate::locks::Lifetime;
use crate::ops::attributes::store;
use crate::ops::{Filesystem, area};
use crate::tree::Target;

/// Makes the inode table and the open files show the rename.
pub(super) async fn move_cached_state(fs: &Filesystem, plan: &RenamePlan<'_>, stats: &NewStats) {
    let RenamePlan { from, to, .. } = plan;
    let inode_stats = with_kept_target(fs, stats, &to.path, plan.kept_target()).await;

    // Outdated inodes go first, so that they do not become those of the new znodes.
    fs.cache.lock().drop_outdated_source(from.dentry(), to.dentry(), plan.source());
    fs.cache.lock().drop_outdated_target(to.dentry(), plan.target().map(|target| target.stat));
    move_inodes(fs, plan, &inode_stats);

    for moved in &plan.sources {
        let new_path = format!("{}{}", to.path, &moved.path[from.path.len()..]);
        move_files(fs, &new_path, moved, stats);
    }
}

/// Gives a kept target the source's mode and times, and a lock the PID that the source contained.
pub(super) async fn finish(
    fs: &Filesystem,
    caller: Caller,
    plan: &RenamePlan<'_>,
    sent_at: Moment,
    stats: &NewStats,
) {
    if matches!(plan.lifetime, Lifetime::Inherited) {
        fs.cache.lock().expiring().written_plainly(&plan.to.path);
    }
    if let Some(target) = plan.kept_target() {
        cache_new_value(fs, plan, sent_at, stats);
        store_moved(fs, plan.to, &target.stat, plan.source()).await;
    }
    area::note_renamed(fs, caller.thread, plan.to.dentry(), plan.source()).await;
}

/// Gives the inodes their new znodes. Open files of the replaced inode go on in memory.
fn move_inodes(fs: &Filesystem, plan: &RenamePlan<'_>, stats: &NewStats) {
    let mut view = fs.cache.lock();
    let acl = plan.kept_target().map(|target| target.acl.clone());
    let replaced = view.renamed(plan.from.dentry(), plan.to.dentry(), &plan.to.path, stats, acl);
    for (path, acl) in new_acls(&plan.operations) {
        view.record(Outcome::AclReplaced(path, &acl.into()));
    }
    drop(view);
    fs.committer.detach(replaced);
}

/// Caches the value that a rename has given its target. The next rename over that file needs the
/// value for open handles.
fn cache_new_value(fs: &Filesystem, plan: &RenamePlan<'_>, sent_at: Moment, stats: &NewStats) {
    let Some(&stat) = stats.get(&plan.to.path) else { return };
    if let Some(inode) = fs.cache.find(plan.to.parent, &plan.to.shown) {
        let value = Content { data: plan.source().data.clone(), stat };
        fs.cache.lock().record(Outcome::Committed(sent_at, &inode, value));
    }
}

/// Adds the stat of a target whose data was set, if the reply was lost. Without that stat, the
/// source's open files could not move with the rename.
async fn with_kept_target(
    fs: &Filesystem,
    stats: &NewStats,
    path: &str,
    kept: Option<&Znode>,
) -> NewStats {
    let mut all = stats.clone();
    if let Some(kept) = kept
        && !stats.contains_key(path)
        && let Ok(Some(found)) = fs.tree.probe(path).await
        && found.czxid == kept.stat.czxid
    {
        all.insert(path.into(), found);
    }
    all
}

/// Updates the version in the open files that have moved to a path, so that they can commit. An
/// incomplete file remains so.
pub(super) fn move_files(fs: &Filesystem, path: &str, moved: &MovedZnode, stats: &NewStats) {
    let zxid = stats.get(path).map_or(fs.tree.service().last_zxid(), |stat| stat.mzxid);
    fs.committer.incomplete.lock().moved(&moved.path, &moved.stat, path, zxid);
    let Some(stat) = stats.get(path) else { return };
    for file in inodes_at(fs, path).into_iter().flat_map(|inode| fs.files.of(inode)) {
        file.state().moved(moved.stat.version, stat.version);
        file.state().note_own_write(&moved.stat, stat);
    }
}

/// Stores the source's metadata with the znode `kept`, whose data was replaced.
pub(super) async fn store_moved(fs: &Filesystem, to: &Name, kept: &Stat, source: &MovedZnode) {
    let change = |znode: &Znode| {
        let is_directory = false;
        let now = nanoseconds(natural_time(&znode.stat, is_directory));
        let acl = permissions::entries(fs, source, &znode.acl);
        let moved = source.metadata(znode.stat.version, znode.stat.cversion, now);
        numbers::for_kept_target(moved, &znode.acl).stored_in(acl)
    };
    let stored = async {
        if let Some(inode) = fs.cache.find(to.parent, &to.shown) {
            return store(fs, &inode, change).await;
        }
        // After a lost reply, the name has no inode.
        let target = Target::new(&*to.path, kept);
        let found = fs.tree.fetch(&to.path, None).await?;
        let found = found.filter(|znode| target.is(&znode.stat) && !znode.acl.is_empty());
        let found = found.ok_or_else(|| target.missing())?;
        let acl = fs.access.storable(change(&found), &found.acl);
        fs.tree.update_acl(&target, &acl, Some(found.stat.aversion)).await.map(drop)
    };
    if let Err(error) = stored.await {
        // The rename has succeeded and cannot be rolled back.
        tracing::info!(path = %source.path, %error, "renamed without mode and times");
    }
}
