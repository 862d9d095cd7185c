//! Changing attributes: `SETATTR` for truncate, touch, chmod and chown.

mod store;

use std::sync::Arc;

use fuser::{Errno, FileAttr, FileType, TimeOrNow};
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::changes::Changes;
use znodefs_mount_core::files::open_file::Commit;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::metadata::{Metadata, Times, nanoseconds};
use znodefs_mount_core::view::aliases::Relayed;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::{Content, Shape, Znode};
use znodefs_wire::{Acl, Permissions};

use super::access::{privacy, want};
use super::create::current_acl;
use super::estale::is_by_path;
use super::files::{self, commit};
use super::lifetimes::is_of_other_holder;
use super::lookup::refresh::{in_place, refresh};
use super::names::ttl;
use super::{Filesystem, area, lookup};
use crate::caller::Caller;
use crate::failure::{Result, require};
use crate::files::{FileHandle, PendingTimes};
use crate::kernel::{AttributeChange, file_type};
use crate::tree::Target;
pub(super) use store::{set_acl, store};

/// A version that an ACL has only after four billion changes.
const UNUSED_VERSION: i32 = -2;

/// `SETATTR`. `handle` is the file handle of an ftruncate(2).
pub(crate) async fn setattr(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    handle: Option<HandleNo>,
    change: AttributeChange,
) -> Result<FileAttr> {
    fs.access.check_writable()?;
    prove_rename_before_change(fs, number, handle).await?;
    let resolved = &fs.cache.inode(number)?;
    // touch(1) sets the times by path after its open has failed, and would report success.
    require(!is_of_other_holder(resolved), Errno::EEXIST)?;
    area::check_inode(fs, number).await?;
    if change.mode.is_some() || change.uid.is_some() || change.gid.is_some() {
        check_not_lost(fs, caller, resolved).await?;
        set_ownership(fs, caller, resolved, change).await?;
    }

    if change.sets_times() {
        require(fs.access.owns(caller, &fs.cache.inode(number)?.znode).await, Errno::EPERM)?;
    }
    let is_deferred = defer_times(fs, caller, number, change)?;
    if !is_deferred && change.size.is_none() && (change.mtime.is_some() || change.atime.is_some()) {
        finish_empty_files(fs, number, change).await;
    }

    // The data comes before the times, since stored times are valid for one version of the data.
    change_data(fs, caller, resolved, handle, change).await?;
    if change.sets_times() && !is_deferred {
        set_times(fs, caller, resolved, change).await?;
    }

    Ok(lookup::seen_by(fs, caller, handle, lookup::getattr(fs, number).await?).await)
}

/// Checks a remote rename of an inode that the mount has only inferred.
async fn prove_rename_before_change(
    fs: &Filesystem,
    number: InodeNo,
    handle: Option<HandleNo>,
) -> Result<()> {
    let Ok(before_proof) = fs.cache.live_inode(number) else { return Ok(()) };
    files::prove_rename(fs, number).await?;
    // If an inferred remote rename has just proved wrong, a call by path must reach the new
    // file instead of this inode.
    if handle.is_none() {
        in_place(fs, &before_proof)?;
    }
    Ok(())
}

/// Fails an fchmod(2) or fchown(2) after a remote deletion: the file may live on under a name that
/// the mount does not know.
async fn check_not_lost(fs: &Filesystem, caller: Caller, inode: &Inode) -> Result<()> {
    let is_lost = inode.lifecycle.is_gone() && !is_by_path(fs, caller, inode.number).await;
    require(!is_lost, Errno::ESTALE)
}

/// Completes a new, empty file before its times are set. Otherwise the `setData` at its close would
/// replace them.
async fn finish_empty_files(fs: &Filesystem, number: InodeNo, change: AttributeChange) {
    for file in fs.files.of(number) {
        if change.mtime.is_some() {
            file.outdate_times();
        }
        fs.committer.finish_empty(&file).await;
    }
}

