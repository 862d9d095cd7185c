//! `RENAME`: a single multi, or `EXDEV` so that mv(1) copies.
//!
//! ZooKeeper has no rename. The multi creates copies of the source's znodes, or sets the data of an
//! existing target, and deletes the source. It fails if the source has changed since the mount has
//! read it, or the target is another znode. The mount then tries again.
//!
//! Start at [`try_rename`], whose phases are [`check`], [`plan`], [`commit`] and [`record`]. The
//! special renames ([`exchange`], [`suffixed`], [`data`], [`in_place`]) reuse parts of these.

mod check;
mod commit;
mod data;
mod exchange;
pub(crate) mod in_place;
mod incomplete;
mod name;
mod no_copy;
mod numbers;
mod permissions;
mod plan;
mod record;
mod suffixed;

use std::ffi::OsStr;

use fuser::Errno;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{InodeNo, NO_THREAD};
use znodefs_mount_core::naming;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_wire::{ErrorCode, Zxid, path};

use super::Filesystem;
use super::lookup::directory_to_change;
use super::lookup::refresh::refresh_all;
use super::names::renamed_locks::around_rename;
use super::names::ttl;
use super::remove::save_content;
use crate::caller::Caller;
use crate::failure::{Attempt, Failure, Result, timer_expired};
use crate::files::commit::CommitContext;
use crate::tree::catch_up::has_caught_up;
use check::{CacheUse, CheckedNames};
use name::Name;
use plan::RenamePlan;

/// The maximum number of attempts after concurrent changes.
const ATTEMPTS_MAX: usize = 100;

/// The type of rename in renameat2(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameKind {
    Replace,
    NoReplace,
    Exchange,
}

/// `RENAME`. A file that has lost written data may only take a free name.
pub(crate) async fn rename(
    fs: &Filesystem,
    caller: Caller,
    from: (InodeNo, &OsStr),
    to: (InodeNo, &OsStr),
    kind: RenameKind,
) -> Result<()> {
    let rename = |kind| Box::pin(rename_names(fs, caller, from, to, kind));
    let renamed = incomplete::protect_target(fs, [from, to], kind, rename).await;
    if renamed.as_ref().is_err_and(|failure| failure.errno() == Errno::EXDEV)
        && kind != RenameKind::Exchange
    {
        let ((parent, name), (new_parent, new_name)) = (from, to);
        let (old, new) = (fs.cache.directory(parent)?, fs.cache.directory(new_parent)?);
        Box::pin(no_copy::check(fs, (&old, name), (&new, new_name))).await?;
    }
    renamed
}

async fn rename_names(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    (new_parent, new_name): (InodeNo, &OsStr),
    kind: RenameKind,
) -> Result<()> {
    let old = directory_to_change(fs, caller, parent).await?;
    let new = directory_to_change(fs, caller, new_parent).await?;
    let [from, to] =
        match check::check_names(fs, caller, (&old, name), (&new, new_name), kind).await? {
            CheckedNames::Same => return Ok(()),
            CheckedNames::Different(names) => *names,
        };

    commit_moving_files(fs, [&from, &to], kind).await?;

    let source = fs.cache.find(parent, &from.shown);
    let is_plain = kind != RenameKind::Exchange && to.suffix.is_none();
    let inodes = [source.clone().filter(|_| is_plain), fs.cache.find(new_parent, &to.shown)];
    let inodes = inodes.map(|inode| inode.map(|inode| inode.number));
    let new_path = to.path.clone();
    let looked_up: Vec<_> = [old, new].into_iter().chain(source).collect();
    let rename = Box::pin(rename_with_retries(fs, caller, [from, to], kind, &looked_up));
    around_rename(fs, inodes, &new_path, rename).await
}

/// Commits the open files that will move, so that the new name never shows an incomplete value.
async fn commit_moving_files(
    fs: &Filesystem,
    [from, to]: [&Name; 2],
    kind: RenameKind,
) -> Result<()> {
    let moves = |inode: Inode| {
        let is_within = |place: &Name| path::is_within(&inode.path, &place.path);
        is_within(from) || kind == RenameKind::Exchange && is_within(to)
    };
    let mut files = fs.files.all();
    files.retain(|file| fs.cache.live_inode(file.inode).is_ok_and(moves));
    let context = CommitContext { trigger: Trigger::Rename, thread: NO_THREAD, named: None };
    fs.committer.commit(context, files).await
}

