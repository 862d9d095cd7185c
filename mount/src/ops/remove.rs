//! Removing files and directories: `UNLINK` and `RMDIR`. A removed file remains usable while a
//! program has it open. The servers cannot store such a file, so the mount keeps its contents in
//! the cache.

use std::ffi::OsStr;

use bytes::Bytes;
use fuser::Errno;
use znodefs_client::Operations;
use znodefs_client::recipe::lock_directory::{is_lock_directory, may_be_lock_directory};
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::locks::registry::Lock;
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::naming::{self, FileName};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::Shape;
use znodefs_wire::{ErrorCode, Stat, path};

use super::lifetimes::{holds, is_of_other_holder};
use super::lookup::refresh::{NO_INODE, refresh};
use super::lookup::{directory_to_change, settled_znode};
use super::names::renamed_locks;
use super::{Filesystem, area};
use crate::caller::Caller;
use crate::caller::processes::inspect;
use crate::failure::{Failure, Result, Unless, require};
use crate::files::commit::CommitContext;
use crate::locks::Remover;
use crate::tree::{Target, Tree};

/// Deletes a file's znode, or sets the data of a directory to null for `@data`.
pub(crate) async fn unlink(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
) -> Result<()> {
    let directory = directory_to_change(fs, caller, parent).await?;
    let parsed = naming::parse(name, directory.is_root())?;
    require(!matches!(parsed, FileName::AsDirectory(_) | FileName::Status), Errno::EISDIR)?;
    let removal = Removal::check(fs, caller, &directory, name, parsed).await?;
    let dentry = Dentry::new(parent, &removal.name);
    removal.commit_writes(fs).await?;

    if dentry.name == naming::DATA {
        let content = without_name(fs, dentry, || fs.tree.replace_data(&removal.directory, None));
        let content = content.await.map_err(refusal)?;
        fs.cache.lock().record(Outcome::Shown(parent, &content));
        return Ok(());
    }

    let Found { stat, shape, .. } = match removal.cached() {
        Some(cached) => cached,
        None => removal.find(fs).await?,
    };
    require(!shape.is_directory(), Errno::EISDIR)?;
    let delete = |tree: Tree, targets: [Target; 2]| async move {
        without_name(fs, dentry, || tree.remove(&targets, None)).await
    };
    // The znode may have got children since it was looked up.
    let deleted = removal.run(fs, &stat, delete).await.map_err(refusal);
    deleted.unless(ErrorCode::NotEmpty)?.ok_or(Errno::EISDIR)?;
    renamed_locks::note_removed(fs, removal.held.as_ref().map(|file| file.number)).await;

    if may_be_lock_directory(&directory.znode.stat)
        && let Some(file) = removal.held
    {
        Box::pin(area::note_removed(fs, caller.thread, &file)).await;
    }
    Ok(())
}

/// Runs `change`, which removes a file, and keeps the file's content for the programs that have it
/// open.
async fn without_name<T, F: Future<Output = Result<T>>>(
    fs: &Filesystem,
    dentry: Dentry<'_>,
    change: impl FnOnce() -> F,
) -> Result<T> {
    // A request that misses the znode meanwhile would conclude that another client has deleted it.
    let _removing = fs.committer.begin_rename().await;
    let _barrier =
        fs.cache.find(dentry.parent, dentry.name).map(|inode| fs.barriers.raise(inode.number));
    let saved = save_content(fs, dentry);
    let changed = change().await?;
    saved.await;
    remove_name(fs, dentry);
    Ok(changed)
}

