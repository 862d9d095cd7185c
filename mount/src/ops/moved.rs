//! Calls about inodes that another client has renamed or removed, perhaps before the mount has heard
//! of it. Descriptors and working directories follow the inode, but a path must not lead to it through
//! its old name: such a call gets `ESTALE`, and the kernel resolves the path again.

pub(super) mod repetitions;

use std::time::Duration;

use fuser::Errno;
use znodefs::ErrorCode::{NoAuth, NoNode};
use znodefs::client::Operations;

use super::Filesystem;
use super::cacheable::LookupOutcome;
use super::files::prove_rename;
use super::lookup::{LookupReply, update_inode};
use crate::cache::Inode;
use crate::cache::recent::Act;
use crate::cache::view::moved::{move_late_inodes, unproven};
use crate::caller::Caller;
use crate::caller::processes::inspect;
use crate::failure::{Failure, Result, Unless};

/// The maximum number of attempts while others rename or replace the file of a change.
const ATTEMPTS_MAX: usize = 100;

/// The waiting thread may itself hold the lock of the directory, which the expiry needs.
const EXPIRY_WAIT_MAX: Duration = Duration::from_millis(100);

/// Stands for an outdated file that the kernel has not seen.
pub(super) const NO_INODE: u64 = 0;

/// How a program may have reached the inode of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// By a path, which the kernel resolves again after `ESTALE`.
    Path,
    /// Perhaps by a descriptor, for which the program would get that error.
    PathOrDescriptor,
    /// It is only on the way: a later request completes the system call.
    Passing,
}

/// Makes a call that changes nothing, and makes it again if it has missed its znode because of a rename.
pub(crate) async fn read<T, F: Future<Output = Result<T>>>(
    fs: &Filesystem,
    caller: Caller,
    inode: u64,
    reach: Reach,
    call: impl Fn() -> F,
) -> Result<T> {
    let znode = || fs.cache.inodes().get(inode).map(|it| (it.path.clone(), it.czxid()));
    if caller.thread != 0 && fs.repetitions.has_gone_on(caller.thread, inode) {
        // A repeated call also asks for the attributes of the directories on its way.
        let is_new = || !fs.repetitions.has_reached(caller.thread, inode, fs.tree.now());
        if reach == Reach::Path || has_old_name(fs, inode) && is_new() {
            end_repetition(fs, caller);
        }
    }
    if reach == Reach::PathOrDescriptor && repeats(fs, caller) {
        wait_for_expiry(fs, inode).await;
    }
    loop {
        check_path(fs, caller, inode, reach).await?;
        let before = znode();
        let may_refuse = reach == Reach::Path && !repeats(fs, caller);
        let failure = match call().await {
            Ok(result) => return Ok(result),
            Err(failure) => failure,
        };
        let has_missed = matches!(failure.errno(), Errno::ENOENT | Errno::ESTALE);
        if !has_missed || znode() == before {
            return Err(failure);
        }
        if may_refuse {
            return Err(refuse(fs, caller, &[inode]));
        }
    }
}

/// Waits until the kernel cannot reach an inode by an old name. No request shows where a repeated
/// stat(2) ends, so the thread's next call could not be refused.
async fn wait_for_expiry(fs: &Filesystem, inode: u64) {
    let deadline = fs.tree.now() + EXPIRY_WAIT_MAX;
    while has_old_name(fs, inode) && fs.tree.now() < deadline {
        fs.tree.sleep(Duration::from_millis(1)).await;
    }
}

fn has_old_name(fs: &Filesystem, inode: u64) -> bool {
    fs.cache.lock().transit().has_old_name(inode)
}

