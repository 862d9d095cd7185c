//! Changing attributes: `SETATTR` for truncate, touch, chmod and chown.

use std::sync::Arc;

use fuser::{Errno, FileAttr, TimeOrNow};
use znodefs::client::{Error, Operations};
use znodefs::{Acl, ErrorCode};

use super::{Filesystem, status, want};
use crate::kernel::caller::{Caller, Capability};
use crate::metadata::{Metadata, Times, nanoseconds};
use crate::open_file::changes::Changes;
use crate::open_file::commit::{CommitError, modify};
use crate::service::errno;
use crate::view::inode_table::{Inode, InodeView, Presence, Znode};

/// The attributes to change; `None` keeps them.
#[derive(Clone, Copy, Debug, Default)]
pub struct AttributeChange {
    /// Permission bits.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Length.
    pub size: Option<u64>,
    /// The access time.
    pub atime: Option<TimeOrNow>,
    /// The modification time.
    pub mtime: Option<TimeOrNow>,
}

impl AttributeChange {
    /// Returns whether a time must be stored, as opposed to one that results from a touch.
    fn sets_times(&self) -> bool {
        let is_other = |time: Option<TimeOrNow>| time.is_some_and(|time| time != TimeOrNow::Now);
        is_other(self.atime)
            || is_other(self.mtime)
            || (self.atime.is_some() && self.mtime.is_none())
    }

    /// Returns whether to change the owner or mode.
    fn sets_ownership(&self) -> bool {
        self.mode.is_some() || self.uid.is_some() || self.gid.is_some()
    }
}

impl Filesystem {
    /// `SETATTR`. `handle` is the open file for ftruncate.
    pub async fn setattr(
        &self,
        caller: Caller,
        number: u64,
        handle: Option<u64>,
        change: AttributeChange,
    ) -> Result<FileAttr, Errno> {
        if status::is_status(number) {
            return Err(Errno::EPERM);
        }
        self.check_writable()?;
        if change.sets_ownership() {
            self.set_ownership(caller, number, change).await?;
        }
        if change.sets_times() && !self.owns(caller, &self.inode(number)?.znode) {
            return Err(Errno::EPERM);
        }
        if let Some(size) = change.size {
            match handle.and_then(|handle| self.handles.file(handle)) {
                Some(file) => self.truncate_open(&file, size).await?,
                None => self.truncate(caller, number, size).await?,
            }
        } else if change.mtime == Some(TimeOrNow::Now) {
            self.touch(caller, number).await?;
        }
        if change.sets_times() {
            self.set_times(number, change).await?;
        }
        Ok(self.seen_by(caller, handle, self.getattr(number).await?))
    }

    /// ftruncate: committed together with the writes of the open file.
    async fn truncate_open(
        &self,
        file: &Arc<crate::open_file::handle_table::FileHandle>,
        size: u64,
    ) -> Result<(), Errno> {
        let must_commit = file.file.lock().has_appended();
        if must_commit {
            self.commit(file).await?;
        }
        let length_max = self.length_max(file.inode)?;
        let truncated = file.file.lock().truncate(size, length_max);
        truncated.map_err(|_| self.too_large(file))?;
        self.handles.note_change(file, size == 0);
        if self.commits_at_once(file) { self.commit(file).await } else { Ok(()) }
    }

    /// truncate: committed immediately.
    async fn truncate(&self, caller: Caller, number: u64, size: u64) -> Result<(), Errno> {
        self.handles.settled(number).await;
        self.commit_of_same_process(caller, number).await?;
        let inode = self.live_inode(number)?;
        if inode.view.is_directory() {
            return Err(Errno::EISDIR);
        }
        self.check(caller, &inode.znode, false, want::WRITE)?;
        let length_max = self.limit_of(&inode);
        let size = usize::try_from(size).ok().filter(|size| *size <= length_max);
        let Some(size) = size else {
            self.log_limit(&inode);
            return Err(Errno::EFBIG);
        };
        let changes = Changes::truncation(size);
        match modify(&self.znodes, &inode.path, &changes, None, length_max).await {
            Ok(committed) => self.note_stat(&inode, committed.stat, Some(false)),
            Err(CommitError::Service(error)) => return Err(errno::from_service(&error)),
            Err(CommitError::TooLarge) => return Err(Errno::EFBIG),
            Err(CommitError::Stale | CommitError::Gone) => return Err(Errno::ESTALE),
        }
        for file in self.handles.files_of(number) {
            let mut file = file.file.lock();
            if file.mode().write && file.is_opened_by(caller.process()) {
                file.forget_value();
            }
        }
        Ok(())
    }