/// Deletes a znode without children and data.
pub(crate) async fn rmdir(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
) -> Result<()> {
    let directory = directory_to_change(fs, caller, parent).await?;
    let parsed = naming::parse(name, directory.is_root())?;
    require(parsed != FileName::Data, Errno::ENOTDIR)?;
    require(parsed != FileName::Status, Errno::EPERM)?;
    let removal = Removal::check(fs, caller, &directory, name, parsed).await?;
    let dentry = Dentry::new(parent, &removal.name);
    let path = &removal.path;
    removal.commit_before_rmdir(fs).await?;

    // Try the last known state first. The server checks for children.
    let known =
        removal.cached().filter(|found| found.shape.is_directory() && found.stat.data_length == 0);
    let mut deleted = match known {
        Some(known) => delete_directory(fs, &removal, known).await.map(Some),
        None => Ok(None),
    };

    // For a directory with entries, ENOTEMPTY takes precedence over the server's other errors.
    let is_rejected =
        |failure: &Failure| failure.code().is_some() || failure.errno() == Errno::EPERM;
    if deleted.as_ref().is_err_and(is_rejected) {
        deleted = Ok(None);
    }

    // Try with the present state, and again after each concurrent change.
    while deleted?.is_none() {
        let found @ Found { stat, shape, .. } = removal.find(fs).await?;
        require(shape.is_directory(), Errno::ENOTDIR)?;
        // A directory's data is one of its entries.
        require(stat.data_length == 0, Errno::ENOTEMPTY)?;
        let hidden = i32::from(is_lock_directory(&fs.tree, path, &stat, None).await?);
        if stat.num_children > hidden {
            require(Box::pin(fs.tree.reap_children(path, &stat)).await?, Errno::ENOTEMPTY)?;
            deleted = Ok(None);
            continue;
        }
        deleted = delete_directory(fs, &removal, found).await.unless(ErrorCode::BadVersion);
    }

    remove_name(fs, dentry);
    Ok(())
}

/// Deletes a directory, along with the hidden child of a lock directory. Fails with no effect if
/// the stat only looks like that of a lock directory, and there are other children.
async fn delete_directory(fs: &Filesystem, removal: &Removal, found: Found) -> Result<()> {
    let Found { stat, is_ended_lock, .. } = found;
    // The stat of an ended lock may count a hidden child that is gone. Do not delete that child:
    // ZooKeeper cannot check the czxid, so the request could hit the child of the next holder's
    // lock.
    let has_child = stat.num_children > 0 && !is_ended_lock;
    let delete = |tree: Tree, targets: [Target; 2]| async move {
        if may_be_lock_directory(&stat) && has_child {
            tree.remove_lock_directory(&targets, &[naming::HOLDER.into()]).await
        } else {
            tree.remove(&targets, Some(stat.version)).await
        }
    };
    removal.run(fs, &stat, delete).await.map_err(refusal)
}

/// Turns the error for ZooKeeper's own znodes, which cannot be removed, into `EPERM`.
fn refusal(failure: Failure) -> Failure {
    if failure.code() == Some(ErrorCode::BadArguments) { Errno::EPERM.into() } else { failure }
}

fn remove_name(fs: &Filesystem, dentry: Dentry) {
    let unlinked = fs.cache.lock().unlinked(dentry);
    fs.committer.detach(unlinked);
}

/// Requests the content of a file that is about to be removed. Awaiting the result after the
/// removal caches that content for the programs that still have the file open.
pub(super) fn save_content<'a>(
    fs: &'a Filesystem,
    Dentry { parent, name }: Dentry,
) -> impl Future<Output = ()> + use<'a> {
    let inode = fs.cache.find(parent, name).filter(|inode| !inode.shape.is_directory());
    let request = |inode: Inode| {
        let known = fs.cache.known_value(&inode).map(|known| known.data);
        let known = known.or((inode.length() == 0).then_some(Some(Bytes::new())));
        (known.ok_or_else(|| fs.tree.get_data(&inode.path, false)), inode)
    };
    let requested = inode.map(request);
    async move {
        let Some((content, inode)) = requested else { return };
        let data = match content {
            Ok(data) => data,
            Err(asked) => {
                // If the read has failed, the removed file has no cached content.
                let Ok((data, _)) = asked.await else { return };
                data
            }
        };
        fs.cache.lock().keep_removed(&inode, data.unwrap_or_default());
    }
}

/// A znode that has passed the checks of a [`Removal`].
#[derive(Clone, Copy)]
struct Found {
    stat: Stat,
    shape: Shape,
    /// Whether it is a lock in a lock area whose holder is gone.
    is_ended_lock: bool,
}

