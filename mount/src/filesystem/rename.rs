//! `RENAME`: a single multi, or `EXDEV` so that mv(1) copies.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::sync::Arc;

use fuser::Errno;
use znodefs::client::{Error, Operations};
use znodefs::wire::Response;
use znodefs::{Acl, ErrorCode, Permissions, Stat, Zxid, path};

use super::create::parse_new;
use super::remove::existing_name;
use super::rename_plan::{
    LENGTH_MAX, MovedZnode, NotOne, RenameOperation, Renamer, ZNODES_MAX, exchange_files,
    move_subtree, new_acls, new_stats, replace_file,
};
use super::{Directory, Filesystem};
use crate::kernel::caller::Caller;
use crate::metadata::{nanoseconds, natural_time};
use crate::naming::FileName;
use crate::open_file::handle_table::Unsettled;
use crate::service::errno;
use crate::view::inode_table::{InodeView, Presence, Znode};

/// The maximum number of attempts after concurrent changes.
const ATTEMPTS_MAX: usize = 100;

/// The type of rename in renameat2(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameKind {
    /// Replaces an existing target.
    Replace,
    /// `RENAME_NOREPLACE`.
    NoReplace,
    /// `RENAME_EXCHANGE`.
    Exchange,
}

/// The outcome of a multi.
enum Tried {
    /// It succeeded with this transaction.
    Done(Zxid, Vec<Response>),
    /// Concurrent changes prevented it.
    Between,
    /// The reply was lost.
    Unknown,
}

/// A name in a directory with its znode.
struct NamedZnode {
    parent: u64,
    shown: String,
    path: String,
}

impl NamedZnode {
    fn new(directory: &Directory, name: &OsStr, znode_name: &str) -> NamedZnode {
        let path = path::join(&directory.path, znode_name);
        NamedZnode { parent: directory.number, shown: name.to_string_lossy().into_owned(), path }
    }

    fn name(&self) -> (u64, &str) {
        (self.parent, &self.shown)
    }
}

impl Filesystem {
    /// `RENAME`.
    pub async fn rename(
        &self,
        caller: Caller,
        (parent, name): (u64, &OsStr),
        (new_parent, new_name): (u64, &OsStr),
        kind: RenameKind,
    ) -> Result<(), Errno> {
        let from = self.directory_to_change(caller, parent)?;
        let to = self.directory_to_change(caller, new_parent)?;
        let from = match existing_name(&from, name)? {
            FileName::Znode(znode_name) => NamedZnode::new(&from, name, &znode_name),
            FileName::Creation(..) => return Err(Errno::ENOENT),
            FileName::Status => return Err(Errno::EPERM),
            // Other views of a znode cannot be moved, but mv can copy their content.
            FileName::AsDirectory(_) | FileName::Data => return Err(Errno::EXDEV),
        };
        let new = parse_new(&to, new_name)?;
        let to = match new {
            FileName::Znode(znode_name) => NamedZnode::new(&to, new_name, &znode_name),
            // A suffix requests a creation, which mv does when it copies.
            FileName::Data | FileName::Creation(..) => return Err(Errno::EXDEV),
            FileName::AsDirectory(_) => return Err(Errno::EINVAL),
            FileName::Status => return Err(Errno::EPERM),
        };
        if from.path == to.path {
            return Ok(());
        }
        if path::is_within(&to.path, &from.path) {
            return Err(Errno::EINVAL);
        }
        self.commit_written_below(&from.path).await?;
        if kind == RenameKind::Exchange {
            self.commit_written_below(&to.path).await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            let done = match kind {
                RenameKind::Exchange => self.exchange(&from, &to).await?,
                kind => self.rename_once(&from, &to, kind).await?,
            };
            if done {
                return Ok(());
            }
        }
        Err(Errno::EBUSY)
    }