    /// Sets the same data again, which notifies watchers. This is unnecessary if an open file has
    /// just created the znode or has pending changes.
    async fn touch(&self, caller: Caller, number: u64) -> Result<(), Errno> {
        let inode = self.inode(number)?;
        if inode.presence != Presence::Live {
            return Ok(());
        }
        let files = self.handles.files_of(number);
        let busy = |file: &crate::open_file::OpenFile| file.is_new() || file.is_changed();
        let has_times = Metadata::of(&inode.znode.acl).times.is_some();
        if !has_times && files.iter().any(|file| busy(&file.file.lock())) {
            return Ok(());
        }
        if !self.owns(caller, &inode.znode) {
            self.check(caller, &inode.znode, inode.view.is_directory(), want::WRITE)?;
        }
        let (data, stat) = self
            .znodes
            .get_data(&inode.path, false)
            .await
            .map_err(|error| errno::from_service(&error))?;
        let null_data = Some(data.is_none());
        match self.znodes.set_data(&inode.path, data, Some(stat.version)).await {
            Ok(touched) => {
                files.iter().for_each(|file| file.file.lock().moved(stat.version, touched.version));
                self.note_stat(&inode, touched, null_data);
            }
            // Another client has changed the file, or the outcome is unknown, which does not
            // matter.
            Err(
                Error::Service { code: ErrorCode::BadVersion, .. } | Error::ConnectionLoss { .. },
            ) => {}
            Err(error) => return Err(errno::from_service(&error)),
        }
        Ok(())
    }

    /// `chmod` and `chown`. With credentials, the ACL follows the mode.
    async fn set_ownership(
        &self,
        caller: Caller,
        number: u64,
        change: AttributeChange,
    ) -> Result<(), Errno> {
        let inode = self.inode(number)?;
        self.check_ownership_change(caller, &inode, change)?;
        let has_credentials = !self.settings.identities.is_empty();
        if has_credentials {
            // Commit earlier writes before the new ACL applies (cp -p, install).
            self.commit_of_same_process(caller, number).await?;
            self.handles.files_of(number).iter().for_each(|file| file.file.lock().mode_changed());
        }
        let type_bits = match inode.view {
            InodeView::Directory | InodeView::AsDirectory => libc::S_IFDIR,
            InodeView::File | InodeView::Data => libc::S_IFREG,
            InodeView::Link => libc::S_IFLNK,
        };
        let settings = &self.settings;
        let changed = self.store(number, |znode| {
            let acl = match change.mode {
                Some(mode) => self.with_mode(&znode.acl, mode & 0o7777 | type_bits),
                None => znode.acl.to_vec(),
            };
            let mut metadata = Metadata::of(&acl);
            if change.mode.is_none() && type_bits == libc::S_IFREG {
                metadata.mode = metadata.mode.map(without_set_id);
            }
            if let Some(uid) = change.uid {
                metadata.uid = (uid != settings.uid).then_some(uid);
            }
            if let Some(gid) = change.gid {
                metadata.gid = (gid != settings.gid).then_some(gid);
            }
            metadata.stored_in(&acl)
        });
        match changed.await {
            // Without credentials, the mount cannot exclude other clients.
            Err(Errno::EACCES | Errno::EINVAL) if !has_credentials && !settings.strict_chmod => {
                Ok(())
            }
            result => result,
        }
    }

    /// Checks whether the caller may change the mode, owner or group. The owner cannot give the
    /// file to another user or to a group of others; root can.
    fn check_ownership_change(
        &self,
        caller: Caller,
        inode: &Inode,
        change: AttributeChange,
    ) -> Result<(), Errno> {
        let before = self.ownership(&inode.znode.acl, inode.view.is_directory());
        let gives_away = change.uid.is_some_and(|uid| uid != before.uid);
        let changes_group = change.gid.is_some_and(|gid| gid != before.gid);
        let is_allowed = caller.uid == 0
            || self.owns(caller, &inode.znode)
                && !gives_away
                && change.gid.is_none_or(|gid| !changes_group || caller.is_in_group(gid))
            || change.mode.is_none() && caller.is_capable(Capability::Chown, before.uid);
        let cannot_be_kept = gives_away
            || changes_group
            || change.mode.is_some() && self.settings.identities.is_empty();
        if !is_allowed || (self.settings.strict_chmod && cannot_be_kept) {
            return Err(Errno::EPERM);
        }
        Ok(())
    }