/// A name that a caller may remove, move or replace.
pub(super) struct Removal {
    /// The file name, without the suffix that the caller may have used.
    name: String,
    path: String,
    directory: Target,
    parent: InodeNo,
    /// The inode that the kernel has looked up, unless that is known to be outdated.
    held: Option<Inode>,
    /// [`Found::is_ended_lock`] for the znode of `held`.
    is_ended_lock: bool,
    suffix: Option<Suffix>,
    caller: Caller,
}

impl Removal {
    /// Fails if the name is another holder's lock, or lies in one.
    pub(super) async fn check(
        fs: &Filesystem,
        caller: Caller,
        directory: &Inode,
        requested: &OsStr,
        parsed: FileName,
    ) -> Result<Removal> {
        // `rm -r lock` removes the files first, so they need the same protection as the lock
        // directory.
        if may_be_lock_directory(&directory.znode.stat) || is_of_other_holder(directory) {
            fs.locks.check_not_late(caller.thread, &directory.path, &directory.znode.stat).await?;
            if is_of_other_holder(directory) {
                return Err(not_held(&directory.path));
            }
        }

        let requested = requested.to_string_lossy().into_owned();
        let join = |name: &str| path::join(&directory.path, name);
        let (path, name, suffix) = match parsed {
            FileName::Znode(name) | FileName::AsDirectory(name) => (join(&name), requested, None),
            FileName::Data | FileName::Status => (directory.path.to_string(), requested, None),
            FileName::Creation(_, suffix) if suffix.sequential => return Err(Errno::ENOENT.into()),
            FileName::Creation(name, suffix) => {
                let own = naming::file_name(&name, directory.is_root()).ok_or(Errno::ENOENT)?;
                (join(&name), own, Some(suffix))
            }
        };

        settled_znode(fs, Dentry::new(directory.number, &name)).await;
        let held = fs.cache.find(directory.number, &name);
        // The cached stat may be that of an earlier znode at the same path.
        let known = held.as_ref().map(|held| held.znode.stat).unwrap_or_default();
        let parent = directory.number;
        let directory = Target::of(directory);
        let mut removal =
            Removal { name, path, directory, parent, held, is_ended_lock: false, suffix, caller };

        let has_earlier = fs.locks.registry().has_earlier(&removal.path, &known);
        if has_earlier || !removal.is_own(fs, &known).await {
            let found = fs.tree.stat(&removal.path, false).await?;
            removal.check_again(fs, &found).await?;
            removal.held.take_if(|held| !held.is(&found));
        }
        if let Some(held) = &removal.held {
            removal.is_ended_lock =
                area::check_change(fs, parent, &removal.path, &held.znode).await?;
        }
        Ok(removal)
    }

    /// Returns the znode that the kernel has looked up, as it was then.
    fn cached(&self) -> Option<Found> {
        let Inode { znode, shape, .. } = self.held.as_ref()?;
        Some(Found { stat: znode.stat, shape: *shape, is_ended_lock: self.is_ended_lock })
    }

    /// Returns the znode that has the name now.
    async fn find(&self, fs: &Filesystem) -> Result<Found> {
        let (znode, shape) = match &self.held {
            Some(held) => refresh(fs, held).await.map(|now| (now.znode, Some(now.shape)))?,
            None => {
                let caught_up = fs.tree.catch_up();
                let found = fs.tree.fetch(&self.path, None).await;
                (caught_up.await.and(found)?.ok_or(Errno::ENOENT)?, None)
            }
        };
        self.check_again(fs, &znode.stat).await?;
        let is_ended_lock = area::check_change(fs, self.parent, &self.path, &znode).await?;
        let shape = shape.unwrap_or_else(|| znode.shape(None));
        Ok(Found { stat: znode.stat, shape, is_ended_lock })
    }

    async fn is_own(&self, fs: &Filesystem, found: &Stat) -> bool {
        match self.suffix.filter(Suffix::is_limited) {
            Some(suffix) => holds(fs, self.caller, &self.path, found, suffix).await,
            None => true,
        }
    }

    /// Fails if the znode that is now at the path is another holder's lock, which the caller must
    /// not remove.
    async fn check_again(&self, fs: &Filesystem, found: &Stat) -> Result<()> {
        fs.locks.check_not_late(self.caller.thread, &self.path, found).await?;
        if self.is_own(fs, found).await { Ok(()) } else { Err(not_held(&self.path)) }
    }