/// Makes a change in or of these inodes, which hits what its path names now.
pub(crate) async fn change<T, F: Future<Output = Result<T>>>(
    fs: &Filesystem,
    caller: Caller,
    inodes: &[u64],
    reach: Reach,
    call: impl Fn() -> F,
) -> Result<T> {
    let is_late = |inode: &u64| {
        let has_lost_its_name = fs.cache.inodes().get(*inode).is_some_and(Inode::has_lost_its_name);
        may_have_used_old_name(fs, caller, *inode) || has_lost_its_name
    };
    let mut outdated = inodes.iter().copied().find(is_late);
    let mut result = Err(Errno::EBUSY.into());
    for _ in 0..ATTEMPTS_MAX {
        if let Some(inode) = outdated {
            let may_follow = match inodes.contains(&inode) {
                _ if inode == NO_INODE => true,
                true => fs.repetitions.has_reached(caller.thread, inode, fs.tree.now()),
                // The call looks up a name in its directory itself, but the kernel would take the
                // inode that it has found for the removed one.
                false => repeats(fs, caller),
            };
            if !may_follow && (reach == Reach::Path || is_by_path(fs, caller, inode).await) {
                result = Err(refuse(fs, caller, inodes));
                break;
            }
        }
        let before: Vec<_> = inodes.iter().filter_map(|it| fs.cache.live_inode(*it).ok()).collect();
        let attempt = match call().await {
            Err(failure) if failure.code() == Some(NoNode) || failure.errno() == Errno::ENOENT => {
                refresh_all(fs, &before).await.and(Err(failure))
            }
            attempt => attempt,
        };
        let Err(Failure::Outdated(inode)) = attempt else {
            result = attempt;
            break;
        };
        outdated = Some(inode);
    }
    match result.as_ref().map_err(Failure::errno) {
        Err(Errno::ESTALE) => fs.repetitions.expect_change(caller.thread),
        _ => end_repetition(fs, caller),
    }
    result
}

/// Catches up with the leader, and returns the present state of an inode. Fails with
/// [`Failure::Outdated`] if it has been renamed or removed since the copy was made.
pub(super) async fn refresh(fs: &Filesystem, copy: &Inode) -> Result<Inode> {
    let caught_up = fs.tree.catch_up();
    let found = if fs.cache.reported_state(&copy.path).is_some() {
        caught_up.await?;
        fs.reader.fetch_exactly(&copy.path, Some(&copy.znode)).await
    } else {
        let found = fs.reader.request(&copy.path, Some(&copy.znode)).await;
        caught_up.await?;
        found
    };
    if let Some(found) = found.unless(NoAuth)? {
        move_late_inodes(&mut fs.cache.lock(), &copy.path);
        update_inode(fs, copy, found).await;
    }
    // The caller may have lost a lock meanwhile.
    fs.tree.check_binding().await?;
    in_place(fs, copy)
}

/// Like [`refresh`]. The root cannot be outdated.
pub(super) async fn refresh_all(fs: &Filesystem, copies: &[Inode]) -> Result<()> {
    for copy in copies.iter().filter(|copy| !copy.is_root()) {
        refresh(fs, copy).await?;
    }
    Ok(())
}

/// Like [`refresh`], with what the mount knows.
pub(super) fn in_place(fs: &Filesystem, copy: &Inode) -> Result<Inode> {
    let now = fs.cache.inode(copy.number)?;
    match now.is_root() || now.is_in_place_of(copy) && now.is_live() == copy.is_live() {
        true => Ok(now),
        false => Err(Failure::Outdated(copy.number)),
    }
}

/// Makes a lookup. One that may belong to a repeated call sees the present tree.
pub(crate) async fn look_up<F: Future<Output = Result<LookupReply>>>(
    fs: &Filesystem,
    caller: Caller,
    lookup: F,
) -> Result<LookupReply> {
    let is_due = fs.repetitions.must_catch_up(caller.thread, fs.tree.is_connected(), fs.tree.now());
    if !is_due || fs.tree.catch_up().await.is_err() {
        return lookup.await;
    }
    // The call has no further attempt, so it must not find a file that then proves to be another.
    let doubtful = unproven(&fs.cache.lock());
    for number in doubtful {
        // The call itself gets the error of a file that it needs.
        let _ = Box::pin(prove_rename(fs, number)).await;
    }
    let found = lookup.await;
    let inode = found.as_ref().ok().map(|entry| entry.attributes.ino.0);
    fs.repetitions.looked_up(caller.thread, inode, fs.tree.now());
    // The time for the repetition does not include the wait for the servers.
    fs.recent.prolong(caller.thread, Act::Repeats, fs.tree.now());
    found
}