/// Makes the part of a `SETATTR` that sets the znode's data: a truncation, or a touch.
async fn change_data(
    fs: &Filesystem,
    caller: Caller,
    resolved: &Inode,
    handle: Option<HandleNo>,
    change: AttributeChange,
) -> Result<()> {
    match (change.size, handle.and_then(|handle| fs.files.get(handle))) {
        (Some(size), Some(file)) => files::truncate(fs, caller, &file, size).await,
        (Some(size), None) => truncate(fs, caller, resolved, size).await,
        (None, _) if change.mtime == Some(TimeOrNow::Now) => touch(fs, caller, resolved).await,
        (None, _) => Ok(()),
    }
}

/// Returns the handle through which the caller is writing a whole new value, if no other handle has
/// changes. A `SETATTR` must not commit that handle, since other mounts would report the file as
/// complete.
fn incomplete_file(fs: &Filesystem, caller: Caller, inode: &Inode) -> Option<Arc<FileHandle>> {
    let mut files = fs.files.of(inode.number);
    files.retain(|file| {
        let state = file.state();
        state.is_changed() || state.is_unfinished() && inode.znode.is_unfinished()
    });
    let [file] = files.as_slice() else { return None };
    let state = file.state();
    let is_callers = state.opener() == caller.thread
        || fs.locks.processes.is_thread_of(state.opener().as_pid(), caller.thread);
    let is_whole = state.is_writing_whole() || state.is_unfinished();
    let is_buffered = !state.is_written_through() && !file.is_committing();
    (is_callers && is_whole && is_buffered && inode.is_live()).then(|| file.clone())
}

/// If the caller is still writing the file, as `cp -p` is, keeps the new times for the commit and
/// returns true.
fn defer_times(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    change: AttributeChange,
) -> Result<bool> {
    let (None, Some(TimeOrNow::SpecificTime(modified))) = (change.size, change.mtime) else {
        return Ok(false);
    };
    let Some(file) = incomplete_file(fs, caller, &fs.cache.inode(number)?) else {
        return Ok(false);
    };
    let accessed = match change.atime {
        Some(TimeOrNow::SpecificTime(time)) => time,
        Some(TimeOrNow::Now) => fs.cache.wall(),
        None => lookup::cached_attributes(fs, number).ok_or(Errno::ESTALE)?.atime,
    };
    if fs.access.stores_metadata() {
        let modified = Some(nanoseconds(modified));
        file.set_times(Some(PendingTimes { modified, accessed: nanoseconds(accessed) }));
    }
    Ok(true)
}

/// truncate(2), which is committed immediately.
async fn truncate(fs: &Filesystem, caller: Caller, resolved: &Inode, size: u64) -> Result<()> {
    let number = resolved.number;
    // Earlier writes must reach the servers first, or they would be applied after the truncation.
    fs.barriers.settle(number).await;
    commit(fs, Trigger::ChangeByName, caller.thread, number, None).await?;
    fs.committer.commit_logs(number, None).await;

    let inode = in_place(fs, resolved)?;
    require(inode.is_live(), Errno::ESTALE)?;
    require(!inode.shape.is_directory(), Errno::EISDIR)?;
    fs.access.check(caller, &inode, want::WRITE).await?;

    ttl::learn(fs, &inode.path, &inode.znode);
    let changes = Changes::truncation(usize::try_from(size).unwrap_or(usize::MAX));
    let content = fs
        .committer
        .send(number, &Target::of(&inode), &Commit::Modify { changes, base: None })
        .await?;

    ttl::note_set_data(fs, caller, &inode);
    fs.cache.lock().record(Outcome::Shown(number, &content));
    for mut state in fs.files.of(number).iter().map(|file| file.state()) {
        if state.mode().write
            && fs.locks.processes.is_thread_of(state.opener().as_pid(), caller.thread)
        {
            state.forget_value();
        }
    }
    Ok(())
}