    /// Commits pending changes of all open files at and below a path, since programs may rename a
    /// new file before closing it.
    async fn commit_written_below(&self, path: &str) -> Result<(), Errno> {
        for file in self.handles.changed_files() {
            let is_below = self.inode(file.inode).is_ok_and(|inode| {
                inode.presence == Presence::Live && path::is_within(&inode.path, path)
            });
            if is_below {
                self.commit(&file).await?;
            }
        }
        Ok(())
    }

    /// Tries a rename. Returns false after concurrent changes.
    async fn rename_once(
        &self,
        from: &NamedZnode,
        to: &NamedZnode,
        kind: RenameKind,
    ) -> Result<bool, Errno> {
        let view = self.view_to_move(from).await?;
        let target_known = self.settled_znode(to.parent, &to.shown).await;
        let mut target = self.fetch(&to.path, target_known.as_ref()).await?;
        let session = self.znodes.service().session_id();
        let renamer = Renamer { session, now: nanoseconds(self.clock.wall()) };
        match &target {
            Some(_) if kind == RenameKind::NoReplace => return Err(Errno::EEXIST),
            Some(target) => check_kinds(view, self.view_of(to, target), target)?,
            None => {}
        }
        let Some(sources) = self.collect(&from.path, view).await? else { return Ok(false) };
        if view.is_leaf() && sources[0].is_directory() {
            // The next attempt asks for the type.
            self.drop_outdated_source(from, to, &sources[0]);
            return Ok(false);
        }
        let replaced = self.view.lock().inodes.find(to.parent, &to.shown).cloned();
        let saved = self.save_content(replaced);
        let operations = match &target {
            Some(target) if self.takes_data(to, target, view) => {
                replace_file(&sources[0], &to.path, &target.stat, renamer)
            }
            target => {
                let replaced = target.as_ref().map(|target| &target.stat);
                move_subtree(&sources, &to.path, replaced, renamer)
            }
        };
        let operations = operations.map_err(|_: NotOne| Errno::EXDEV)?;
        // If the target's data is set, its znode remains the same.
        let is_set = matches!(operations.first(), Some(RenameOperation::Set { .. }));
        if let Some(target) = target.as_mut().filter(|_| is_set && view == InodeView::File) {
            self.restrict_target(&to.path, target, &sources[0]).await;
        }
        let before = self.znodes.service().last_zxid();
        let moving = (self.renaming.read().await, self.hold_back(&sources));
        let tried = self.try_multi(&operations).await?;
        let saved = saved.await;
        let stats = match tried {
            Tried::Done(zxid, records) => new_stats(&operations, &records, zxid),
            Tried::Between => return Ok(false),
            Tried::Unknown => {
                if !self.was_renamed(from, &sources[0], to, is_set, before).await? {
                    return Ok(false);
                }
                HashMap::new()
            }
        };
        self.keep_saved(saved);
        let acl = target.map(|target| target.acl).filter(|_| is_set);
        match is_set {
            true => self.lifetimes.lock().deleted(&from.path),
            false => self.lifetimes.lock().moved(&from.path, &to.path, &stats),
        }
        self.drop_outdated_source(from, to, &sources[0]);
        let (replaced, moved) = self.move_inodes((from, to), &operations, &stats, acl);
        self.detach_files(replaced);
        self.move_files_below(&sources, &to.path, &stats);
        drop(moving);
        if let Some(moved) = moved.filter(|_| is_set && stats.contains_key(&to.path)) {
            self.store_moved(moved, &sources[0]).await;
        }
        Ok(true)
    }

    /// Returns whether a target remains the same znode and gets the data of a source with this
    /// view. Our own read-only files are deleted instead, since their ACL forbids a `setData`.
    fn takes_data(&self, to: &NamedZnode, target: &Znode, view: InodeView) -> bool {
        let rights = self.settings.identities.rights(&target.acl).owner;
        let is_read_only = !self.settings.identities.is_empty()
            && rights.intersects(Permissions::ADMIN)
            && !rights.intersects(Permissions::WRITE);
        view.is_leaf() && self.view_of(to, target) == view && !is_read_only
    }

