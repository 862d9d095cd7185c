//! Open files: `OPEN`, `READ`, `WRITE`, `FLUSH`, `FSYNC` and `RELEASE`. Requests are answered from
//! memory if possible.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use fuser::Errno;
use parking_lot::Mutex;
use znodefs::client::{Error, Operations};
use znodefs::{ErrorCode, Stat};

use super::create::{Opened, log_refusal, open_mode, wanted_to_open};
use super::lifetime::PendingDeletion;
use super::{Filesystem, status, value_length_max};
use crate::kernel::caller::Caller;
use crate::open_file::changes::Changes;
use crate::open_file::commit::{CommitError, CommittedValue};
use crate::open_file::handle_table::{ChangeOrder, FileHandle, Handle, LockMark, Unsettled};
use crate::open_file::{Commit, OpenFile, OpenMode, ReadStep, Value};
use crate::service::errno;
use crate::view::inode_table::{Inode, Presence, Znode};
use crate::view::value_cache::CachedValue;

/// How often an operation is retried in a new session.
const EXPIRIES_MAX: u32 = 3;

/// The immediate result of a read.
pub enum ReadNow {
    /// The bytes.
    Data(Bytes),
    /// Continue with [`Filesystem::read`].
    MustWait(Arc<FileHandle>),
}

/// The immediate result of a write.
pub enum WrittenNow {
    /// The data will be committed later.
    Taken,
    /// Call [`Filesystem::commit`] before the write returns.
    MustCommit(Arc<FileHandle>),
}

/// The work that remains after a release.
pub enum Closed {
    /// Nothing.
    Done,
    /// Continue with [`Filesystem::commit_released`].
    MustCommit(Arc<FileHandle>, Unsettled),
    /// Continue with [`Filesystem::end_closed`].
    MustEnd(PendingDeletion),
}

impl Filesystem {
    /// `OPEN`. Checks the session, permissions and znode, so that errors appear here.
    pub async fn open(&self, caller: Caller, number: u64, flags: i32) -> Result<Opened, Errno> {
        let mode = open_mode(flags);
        if mode.write {
            self.check_writable()?;
        }
        if status::is_status(number) {
            return self.open_status(number, mode);
        }
        // Determine the process now, while the thread certainly exists.
        let opener = if mode.write { caller.process() } else { caller.thread };
        self.handles.settled(number).await;
        self.commit_of_same_process(caller, number).await?;
        // An error concerns only the writer.
        let _ = self.commit_files(number, OpenFile::commits_at_open).await;
        let inode = self.inode(number)?;
        if inode.presence != Presence::Live {
            // The kernel then looks up the name again.
            return Err(Errno::ESTALE);
        }
        if !mode.write
            && !mode.synchronous
            && let Some(CachedValue { data, stat }) = self.known_value(&inode)
            && stat.aversion <= inode.znode.stat.aversion
        {
            self.check(caller, &inode.znode, false, wanted_to_open(flags))?;
            self.note_read(&inode, &stat, data.is_none());
            let file = OpenFile::new(mode, opener, Some(value_of(data, &stat)));
            return Ok(self.add_file(number, file, &stat));
        }
        let synced = mode.synchronous.then(|| self.znodes.sync(&inode.path));
        let (znode, value) = self.value_to_open(&inode, mode).await?;
        if let Some(synced) = synced {
            synced.await.map_err(|error| errno::from_service(&error))?;
        }
        let znode = match self.view.lock().inodes.update(number, znode) {
            Some(inode) if inode.presence == Presence::Live => inode.znode.clone(),
            _ => return Err(Errno::ESTALE),
        };
        if znode.stat.data_length != inode.znode.stat.data_length {
            // The event may arrive later, and fstat must not return the old length until then.
            self.forget_attributes(&inode.path);
        }
        self.check(caller, &znode, false, wanted_to_open(flags))?;
        Ok(self.add_file(number, OpenFile::new(mode, opener, value), &znode.stat))
    }

    /// Commits what the caller's process has written through other descriptors, since it expects to
    /// read that (git reads a pack while writing it).
    pub(super) async fn commit_of_same_process(
        &self,
        caller: Caller,
        number: u64,
    ) -> Result<(), Errno> {
        let files = self.handles.files_of(number);
        if files.iter().all(|file| !file.file.lock().is_changed()) {
            return Ok(());
        }
        let process = caller.process();
        for file in files {
            let is_own = file.file.lock().is_written_by(process);
            if is_own {
                self.commit(&file).await?;
            }
        }
        Ok(())
    }