/// Renames, and tries again after concurrent changes. Fails if such a change has moved or removed
/// an inode that the kernel has `looked_up` for this call.
async fn rename_with_retries(
    fs: &Filesystem,
    caller: Caller,
    [from, mut to]: [Name; 2],
    kind: RenameKind,
    looked_up: &[Inode],
) -> Result<()> {
    let moves_data = from.shown == naming::DATA || to.shown == naming::DATA;
    for attempt in 0..ATTEMPTS_MAX {
        let is_current = has_caught_up() || attempt > 0;
        let cache_use = if attempt == 0 { CacheUse::Optimistic } else { CacheUse::Exact };
        let zxid_before = fs.tree.service().last_zxid();

        let result = match (kind, to.suffix) {
            (RenameKind::Exchange, _) => exchange::try_exchange(fs, &from, &to).await,
            (_, Some(suffix)) => {
                Box::pin(suffixed::try_move(fs, caller, [&from, &to], suffix, kind)).await
            }
            _ if moves_data => data::try_move(fs, &from, &to, kind).await,
            _ => try_rename(fs, caller, [&from, &to], kind, cache_use).await,
        };

        match result {
            Ok(Attempt::Done(())) => {
                note_names_taken(fs, [&from, &to], kind, zxid_before);
                return Ok(());
            }
            Ok(Attempt::Retry) => {}
            Err(failure) if !is_current && may_be_outdated(&failure) => {}
            Err(failure) if !to.omits_metadata && failure.code() == Some(ErrorCode::InvalidAcl) => {
                // These servers accept no inode number in an ACL.
                to.omits_metadata = true;
            }
            Err(failure) => return Err(failure),
        }

        fs.tree.catch_up().await?;
        refresh_all(fs, looked_up).await?;
    }
    Err(Errno::EBUSY.into())
}

/// Makes one attempt at an ordinary rename.
async fn try_rename(
    fs: &Filesystem,
    caller: Caller,
    [from, to]: [&Name; 2],
    kind: RenameKind,
    cache_use: CacheUse,
) -> Result<Attempt> {
    let operands = check::read_operands(fs, [from, to], kind, cache_use).await?;
    let Attempt::Done(operands) = operands else { return Ok(Attempt::Retry) };
    // Whoever has the target open keeps its value. The read goes out now, ahead of the multi.
    let keep_old_value = save_content(fs, to.dentry());

    let mut plan = RenamePlan::new(fs, [from, to], operands)?;
    if commit::restrict_kept_target(fs, &mut plan).await? == Attempt::Retry {
        return Ok(Attempt::Retry);
    }

    if let Some(target) = plan.kept_target() {
        ttl::learn(fs, &to.path, target);
    }

    // Until the cache knows the new paths, a request with an old path would take its file for
    // deleted. So lookups and opens wait for `barriers`. A commit that gets `NoNode` waits for
    // `renaming`.
    let renaming = fs.committer.begin_rename().await;
    let barriers = commit::raise_barriers(fs, &plan.sources, to);
    let sent_at = fs.cache.moment();
    let Attempt::Done(stats) = commit::send(fs, caller, &plan).await? else {
        return Ok(Attempt::Retry);
    };
    keep_old_value.await;
    record::move_cached_state(fs, &plan, &stats).await;
    drop((renaming, barriers));

    record::finish(fs, caller, &plan, sent_at, &stats).await;
    Ok(Attempt::Done(()))
}

/// Records that the kernel is about to move its dentries. A late replay must not mistake them for
/// earlier files at the new path.
fn note_names_taken(fs: &Filesystem, [from, to]: [&Name; 2], kind: RenameKind, zxid_before: Zxid) {
    let exchanged = (kind == RenameKind::Exchange).then_some(from);
    let is_own_name = |name: &&Name| name.shown != naming::DATA && name.suffix.is_none();
    for place in exchanged.into_iter().chain([to]).filter(is_own_name) {
        fs.cache.lock().record(Outcome::NameTaken(&place.path, zxid_before));
    }
}

/// Returns whether the mount may have derived an error from outdated state, so that the rename is
/// worth a retry after catching up.
fn may_be_outdated(failure: &Failure) -> bool {
    [Errno::ENOENT, Errno::EEXIST, Errno::EISDIR, Errno::ENOTDIR, Errno::ENOTEMPTY, timer_expired()]
        .contains(&failure.errno())
}