    /// Stores times set by a program, which apply after all earlier writes.
    async fn set_times(&self, number: u64, change: AttributeChange) -> Result<(), Errno> {
        self.commit_files(number, |_| true).await?;
        let inode = self.inode(number)?;
        let is_directory = inode.view.is_directory();
        let now = self.clock.wall();
        let stored = self.store(number, |znode| {
            let mut metadata = Metadata::of(&znode.acl);
            let stat = self.dated(&mut self.view.lock(), &inode.path, znode.stat, is_directory);
            let (modified, accessed) = metadata.times(&stat, is_directory);
            let new = |asked, old| match asked {
                Some(TimeOrNow::SpecificTime(time)) => nanoseconds(time),
                Some(TimeOrNow::Now) => nanoseconds(now),
                None => nanoseconds(old),
            };
            metadata.times = Some(Times {
                // After a touch, the natural time is correct.
                modified: new(change.mtime.filter(|time| *time != TimeOrNow::Now), modified),
                accessed: new(change.atime, accessed),
                version: znode.stat.version,
                cversion: znode.stat.cversion,
            });
            metadata.stored_in(&znode.acl)
        });
        match stored.await {
            // The ACL permits writing the znode, but not storing metadata.
            Err(Errno::EACCES | Errno::EINVAL) => Ok(()),
            result => result,
        }
    }

    /// Changes the metadata in the ACL of an inode's znode. Removed files store nothing.
    pub(super) async fn store(
        &self,
        number: u64,
        change: impl Fn(&Znode) -> Vec<Acl>,
    ) -> Result<(), Errno> {
        let inode = self.inode(number)?;
        if inode.presence != Presence::Live {
            return Ok(());
        }
        let mut known = inode.znode.clone();
        loop {
            if known.acl.is_empty() {
                // The ACL may not even be readable.
                return Err(Errno::EACCES);
            }
            let acl = change(&known);
            if *acl == *known.acl {
                return Ok(());
            }
            let was_set = self.set_acl(&inode, acl, known.stat.aversion).await?;
            let now = self.inode(number)?.znode.stat;
            // Times are valid for one version of the data.
            if was_set && (now.version, now.cversion) == (known.stat.version, known.stat.cversion) {
                return Ok(());
            }
            known = self.fetch(&inode.path, None).await?.ok_or(Errno::ENOENT)?;
        }
    }

    /// Sets an ACL on condition of its version. Returns false after a concurrent change or a lost
    /// reply.
    pub(super) async fn set_acl(
        &self,
        inode: &Inode,
        acl: Vec<Acl>,
        aversion: i32,
    ) -> Result<bool, Errno> {
        match self.znodes.set_acl(&inode.path, acl.clone(), Some(aversion)).await {
            Ok(stat) => {
                let mut view = self.view.lock();
                let null_data =
                    view.inodes.get(inode.number).and_then(|known| known.znode.null_data);
                // It is unknown how the servers have expanded an `auth` entry.
                let expanded = acl.iter().any(|acl| acl.scheme == "auth");
                if !expanded {
                    let znode = Znode { stat, acl: acl.into(), null_data };
                    view.inodes.update(inode.number, Some(znode));
                }
                drop(view);
                self.forget_attributes(&inode.path);
                Ok(true)
            }
            Err(
                Error::Service { code: ErrorCode::BadVersion, .. } | Error::ConnectionLoss { .. },
            ) => Ok(false),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    pub(super) fn live_inode(&self, number: u64) -> Result<Inode, Errno> {
        let inode = self.inode(number)?;
        if inode.presence == Presence::Live { Ok(inode) } else { Err(Errno::ESTALE) }
    }
}

/// Clears the bits that chown(2) clears.
fn without_set_id(mode: u32) -> u32 {
    let group = if mode & libc::S_IXGRP == 0 { 0 } else { libc::S_ISGID };
    mode & !(libc::S_ISUID | group)
}