/// Makes a lookup in a directory, and takes back its refusal if the program would get that: the
/// kernel does not repeat mkdir(2) and its like after the lookup of their new name. It does after
/// the request for the creation, which is refused instead.
pub(crate) async fn spare_creations<F: Future<Output = Result<LookupOutcome>>>(
    fs: &Filesystem,
    caller: Caller,
    directory: u64,
    attempt: impl Fn() -> F,
) -> Result<LookupOutcome> {
    match attempt().await {
        Err(failure) if failure.errno() == Errno::ESTALE => {
            let creates = inspect(&fs.locks.processes, move |it| it.only_creates(caller.thread));
            // A refusal that is only a precaution must not fail a call that cannot be seen.
            let is_precaution = || {
                let view = fs.cache.lock();
                view.transit().had_old_name(directory) && !view.transit().has_old_name(directory)
            };
            if !creates.await.unwrap_or_else(is_precaution) {
                return Err(failure);
            }
        }
        outcome => return outcome,
    }
    let outcome = attempt().await;
    end_repetition(fs, caller);
    if let Ok(LookupOutcome::Absent) = outcome {
        record_act(fs, caller, Act::FoundByOldName, directory);
    }
    outcome
}

/// Fails with `ESTALE`, once, if the kernel may have used an old name.
pub(super) async fn check_path(
    fs: &Filesystem,
    caller: Caller,
    inode: u64,
    reach: Reach,
) -> Result<()> {
    // In an outage the repetition would find old names again, and the call has no third attempt.
    let is_doubtful = || match fs.tree.is_connected() {
        true => may_have_used_old_name(fs, caller, inode),
        false => take_old_name(fs, caller, inode),
    };
    if reach == Reach::Passing || !is_doubtful() || repeats(fs, caller) {
        return Ok(());
    }
    if reach == Reach::PathOrDescriptor && !is_by_path(fs, caller, inode).await {
        return Ok(());
    }
    Err(refuse(fs, caller, &[inode]))
}

/// Returns whether a call certainly names an inode by a path, and not by a descriptor.
pub(super) async fn is_by_path(fs: &Filesystem, caller: Caller, inode: u64) -> bool {
    !caller.inspect(move |it| it.has_open(inode)).await
        || inspect(&fs.locks.processes, move |it| it.has_path_argument(caller.thread)).await
}

/// Returns whether the caller may have reached an inode through an old name, and forgets its lookup.
pub(crate) fn take_old_name(fs: &Filesystem, caller: Caller, inode: u64) -> bool {
    fs.recent.end(caller.thread, Act::FoundByOldName, inode) || has_old_name(fs, inode)
}

/// Like [`take_old_name`], also for a thread that has lost the processor between the resolution of
/// its path and its request. With `-o fresh`, each name of that path was right during the call.
fn may_have_used_old_name(fs: &Filesystem, caller: Caller, inode: u64) -> bool {
    take_old_name(fs, caller, inode)
        || !fs.tree.behavior().fresh && fs.cache.lock().transit().had_old_name(inode)
}

pub(super) fn repeats(fs: &Filesystem, caller: Caller) -> bool {
    fs.recent.has_any(caller.thread, Act::Repeats, fs.tree.now())
}

/// Records a request that ends its system call.
pub(super) fn end_repetition(fs: &Filesystem, caller: Caller) {
    fs.recent.take(caller.thread, Act::Repeats, 0, fs.tree.now());
    // All callers that the mount cannot see have thread 0.
    if caller.thread != 0 {
        fs.repetitions.end(caller.thread);
    }
}

/// Makes the kernel repeat the call of a request about these inodes.
pub(super) fn refuse(fs: &Filesystem, caller: Caller, inodes: &[u64]) -> Failure {
    record_act(fs, caller, Act::Repeats, inodes[0]);
    fs.repetitions.begin(caller.thread, inodes, fs.tree.now());
    Errno::ESTALE.into()
}

pub(super) fn record_act(fs: &Filesystem, caller: Caller, act: Act, inode: u64) {
    fs.recent.record(caller.thread, act, inode, fs.cache.moment(), fs.tree.now());
}