/// Sets the same data again, which notifies watchers. This is unnecessary if an open file has just
/// created the znode or has pending changes.
async fn touch(fs: &Filesystem, caller: Caller, resolved: &Inode) -> Result<()> {
    let number = resolved.number;
    let inode = in_place(fs, resolved)?;
    let files = fs.files.of(number);
    let is_busy =
        files.iter().map(|file| file.state()).any(|file| file.is_new() || file.is_changed());
    if !inode.is_live() || is_busy && Metadata::of(&inode.znode.acl).times.is_none() {
        return Ok(());
    }

    fs.access.check_owner_or_writer(caller, &inode).await?;
    if fs.tree.is_lock_directory(&inode.path, &inode.znode).await? {
        // Only store the times: mounts recognize a lock directory by its version, which a `setData`
        // would change.
        let now = Some(TimeOrNow::SpecificTime(fs.cache.wall()));
        let change = AttributeChange { atime: now, mtime: now, ..AttributeChange::default() };
        return Box::pin(set_times(fs, caller, resolved, change)).await;
    }

    ttl::learn(fs, &inode.path, &inode.znode);
    let target = Target::of(&inode);
    let (content, same_acl) =
        tokio::join!(fs.tree.content_of(&target), Box::pin(acl_to_set_again(fs, &inode)));
    let Content { data, stat } = content?;
    in_place(fs, &inode)?;

    let set = Box::pin(fs.tree.update_data(&target, data, stat.version, None));
    let touched = match same_acl {
        Some(Znode { acl, stat, .. }) => {
            let set_acl_again = || target.send_acl(&fs.tree, &acl, Some(stat.aversion));
            let (touched, _) = fs.tree.send_before(set, set_acl_again).await;
            touched
        }
        None => set.await,
    };

    // A version conflict needs no retry: the concurrent write has updated the mtime.
    if let Some(touched) = touched? {
        ttl::note_set_data(fs, caller, &inode);
        fs.committer.incomplete.lock().kept(&inode.path, &stat, touched.stat.mzxid);
        fs.cache.lock().relay(&inode.path, Relayed::Attributes);
        for file in &files {
            file.state().moved(stat.version, touched.stat.version);
            file.state().note_own_write(&stat, &touched.stat);
        }
        fs.cache.lock().record(Outcome::Shown(number, &touched));
    }
    Ok(())
}

/// Returns the state of a touched znode, if setting its ACL again makes other mounts raise
/// `IN_ATTRIB` and has no other effect.
async fn acl_to_set_again(fs: &Filesystem, inode: &Inode) -> Option<Znode> {
    if !fs.tree.service().is_filtered() {
        return None;
    }
    let found = fs.reader.fetch_exactly(&inode.path, Some(&inode.znode)).await.ok()?;
    found.filter(|Znode { acl, stat, .. }| {
        inode.is(stat)
            && fs.access.stores_metadata()
            && fs.access.is_granted(acl, Permissions::ADMIN)
            && !Metadata::of(acl).times.is_some_and(|times| times.are_copied(stat))
    })
}

/// `chmod` and `chown`. With credentials, the mode also changes the ACL's permissions.
async fn set_ownership(
    fs: &Filesystem,
    caller: Caller,
    resolved: &Inode,
    change: AttributeChange,
) -> Result<()> {
    let mut inode = resolved.clone();
    if fs.access.has_credentials() && inode.shape.is_directory() && inode.is_live() {
        // The ACLs of the entries may be changed before the directory's, so first check that the
        // directory is still at this path.
        inode = refresh(fs, resolved).await?;
    }
    fs.access.check_ownership_change(caller, &inode, change).await?;
    let pending_times = commit_before_chmod(fs, caller, &inode).await?;

    let may_drop = fs.access.may_drop(&inode, change.mode);
    let type_bits = type_bits(inode.shape);
    // `@data` belongs to its directory.
    let owner = if inode.shape == Shape::Data { fs.cache.inode(inode.parent)? } else { inode };
    let directory = acl_of_parent(fs, &owner).await?;

    // Never make the entries of ZooKeeper's `/` private: they include the locks and markers of all
    // hosts.
    let is_real_root = owner.is_root() && fs.tree.service().chroot().is_empty();
    let has_contents = owner.shape.is_directory() && owner.is_live() && !is_real_root;
    let before = owner.znode.acl.clone();
    let after: Arc<[Acl]> = fs.access.with_ownership(&before, &directory, type_bits, change).into();
    let changes_privacy = fs.access.is_private(&before) != fs.access.is_private(&after);
    let is_listable = fs.access.ownership_of_directory(&before).permissions & 0o400 != 0;
    if has_contents && changes_privacy && owner.znode.stat.num_children > 0 {
        // The servers may refuse to close a directory, and its entries must then stay as they are.
        // They check that before the version, so this request changes nothing.
        let target = Target::new(&*owner.path, &owner.znode.stat);
        fs.tree.update_acl(&target, &after, Some(UNUSED_VERSION)).await?;
    }
    let mut contents = (has_contents && changes_privacy)
        .then(|| Box::pin(privacy::adapt_to_chmod(fs, &owner.path, [before, after])));

    // Adapt the entries before the directory if possible, so that an interrupted chmod can be
    // retried.
    if is_listable && let Some(contents) = contents.take() {
        contents.await?;
    }

    let change = |znode: &Znode| {
        let acl = fs.access.with_ownership(&znode.acl, &directory, type_bits, change);
        // Store the pending times of a new file in the same `setACL`, which saves its commit a
        // request.
        if let Some(times) = pending_times
            && znode.is_unfinished()
            && *acl != *znode.acl
        {
            Metadata { times: Some(times.of_version(1)), ..Metadata::of(&acl) }.stored_in(&acl)
        } else {
            acl
        }
    };

    let stored = store(fs, resolved, change).await;
    match contents {
        Some(contents) if stored.is_ok() => contents.await,
        _ if may_drop => if_storable(stored),
        _ => stored,
    }
}