    /// Returns the current znode, with its value if that will be read or appended to.
    async fn value_to_open(
        &self,
        inode: &Inode,
        mode: OpenMode,
    ) -> Result<(Option<Znode>, Option<Value>), Errno> {
        if !mode.read
            && !mode.synchronous
            && let Some(CachedValue { data, stat }) = self.recent_value(inode)
            && stat.aversion == inode.znode.stat.aversion
        {
            let (acl, null_data) = (inode.znode.acl.clone(), Some(data.is_none()));
            let value = (!mode.truncate).then(|| value_of(data, &stat));
            return Ok((Some(Znode { stat, acl, null_data }), value));
        }
        if mode.truncate {
            return Ok((self.fetch(&inode.path, Some(&inode.znode)).await?, None));
        }
        let asked = self.asking();
        match self.znodes.get_data(&inode.path, false).await {
            Ok((data, stat)) => {
                self.keep_value(asked, inode, CachedValue { data: data.clone(), stat });
                let (null_data, known) = (Some(data.is_none()), Some(&inode.znode));
                let znode = self.complete(&inode.path, stat, null_data, known, None).await?;
                Ok((znode, Some(value_of(data, &stat))))
            }
            Err(Error::Service { code: ErrorCode::NoNode, .. }) => Ok((None, None)),
            // If the file may be written but not read, changes apply to any value.
            Err(Error::Service { code: ErrorCode::NoAuth, .. }) if !mode.read => {
                Ok((self.fetch(&inode.path, Some(&inode.znode)).await?, None))
            }
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    /// Adds an open file of an inode whose znode has this stat.
    pub(super) fn add_file(&self, inode: u64, file: OpenFile, stat: &Stat) -> Opened {
        let is_stream = file.has_cursor();
        // Any close by a process releases its fcntl(2) locks on the file.
        let needs_flush = file.mode().write || self.locks.is_locked(inode);
        let OpenMode { synchronous, truncate, .. } = file.mode();
        let handle = FileHandle {
            inode,
            file: Mutex::new(file),
            order: ChangeOrder::default(),
            committing: tokio::sync::Mutex::default(),
            owner: self.own_session(stat),
            lock: LockMark::default(),
            synchronous,
            is_limit_logged: AtomicBool::new(false),
            has_other_name: AtomicBool::new(false),
        };
        if truncate {
            self.handles.note_change(&handle, true);
        }
        let handle = self.handles.insert(Handle::File(Arc::new(handle)));
        Opened { handle, is_stream, needs_flush }
    }

    /// `READ`, if no request to the servers is needed.
    pub fn read_now(&self, handle: u64, offset: u64, length: usize) -> Result<ReadNow, Errno> {
        match self.handles.get(handle).ok_or(Errno::EBADF)? {
            Handle::Directory(_) => Err(Errno::EISDIR),
            Handle::Status(text) => {
                let start = usize::try_from(offset).unwrap_or(usize::MAX).min(text.len());
                let end = start.saturating_add(length).min(text.len());
                Ok(ReadNow::Data(text.slice(start..end)))
            }
            Handle::File(file) => {
                self.check_lock(&file)?;
                let step = file.file.lock().read(offset, length);
                Ok(match step {
                    ReadStep::Data(data) => ReadNow::Data(data),
                    ReadStep::NeedsValue => ReadNow::MustWait(file),
                })
            }
        }
    }

    /// `READ` with the newest value.
    pub async fn read(
        &self,
        handle: &FileHandle,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, Errno> {
        let mut expiries = 0;
        loop {
            if let ReadStep::Data(data) = handle.file.lock().read(offset, length) {
                return Ok(data);
            }
            self.handles.settled(handle.inode).await;
            let inode = self.inode(handle.inode)?;
            if inode.presence != Presence::Live {
                let content = self.removed_file(handle.inode);
                handle.file.lock().detach(content);
                continue;
            }
            self.check_owner(handle)?;
            if !handle.synchronous
                && let Some(CachedValue { data, stat }) = self.known_value(&inode)
            {
                handle.file.lock().supply(value_of(data, &stat));
                continue;
            }
            let synced = handle.synchronous.then(|| self.znodes.sync(&inode.path));
            let asked = self.asking();
            let data = self.znodes.get_data(&inode.path, false);
            if let Some(synced) = synced {
                synced.await.map_err(|error| errno::from_service(&error))?;
            }
            match data.await {
                // Another znode with the same name is another file.
                Ok((data, stat)) if stat.czxid == inode.czxid() => {
                    self.note_read(&inode, &stat, data.is_none());
                    self.keep_value(asked, &inode, CachedValue { data: data.clone(), stat });
                    handle.file.lock().supply(value_of(data, &stat));
                }
                Ok(_) | Err(Error::Service { code: ErrorCode::NoNode, .. }) => {
                    self.view.lock().inodes.update(handle.inode, None);
                }
                // Continue in the new session.
                Err(Error::SessionExpired) if expiries < EXPIRIES_MAX => expiries += 1,
                Err(error) => return Err(errno::from_service(&error)),
            }
        }
    }

    /// Sets whether the next `WRITE` appends, which fcntl(2) can change. Returns the file if it
    /// must be committed before that write.
    pub fn set_append(&self, handle: u64, append: bool) -> Option<Arc<FileHandle>> {
        self.handles.file(handle).filter(|file| {
            let mut file = file.file.lock();
            file.set_append(append);
            !append && file.has_appended()
        })
    }

    /// `WRITE`: buffers the data. The only error is `EFBIG`, if the file becomes too long.
    pub fn write(&self, handle: u64, offset: u64, bytes: &[u8]) -> Result<WrittenNow, Errno> {
        let file = self.handles.file(handle).ok_or(Errno::EBADF)?;
        self.check_lock(&file)?;
        let length_max = self.length_max(file.inode)?;
        let written = file.file.lock().write(offset, bytes, length_max);
        written.map_err(|_| self.too_large(&file))?;
        self.handles.note_change(&file, false);
        Ok(match self.commits_at_once(&file) {
            true => WrittenNow::MustCommit(file),
            false => WrittenNow::Taken,
        })
    }

    /// Returns whether every change is committed before its call returns: with `O_SYNC` or
    /// `-o sync`, and for removed files, which need no server.
    pub(super) fn commits_at_once(&self, file: &FileHandle) -> bool {
        file.synchronous || self.settings.sync || file.file.lock().is_detached()
    }

    /// Returns the error for a file that becomes too long, and logs it once for each open file.
    pub(super) fn too_large(&self, file: &FileHandle) -> Errno {
        if !file.is_limit_logged.swap(true, Ordering::Relaxed)
            && let Ok(inode) = self.inode(file.inode)
        {
            self.log_limit(&inode);
        }
        Errno::EFBIG
    }

    pub(super) fn log_limit(&self, inode: &Inode) {
        let limit = self.limit_of(inode);
        let reason = format!(
            "value too large: limit {limit} bytes (mount with -o jute_maxbuffer=BYTES if the \
             servers' jute.maxbuffer is higher)"
        );
        log_refusal(&inode.path, &reason);
    }

    /// Returns the maximum length of the value of an inode's znode.
    pub(super) fn length_max(&self, inode: u64) -> Result<usize, Errno> {
        let view = self.view.lock();
        Ok(self.limit_of(view.inodes.get(inode).ok_or(Errno::ESTALE)?))
    }

    /// `FLUSH`: returns the file that must be committed, if any.
    pub fn flush_now(&self, caller: Caller, handle: u64) -> Option<Arc<FileHandle>> {
        let file = self.handles.file(handle)?;
        if !file.file.lock().is_changed() {
            // Another process may have started the commit, which close must wait for.
            let is_committing = file.committing.try_lock().is_err();
            return is_committing.then_some(file);
        }
        let process = caller.process();
        let is_last = || !caller.has_open(file.inode);
        let commits = file.file.lock().commits_at_flush(process, is_last);
        commits.then_some(file)
    }

    /// `FSYNC`: commits and catches up with the leader. A descriptor that has never written, like
    /// that of sync(1), commits the others.
    pub async fn fsync(&self, handle: u64) -> Result<(), Errno> {
        let Some(file) = self.handles.file(handle) else { return Ok(()) };
        self.commit(&file).await?;
        if file.order.last() == 0 {
            self.commit_files(file.inode, OpenFile::is_written).await?;
        }
        let inode = self.inode(file.inode)?;
        if inode.presence == Presence::Live {
            self.sync(&inode.path).await?;
            file.file.lock().synced();
        }
        Ok(())
    }

    pub(super) async fn sync(&self, path: &str) -> Result<(), Errno> {
        self.znodes.sync(path).await.map_err(|error| errno::from_service(&error))
    }

    /// `RELEASE`: the last descriptor was closed. Call it before processing the kernel's next
    /// request, so that a later open waits for the commit.
    pub fn release(&self, handle: u64) -> Closed {
        let Some(Handle::File(file)) = self.handles.remove(handle) else { return Closed::Done };
        if let Some(ending) = self.ending_of(handle, file.inode) {
            return Closed::MustEnd(ending);
        }
        // The commit of a killed process may still be pending.
        if !file.file.lock().is_changed() && file.committing.try_lock().is_ok() {
            return Closed::Done;
        }
        let unsettled = self.handles.unsettle(file.inode);
        Closed::MustCommit(file, unsettled)
    }

    /// Commits the remaining changes of a closed file. Errors can only be logged.
    pub async fn commit_released(&self, handle: &FileHandle, unsettled: Unsettled) {
        if let Err(error) = self.commit_in_order(handle, is_passing).await {
            let path = self.inode(handle.inode).map(|inode| inode.path);
            let path = path.as_deref().unwrap_or("unknown file");
            tracing::error!(
                %path, %error,
                "data written before close lost (close reports errors only to the process that \
                 opened the file; use fsync)"
            );
        }
        drop(unsettled);
    }

    /// Commits appends to files that are still open when the mount stops. Other changes may be half
    /// of a value, so their loss is only logged.
    pub async fn commit_at_stop(&self) {
        for file in self.handles.changed_files() {
            let is_appending = file.file.lock().is_appending();
            let is_committed = is_appending && self.commit(&file).await.is_ok();
            if !is_committed && let Ok(inode) = self.inode(file.inode) {
                tracing::warn!(path = %inode.path, "file still open; uncommitted changes lost");
            }
        }
    }

    /// Commits all pending changes of an open file with one `setData`.
    pub async fn commit(&self, handle: &FileHandle) -> Result<(), Errno> {
        self.commit_in_order(handle, is_passing).await.map_err(Errno::from)
    }

    /// Commits the selected open files of an inode for a caller who may not be their writer. After
    /// an error their changes remain, so that the writer's own close reports it too.
    pub(super) async fn commit_files(
        &self,
        inode: u64,
        select: impl Fn(&OpenFile) -> bool,
    ) -> Result<(), Errno> {
        let mut files = self.handles.files_of(inode);
        files.retain(|file| select(&file.file.lock()));
        files.sort_by_cached_key(|file| file.order.last());
        for file in files {
            match self.commit_in_order(&file, |_| true).await.map_err(Errno::from) {
                // A conflict or a lost lock concerns only the writer.
                Ok(()) | Err(Errno::ESTALE) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Commits an open file. A change of a part follows earlier truncations by other open files,
    /// which would erase it. `keeps` tells after which errors the changes remain pending.
    async fn commit_in_order(
        &self,
        handle: &FileHandle,
        keeps: fn(&CommitError) -> bool,
    ) -> Result<(), CommitError> {
        for other in self.handles.files_of(handle.inode) {
            let is_truncating = other.file.lock().is_truncating();
            if is_truncating
                && other.order.emptied_before(&handle.order)
                && handle.file.lock().is_modifying()
            {
                // Its own close reports the error.
                let _ = self.commit_alone(&other, |_| true).await;
            }
        }
        self.commit_alone(handle, keeps).await
    }

    async fn commit_alone(
        &self,
        handle: &FileHandle,
        keeps: fn(&CommitError) -> bool,
    ) -> Result<(), CommitError> {
        let _turn = handle.committing.lock().await;
        let Some(pending) = handle.file.lock().begin_commit() else { return Ok(()) };
        let mut expiries = 0;
        loop {
            let asked = self.asking();
            let inode = self.view.lock().inodes.get(handle.inode).cloned();
            let inode = match inode {
                Some(inode) if inode.presence == Presence::Live => inode,
                // The file was removed here and remains usable without a name.
                Some(inode) if inode.presence == Presence::Unlinked => {
                    self.commit_removed(handle, &inode, pending);
                    return Ok(());
                }
                _ => {
                    let keep = keeps(&CommitError::Gone).then(|| changes_of(pending));
                    handle.file.lock().fail_commit(keep);
                    return Err(CommitError::Gone);
                }
            };
            let outcome = match self.check_owner(handle) {
                Ok(()) => self.commit_as_creator(handle, &inode, &pending).await,
                Err(_) => Err(Error::SessionExpired.into()),
            };
            let error = match outcome {
                Ok(CommittedValue { value, stat }) => {
                    let committed = CachedValue { data: Some(value.data.clone()), stat };
                    self.view.lock().keep_committed(asked, &inode, committed, self.clock.now());
                    self.notify_other_files(handle, &value, matches!(pending, Commit::Replace(_)));
                    handle.file.lock().end_commit(value);
                    self.statistics.commits.fetch_add(1, Ordering::Relaxed);
                    self.note_stat(&inode, stat, Some(false));
                    if handle.has_other_name.load(Ordering::Relaxed) {
                        self.announce_own_change(&inode.path, stat.mzxid);
                    }
                    return Ok(());
                }
                Err(error) => error,
            };
            if error == CommitError::Service(Error::SessionExpired)
                && self.check_owner(handle).is_ok()
                && expiries < EXPIRIES_MAX
            {
                // Continue in the new session.
                expiries += 1;
                continue;
            }
            if matches!(&error, CommitError::Service(error) if error.code() == Some(ErrorCode::NoNode))
            {
                // The task of a rename may not have seen its earlier reply yet.
                drop(self.renaming.write().await);
                let inodes = &mut self.view.lock().inodes;
                let now = inodes.get(handle.inode);
                let elsewhere =
                    now.is_some_and(|now| now.path != inode.path || now.presence != Presence::Live);
                if elsewhere {
                    // It was renamed or removed during the commit.
                    continue;
                }
                inodes.update(handle.inode, None);
            }
            let keep = keeps(&error).then(|| changes_of(pending));
            handle.file.lock().fail_commit(keep);
            return Err(error);
        }
    }

    /// Passes a committed value to the inode's other open files, except those that have emptied it
    /// since.
    fn notify_other_files(&self, handle: &FileHandle, value: &Value, is_whole: bool) {
        for other in self.handles.files_of(handle.inode) {
            if !std::ptr::eq(&*other, handle) && other.order.emptied_before(&handle.order) {
                other.file.lock().other_committed(value, is_whole);
            }
        }
    }

    pub(super) fn limit_of(&self, inode: &Inode) -> usize {
        value_length_max(self.znodes.service().request_length_max(), &inode.path)
    }

    /// Checks that the file is still usable: its session may have ended, with its ephemeral znode
    /// or lock.
    fn check_owner(&self, handle: &FileHandle) -> Result<(), Errno> {
        self.check_lock(handle)?;
        match handle.owner {
            Some(owner) if owner != self.znodes.service().session_id() => Err(Errno::ESTALE),
            _ => Ok(()),
        }
    }

    /// Records the stat of a value that a program reads, so that others see the same length.
    fn note_read(&self, inode: &Inode, stat: &Stat, is_null: bool) {
        if inode.znode.stat.mzxid < stat.mzxid {
            self.note_stat(inode, *stat, Some(is_null));
        }
    }

    /// Records the stat after a write to an inode's znode.
    pub(super) fn note_stat(&self, inode: &Inode, stat: Stat, null_data: Option<bool>) {
        let inodes = &mut self.view.lock().inodes;
        if let Some(known) = inodes.get(inode.number) {
            let mut znode = known.znode.clone();
            znode.null_data = null_data;
            // The version belongs to the cached ACL, which may be outdated.
            znode.stat = Stat { aversion: znode.stat.aversion, ..stat };
            inodes.update(inode.number, Some(znode));
        }
    }
}

impl From<CommitError> for Errno {
    fn from(error: CommitError) -> Errno {
        match error {
            CommitError::TooLarge => Errno::EFBIG,
            CommitError::Stale | CommitError::Gone => Errno::ESTALE,
            // The file existed when it was opened.
            CommitError::Service(error) if error.code() == Some(ErrorCode::NoNode) => Errno::ESTALE,
            CommitError::Service(error) => errno::from_service(&error),
        }
    }
}

fn value_of(data: Option<Bytes>, stat: &Stat) -> Value {
    /// The maximum length of values to copy, so that an open file does not keep a large network
    /// buffer alive.
    const COPIED_MAX: usize = 16 * 1024;
    let data = match data {
        Some(data) if data.len() <= COPIED_MAX => Bytes::copy_from_slice(&data),
        data => data.unwrap_or_default(),
    };
    Value { data, version: stat.version }
}

/// Returns whether a later attempt may succeed.
fn is_passing(error: &CommitError) -> bool {
    matches!(error, CommitError::Service(Error::TimedOut { .. } | Error::ConnectionLoss { .. }))
}

fn changes_of(commit: Commit) -> Changes {
    match commit {
        Commit::Replace(data) => {
            let mut changes = Changes::truncation(0);
            changes.write(0, &data);
            changes
        }
        Commit::Modify { changes, .. } | Commit::ReadModify { changes, .. } => changes,
    }
}