    /// Commits what was written under a lock before its znode is removed.
    pub(super) async fn commit_writes(&self, fs: &Filesystem) -> Result<()> {
        self.commit_as(fs, None).await
    }

    /// Like [`Removal::commit_writes`]. Scripts may use any directory as a lock, so this commits
    /// the caller's appends even if the directory is not registered as one.
    async fn commit_before_rmdir(&self, fs: &Filesystem) -> Result<()> {
        self.commit_as(fs, Some(Trigger::RemoveDirectory)).await
    }

    /// Commits the writes that must precede the removal. `without_lock` is the trigger if the znode
    /// is not a lock.
    async fn commit_as(&self, fs: &Filesystem, without_lock: Option<Trigger>) -> Result<()> {
        let (fence, is_fenced) = {
            let registry = fs.locks.registry();
            let held = registry.at(&self.path).rfind(|lock| !lock.is_lost());
            let is_fenced = |held: &Lock| registry.is_fenced(held.id());
            (held.map(|lock| lock.fence.clone()), held.is_some_and(is_fenced))
        };
        let trigger = match fence {
            Some(fence) if is_fenced => return fs.committer.commit_under(&fence).await,
            Some(_) => Trigger::LockClosed,
            None => match without_lock {
                Some(trigger) => trigger,
                None => return Ok(()),
            },
        };

        // No fence says which files belong to the lock, so take those of the caller and its
        // ancestors.
        let mut files = fs.files.all();
        files.retain(|file| file.state().has_data() || file.state().is_interim());
        if files.is_empty() {
            return Ok(());
        }
        let thread = self.caller.thread;
        for process in
            inspect(&fs.locks.processes, move |processes| processes.lineage(thread)).await
        {
            let context =
                CommitContext { trigger, thread: ThreadId::main_of(process.pid), named: None };
            fs.committer.commit(context, files.clone()).await?;
        }
        Ok(())
    }

    /// Deletes the znode with this stat, and ends its lock. `delete` gets the tree to use, the
    /// znode and its directory.
    async fn run<F: Future<Output = Result<()>>>(
        &self,
        fs: &Filesystem,
        stat: &Stat,
        delete: impl FnOnce(Tree, [Target; 2]) -> F,
    ) -> Result<()> {
        // After `rm f@eph`, the kernel raises inotify events only for `f@eph`, and keeps the dentry
        // `f`. So send the deletion with absolute paths: the mount then takes it for a remote
        // change, and replays it for `f`.
        let targets = [Target::new(&*self.path, stat), self.directory.clone()];
        let (tree, targets) = match self.suffix {
            Some(_) => (fs.tree.at_real_root(), targets.map(|target| target.absolute(&fs.tree))),
            None => (fs.tree.clone(), targets),
        };

        let asked = fs.cache.moment();
        let names_holder = self.suffix.is_some_and(|suffix| suffix.process.is_some());
        let remover = if names_holder { Remover::NamedProcess } else { Remover::Caller };
        let deletion = Box::pin(delete(tree, targets));
        let removed = fs.locks.remove(self.caller.thread, &self.path, remover, deletion).await;
        let Some(ended) = removed.unless(ErrorCode::NoNode)? else {
            // The name may have another znode by now, unless its directory is gone.
            let found = self.find(fs).await?.stat;
            if !self.directory.is_current(&fs.tree).await? {
                return Err(self.directory.missing());
            }
            if found.czxid == stat.czxid {
                // The znode still exists: its stat looked like a lock directory's, but the hidden
                // child is missing.
                return Err(self.directory.failure(ErrorCode::BadVersion));
            }
            return Err(Failure::Outdated(NO_INODE));
        };

        fs.cache.lock().record(Outcome::Deleted(asked, &self.path));
        // A deletion that counts as remote would pass for an expiry if the TTL has just run out.
        fs.cache.lock().expiring().forget(&self.path);
        if let Some(lock) = ended {
            fs.committer.end_lock(&lock).await;
        }
        Ok(())
    }
}

fn not_held(path: &str) -> Failure {
    let reason = "this lock has another holder (to break it, remove it without the suffix)";
    Failure::explained(Errno::EPERM, path, reason)
}