    /// Gives inodes their new paths. Returns the replaced and the moved inode.
    fn move_inodes(
        &self,
        (from, to): (&NamedZnode, &NamedZnode),
        operations: &[RenameOperation],
        stats: &HashMap<String, Stat>,
        acl: Option<Arc<[Acl]>>,
    ) -> (Option<u64>, Option<u64>) {
        let mut view = self.view.lock();
        let replaced = view.inodes.rename(from.name(), to.name(), &to.path, stats, acl);
        for (path, acl) in new_acls(operations) {
            view.inodes.set_acl(path, &acl.into());
        }
        view.note_moved(&to.path);
        if view.take_survey() {
            self.wake_replayer();
        }
        (replaced, view.inodes.find(to.parent, &to.shown).map(|inode| inode.number))
    }

    /// Removes the permissions that the source lacks from a target before it gets the source's
    /// data. A multi cannot change an ACL, and a later change would let other users read a secret
    /// first.
    async fn restrict_target(&self, path: &str, target: &mut Znode, source: &MovedZnode) {
        let permissions = |acl: &[Acl]| u32::from(self.ownership(acl, false).permissions);
        let (before, wanted) = (permissions(&target.acl), permissions(&source.acl));
        if before & !wanted & 0o044 == 0 || target.acl.is_empty() {
            return;
        }
        let acl = self.with_mode(&target.acl, libc::S_IFREG | before & (wanted | 0o700));
        // If the mode cannot be stored, `store_moved` logs that.
        if self.znodes.set_acl(path, acl.clone(), Some(target.stat.aversion)).await.is_ok() {
            target.acl = acl.into();
        }
    }

    /// Delays requests about the inodes of znodes that are about to move. A request with the old
    /// path would conclude that the file was deleted.
    fn hold_back(&self, sources: &[MovedZnode]) -> Vec<Unsettled> {
        let view = self.view.lock();
        let inodes = sources.iter().flat_map(|source| view.inodes.at_path(&source.path));
        inodes.map(|inode| self.handles.unsettle(inode.number)).collect()
    }

    /// Expires the new name if the source's inode is outdated. The kernel gives the new name to the
    /// inode that it has looked up, even if another client has replaced that znode since.
    fn drop_outdated_source(&self, from: &NamedZnode, to: &NamedZnode, moved: &MovedZnode) {
        let mut effects = Vec::new();
        let mut view = self.view.lock();
        if let Some(held) = view.inodes.find(from.parent, &from.shown) {
            let (number, is_same) = (held.number, held.czxid() == moved.stat.czxid);
            if is_same && (held.view.is_directory() || !moved.is_directory()) {
                return;
            }
            view.inodes.vanish(number, is_same);
        }
        view.expire(vec![(to.parent, to.shown.clone())], &mut effects);
        drop(view);
        self.perform(&effects);
    }

    /// Returns the view of the source.
    async fn view_to_move(&self, from: &NamedZnode) -> Result<InodeView, Errno> {
        let known = self.settled_znode(from.parent, &from.shown).await;
        let held = {
            let view = self.view.lock();
            view.inodes.find(from.parent, &from.shown).map(|inode| inode.view)
        };
        match held.filter(|_| known.is_some()) {
            Some(view) => Ok(view),
            None => Ok(self.fetch(&from.path, None).await?.ok_or(Errno::ENOENT)?.view(None)),
        }
    }

    /// Updates the open files at and below the moved path, so that their next commit succeeds.
    fn move_files_below(&self, sources: &[MovedZnode], to: &str, stats: &HashMap<String, Stat>) {
        for source in sources {
            let path = format!("{to}{}", &source.path[sources[0].path.len()..]);
            if let Some(stat) = stats.get(&path) {
                self.move_files(&path, source.stat.version, stat.version);
            }
        }
    }