/// With credentials, commits the caller's writes, which the new ACL might forbid. A file that the
/// caller is still writing as a whole stays buffered; its pending times are returned.
async fn commit_before_chmod(
    fs: &Filesystem,
    caller: Caller,
    inode: &Inode,
) -> Result<Option<PendingTimes>> {
    if !fs.access.has_credentials() {
        return Ok(None);
    }
    let mut pending_times = None;
    match incomplete_file(fs, caller, inode) {
        Some(file) => pending_times = file.times(),
        None => commit(fs, Trigger::ChangeByName, caller.thread, inode.number, None).await?,
    }
    for file in fs.files.of(inode.number) {
        file.state().mode_changed();
    }
    Ok(pending_times)
}

/// Returns the `S_IFMT` bits of a mode.
fn type_bits(shape: Shape) -> u32 {
    match file_type(shape) {
        FileType::Directory => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        _ => libc::S_IFREG,
    }
}

/// Returns the ACL of an inode's directory, which limits the permissions that a chmod can grant.
async fn acl_of_parent(fs: &Filesystem, inode: &Inode) -> Result<Arc<[Acl]>> {
    match fs.cache.inode(inode.parent) {
        Ok(parent) if !inode.is_root() && inode.is_live() => current_acl(fs, &parent).await,
        _ => Ok(fs.access.above_root().into()),
    }
}

/// Ignores the errors which mean that the ACL or the servers do not permit storing metadata.
fn if_storable(stored: Result<()>) -> Result<()> {
    stored.or_else(|failure| match failure.errno() {
        Errno::EACCES | Errno::EINVAL => Ok(()),
        _ => Err(failure),
    })
}

/// Stores times set by a program, which apply after its earlier writes.
async fn set_times(
    fs: &Filesystem,
    caller: Caller,
    inode: &Inode,
    change: AttributeChange,
) -> Result<()> {
    commit(fs, Trigger::SetTimes, caller.thread, inode.number, None).await?;
    let now = fs.cache.wall();
    let is_directory = inode.shape.is_directory();
    let stored = store(fs, inode, |znode| {
        let mut metadata = Metadata::of(&znode.acl);
        let dated = fs.cache.dated(&inode.path, znode.stat, is_directory);
        let (modified, accessed) = metadata.times(dated, is_directory);
        let new = |asked, old| match asked {
            Some(TimeOrNow::SpecificTime(time)) => nanoseconds(time),
            Some(TimeOrNow::Now) => nanoseconds(now),
            None => nanoseconds(old),
        };
        metadata.times = Some(Times {
            // For `UTIME_NOW`, `touch` has already updated the znode's own mtime.
            modified: new(change.mtime.filter(|time| *time != TimeOrNow::Now), modified),
            accessed: new(change.atime, accessed),
            version: znode.stat.version,
            cversion: znode.stat.cversion,
        });
        metadata.stored_in(&znode.acl)
    });
    if_storable(stored.await)
}
