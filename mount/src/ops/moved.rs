//! Calls about inodes that another client renames. Descriptors and working directories follow the
//! inode, but a path must not lead to it through its old name.

use fuser::Errno;

use super::Filesystem;
use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::failure::Result;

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

/// Makes a call, and makes it again if it has missed its znode because of a rename.
pub(crate) async fn follow<T, F: Future<Output = Result<T>>>(
    fs: &Filesystem,
    caller: Caller,
    inode: u64,
    reach: Reach,
    call: impl Fn() -> F,
) -> Result<T> {
    let znode = || fs.cache.inodes().get(inode).map(|it| (it.path.clone(), it.czxid()));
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
            return refuse(fs, caller, inode);
        }
    }
}

/// Fails with `ESTALE`, once, if the kernel may have used an old name that it has not expired yet.
pub(super) async fn check_path(
    fs: &Filesystem,
    caller: Caller,
    inode: u64,
    reach: Reach,
) -> Result<()> {
    if reach == Reach::Passing || !take_old_name(fs, caller, inode) || repeats(fs, caller) {
        return Ok(());
    }
    if reach == Reach::PathOrDescriptor && caller.inspect(move |it| it.has_open(inode)).await {
        return Ok(());
    }
    refuse(fs, caller, inode)
}

/// Returns whether the caller may have reached an inode through an old name, and forgets its lookup.
pub(crate) fn take_old_name(fs: &Filesystem, caller: Caller, inode: u64) -> bool {
    fs.recent.end(caller.thread, Act::FoundByOldName, inode)
        || fs.cache.lock().transit().has_old_name(inode)
}

fn repeats(fs: &Filesystem, caller: Caller) -> bool {
    fs.recent.has_any(caller.thread, Act::Repeats, fs.tree.now())
}

fn refuse<T>(fs: &Filesystem, caller: Caller, inode: u64) -> Result<T> {
    fs.recent.note(caller.thread, Act::Repeats, inode, fs.cache.moment(), fs.tree.now());
    Err(Errno::ESTALE.into())
}