    /// Stores the source's metadata with a target whose data was replaced.
    async fn store_moved(&self, number: u64, source: &MovedZnode) {
        let stored = self.store(number, |znode| {
            let now = nanoseconds(natural_time(&znode.stat, false));
            let metadata = source.metadata(znode.stat.version, znode.stat.cversion, now);
            metadata.stored_in(&znode.acl)
        });
        if let Err(error) = stored.await {
            // The rename has succeeded and cannot be rolled back.
            tracing::info!(path = %source.path, ?error, "renamed without mode and times");
        }
    }

    /// Returns whether a rename whose reply was lost has succeeded. Another client may have moved
    /// the source instead, and only one of several concurrent renames must succeed.
    async fn was_renamed(
        &self,
        from: &NamedZnode,
        source: &MovedZnode,
        to: &NamedZnode,
        is_set: bool,
        before: Zxid,
    ) -> Result<bool, Errno> {
        // The next server may lag.
        let synced = self.znodes.sync(&from.path);
        let (source_now, target) =
            (self.znodes.stat(&from.path, false), self.znodes.stat(&to.path, false));
        synced.await.map_err(|error| errno::from_service(&error))?;
        match source_now.await {
            Ok(found) if found.czxid == source.stat.czxid => return Ok(false),
            Ok(_) | Err(Error::Service { code: ErrorCode::NoNode, .. }) => {}
            Err(error) => return Err(errno::from_service(&error)),
        }
        match target.await {
            Ok(found) if is_set && found.mzxid > before => Ok(true),
            Ok(found) if !is_set && found.czxid > before => Ok(true),
            Ok(_) | Err(Error::Service { code: ErrorCode::NoNode, .. }) => Err(Errno::ENOENT),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    /// Updates the version in a znode's open files after a rename.
    fn move_files(&self, path: &str, from_version: i32, to_version: i32) {
        let inodes: Vec<u64> =
            self.view.lock().inodes.at_path(path).map(|inode| inode.number).collect();
        for file in inodes.into_iter().flat_map(|inode| self.handles.files_of(inode)) {
            file.file.lock().moved(from_version, to_version);
        }
    }

    fn view_of(&self, place: &NamedZnode, znode: &Znode) -> InodeView {
        znode.view(self.view.lock().inodes.find(place.parent, &place.shown))
    }

    /// Sends the operations of a rename.
    async fn try_multi(&self, operations: &[RenameOperation]) -> Result<Tried, Errno> {
        let requests = operations.iter().map(RenameOperation::request).collect();
        match self.znodes.multi(requests).await {
            Ok((zxid, records)) => Ok(Tried::Done(zxid, records)),
            Err(Error::ConnectionLoss { .. }) => Ok(Tried::Unknown),
            Err(Error::MultiFailed {
                code:
                    ErrorCode::BadVersion
                    | ErrorCode::NoNode
                    | ErrorCode::NodeExists
                    | ErrorCode::NotEmpty,
                ..
            }) => {
                // If the new parent is missing, retrying is useless.
                let parent = operations.first().and_then(|first| match first {
                    RenameOperation::Create { path, .. } => path::parent(path),
                    _ => None,
                });
                match parent {
                    None => Ok(Tried::Between),
                    Some(parent) => match self.znodes.stat(parent, false).await {
                        Ok(_) => Ok(Tried::Between),
                        Err(error) => Err(errno::from_service(&error)),
                    },
                }
            }
            Err(Error::RequestTooLarge { .. }) => Err(Errno::EXDEV),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    /// Reads everything at and below a path, parents first. All requests of a level are sent before
    /// the first answer. Returns `None` if a znode was deleted meanwhile.
    async fn collect(&self, root: &str, view: InodeView) -> Result<Option<Vec<MovedZnode>>, Errno> {
        let mut sources = Vec::new();
        let mut level = vec![root.to_string()];
        let mut length = 0;
        while !level.is_empty() {
            if sources.len() + level.len() > ZNODES_MAX {
                return Err(Errno::EXDEV);
            }
            let asked: Vec<_> = level
                .drain(..)
                .map(|path| {
                    let data = self.znodes.get_data(&path, false);
                    let acl = self.znodes.get_acl(&path);
                    let children =
                        view.is_directory().then(|| self.znodes.get_children(&path, false));
                    (path, data, acl, children)
                })
                .collect();
            for (path, data, acl, children) in asked {
                let answers = async {
                    let (data, stat) = data.await?;
                    let (acl, _) = acl.await?;
                    let names = match children {
                        Some(children) => children.await?.0,
                        None => Vec::new(),
                    };
                    Ok((data, stat, acl, names))
                };
                let (data, stat, acl, names) = match answers.await {
                    Ok(answers) => answers,
                    Err(Error::Service { code: ErrorCode::NoNode, .. }) if path != root => {
                        return Ok(None);
                    }
                    Err(error) => return Err(errno::from_service(&error)),
                };
                level.extend(names.iter().map(|name| path::join(&path, name)));
                length += stat.data_length.max(0) as usize + path.len();
                if length > LENGTH_MAX {
                    return Err(Errno::EXDEV);
                }
                let mut source = MovedZnode { path, data, stat, acl };
                source.stat =
                    self.dated(&mut self.view.lock(), &source.path, stat, source.is_directory());
                sources.push(source);
            }
        }
        Ok(Some(sources))
    }

    /// Tries to exchange two files. Returns false after concurrent changes.
    async fn exchange(&self, one: &NamedZnode, other: &NamedZnode) -> Result<bool, Errno> {
        let (mut sources, mut views) = (Vec::with_capacity(2), Vec::with_capacity(2));
        for place in [one, other] {
            let known = self.settled_znode(place.parent, &place.shown).await;
            let znode = self.fetch(&place.path, known.as_ref()).await?.ok_or(Errno::ENOENT)?;
            views.push(self.view_of(place, &znode));
            sources.extend(self.collect(&place.path, InodeView::File).await?.unwrap_or_default());
        }
        if !views[0].is_leaf() || views[0] != views[1] {
            return Err(Errno::EINVAL);
        }
        let [first, second] = sources.as_slice() else { return Ok(false) };
        if first.stat.ephemeral_owner != second.stat.ephemeral_owner {
            return Err(Errno::EINVAL);
        }
        let operations = exchange_files(first, second).map_err(|_: NotOne| Errno::EINVAL)?;
        let stats = match self.try_multi(&operations).await? {
            Tried::Done(zxid, records) => new_stats(&operations, &records, zxid),
            Tried::Between => return Ok(false),
            // Repeating the exchange would undo it.
            Tried::Unknown => return Err(Errno::ETIMEDOUT),
        };
        self.view.lock().inodes.exchange(one.name(), other.name());
        for (place, moved) in [(one, second), (other, first)] {
            let inode = {
                let view = self.view.lock();
                view.inodes.find(place.parent, &place.shown).map(|inode| inode.number)
            };
            if let (Some(inode), Some(stat)) = (inode, stats.get(&place.path)) {
                self.move_files(&place.path, moved.stat.version, stat.version);
                self.store_moved(inode, moved).await;
            }
        }
        Ok(true)
    }
}

/// Checks the file types of source and target as rename(2) specifies.
fn check_kinds(source: InodeView, target: InodeView, target_znode: &Znode) -> Result<(), Errno> {
    match (source.is_directory(), target.is_directory()) {
        (false, true) => Err(Errno::EISDIR),
        (true, false) => Err(Errno::ENOTDIR),
        (true, true) => {
            let stat = &target_znode.stat;
            let empty = stat.num_children == 0 && stat.data_length == 0;
            if empty { Ok(()) } else { Err(Errno::ENOTEMPTY) }
        }
        (false, false) => Ok(()),
    }
}
