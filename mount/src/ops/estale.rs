//! Requests about inodes that another client has renamed or removed.
//!
//! Suppose that host A runs `mv f f.bak`, and then host B runs `echo new > f`. The kernel on B may
//! still have the dentry `f`, and its request names only the inode. A request through a descriptor
//! should use that inode, but a request through the path `f` must not. So the mount *refuses* the
//! request with `ESTALE`, and the kernel resolves the path again.
//!
//! [`policy`] decides which requests are refused. This file gathers its inputs and acts on it.

mod policy;
pub(super) mod retries;

use std::ffi::OsStr;
use std::time::Duration;

use fuser::{Errno, FileType};
use znodefs_client::Operations;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_THREAD};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::view::renames::{DentryState, LATE_REQUEST};
use znodefs_mount_core::znode::Content;
use znodefs_wire::ErrorCode::NoNode;
use znodefs_wire::path;

use super::Filesystem;
use super::cacheable::{self, LookupOutcome, Validity, has_lost_its_name};
use super::directories::ListingValidity;
use super::files::{self, Opened};
use super::lookup::refresh::{NO_INODE, refresh_all};
use super::lookup::{self, LookupReply, retry_if_renamed};
use crate::caller::Caller;
use crate::caller::processes::{inspect, inspect_thread};
use crate::failure::{Failure, Result, require};
use policy::Refuse;
pub(crate) use policy::Request;
use retries::{EstaleRetry, Purpose, Reached};

/// The maximum number of attempts while others rename or replace the file of a change.
const ATTEMPTS_MAX: usize = 100;

/// How long an `ESTALE` reply waits for old dentries to expire. The limit prevents a deadlock if
/// the calling thread holds a directory's lock, which the expiry needs.
const EXPIRY_WAIT_MAX: Duration = Duration::from_millis(100);

/// Decides on `ESTALE` for one FUSE request. It copies the state of the thread's ESTALE retry when
/// the request arrives. So the decision does not change if the request is slow, or if another
/// caller with `NO_THREAD` changes the shared state.
pub(crate) struct EstaleCheck<'a> {
    fs: &'a Filesystem,
    caller: Caller,
    time: Duration,
    retry: EstaleRetry,
}

impl EstaleCheck<'_> {
    pub(crate) fn new(fs: &Filesystem, caller: Caller) -> EstaleCheck<'_> {
        EstaleCheck { fs, caller, time: fs.tree.now(), retry: fs.estale_retries.of(caller.thread) }
    }

    /// Runs a read-only request, or fails with `ESTALE` if it may have come through an outdated
    /// dentry.
    pub(crate) async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        request: Request,
        inode: InodeNo,
        call: impl Fn() -> F,
    ) -> Result<T> {
        let was_removed = has_lost_its_name(self.fs, inode);
        // `retry_if_renamed` retries after `ESTALE`. The policy's `ESTALE` must reach the kernel,
        // so it is wrapped in `Ok`.
        let attempt = || async {
            match self.check(request, inode, self.dentry_state(request, inode), &[inode]).await {
                Ok(()) => call().await.map(Ok),
                Err(refusal) => Ok(Err(refusal)),
            }
        };
        let result = match retry_if_renamed(self.fs, inode, attempt).await {
            Ok(Err(refusal)) => return Err(refusal),
            result => result.flatten(),
        };

        let has_found_removal = match request {
            Request::Open => matches!(result, Err(Failure::Outdated(_))),
            _ => !was_removed && has_lost_its_name(self.fs, inode),
        };
        if has_found_removal {
            self.check(request, inode, DentryState::Removed, &[inode]).await?;
        }

        if request == Request::Open
            && !result.as_ref().is_err_and(|failure| failure.errno() == Errno::ESTALE)
        {
            self.fs.estale_retries.end(self.caller.thread);
        }
        result
    }

    /// Runs a change of these inodes or of their entries. Fails with `ESTALE` if the caller's path
    /// may lead to other inodes by now.
    pub(crate) async fn change<T, F: Future<Output = Result<T>>>(
        &self,
        request: Request,
        inodes: &[InodeNo],
        call: impl Fn() -> F,
    ) -> Result<T> {
        let fs = self.fs;
        // A rename names two directories, and its ESTALE retry may have looked up only one of them:
        // the other path may start at a working directory. So prefer the directory that shows the
        // retry.
        let suspect = inodes
            .iter()
            .filter(|inode| self.dentry_state(request, **inode) != DentryState::Current);
        if let Some(&inode) = suspect.max_by_key(|inode| self.is_retried(request, **inode)) {
            self.check(request, inode, self.dentry_state(request, inode), inodes).await?;
        }

        let mut result = Err(Errno::EBUSY.into());
        for _ in 0..ATTEMPTS_MAX {
            let live = inodes.iter().filter_map(|inode| fs.cache.live_inode(*inode).ok());
            let before: Vec<_> = live.collect();
            let attempt = match call().await {
                Err(failure)
                    if failure.code() == Some(NoNode) || failure.errno() == Errno::ENOENT =>
                {
                    refresh_all(fs, &before).await.and(Err(failure))
                }
                attempt => attempt,
            };
            let Err(Failure::Outdated(inode)) = attempt else {
                result = attempt;
                break;
            };
            // If only an entry of the directory is outdated, the next attempt finds the new entry
            // by its name. `ESTALE` is then needed only so that the kernel does not treat the wrong
            // inode as removed.
            let is_entry = !inodes.contains(&inode);
            if !(inode == NO_INODE || is_entry && self.purpose() > Some(Purpose::Read)) {
                self.check(request, inode, DentryState::Old, inodes).await?;
            }
        }

        fs.estale_retries.end(self.caller.thread);
        result
    }

    /// `LOOKUP`.
    pub(crate) async fn look_up(&self, parent: InodeNo, name: &OsStr) -> Result<LookupOutcome> {
        let EstaleCheck { fs, caller, .. } = *self;
        let was_current = self.dentry_state(Request::Change, parent) == DentryState::Current;
        let is_retrying = self.purpose().is_some() && Box::pin(self.prepare_retry()).await;
        let lookup = Box::pin(self.find(parent, name));
        let outcome = cacheable::looked_up(fs, caller, (parent, name), lookup).await?;

        let is_current =
            was_current && self.dentry_state(Request::Change, parent) == DentryState::Current;
        if !is_current && fs.tree.now() > self.time + LATE_REQUEST / 2 {
            // This `LOOKUP` was slow. Extend the time during which the directory counts as reached
            // by an old dentry, so that the system call's last request still gets `ESTALE`.
            fs.cache.lock().record(Outcome::ReachedByOldName(parent));
        }

        let is_sound = is_current || self.reached(parent).is_some();
        let record = |found| {
            if is_retrying {
                fs.estale_retries.looked_up(caller.thread, found, is_sound, fs.tree.now());
            }
        };
        let LookupOutcome::Found(entry, validity) = outcome else {
            record(None);
            return self.check_absence(parent, name).await.map(|()| outcome);
        };
        let found = entry.inode();
        record(Some(found));

        if !is_retrying && fs.cache.lock().has_two_names(found) {
            let checked = self.check(Request::NewName, found, DentryState::Old, &[]).await;
            if let Err(refusal) = checked {
                // The kernel will not get the entry, so take back its lookup.
                fs.forget(found, 1);
                return Err(refusal);
            }
        }

        // Without cached attributes, a stat(2) through an old dentry sends a `GETATTR`, which can
        // get `ESTALE`.
        let validity = if is_current && !is_retrying { validity } else { Validity::default() };
        Ok(LookupOutcome::Found(entry, validity))
    }

    /// Looks a name up. In the ESTALE retry of an open it also reads the value, which a second
    /// remote `mv t f` could replace before the `OPEN` arrives.
    async fn find(&self, parent: InodeNo, name: &OsStr) -> Result<LookupReply> {
        let EstaleCheck { fs, caller, .. } = *self;
        let opens = self.purpose().is_some() && self.retry.files.iter().any(|file| name == &**file);
        let mut attempts = 1..ATTEMPTS_MAX;
        loop {
            let entry = lookup::lookup(fs, caller, parent, name).await?;
            let number = entry.inode();
            if !opens || entry.attributes.kind != FileType::RegularFile || !fs.tree.is_connected() {
                return Ok(entry);
            }
            match Box::pin(files::newest_content(fs, &fs.cache.inode(number)?)).await {
                Ok(Some(Content { data, .. })) => {
                    fs.estale_retries.keep_value(caller.thread, number, data.unwrap_or_default());
                    return Ok(entry);
                }
                Ok(None) if attempts.next().is_some() => fs.forget(number, 1),
                // Ignore a failed read here: the `OPEN` gets the error itself.
                _ => return Ok(entry),
            }
        }
    }

    /// Brings the mount up to date for a lookup of an ESTALE retry, since Linux retries only once.
    /// Returns false if that is impossible.
    async fn prepare_retry(&self) -> bool {
        let fs = self.fs;
        // In an outage, a read is answered from memory.
        if !fs.tree.is_connected() && self.purpose() != Some(Purpose::Change) {
            return self.purpose() == Some(Purpose::Read);
        }
        if self.purpose() > Some(Purpose::Read) && fs.tree.catch_up().await.is_err() {
            return false;
        }
        let suspect = fs.cache.lock().unproven_renames();
        for number in suspect {
            // Ignore errors: if the system call needs this file, its own request gets them.
            let _ = files::prove_rename(fs, number).await;
        }
        true
    }

    /// Decides whether a `LOOKUP` that finds nothing in a renamed or removed directory gets
    /// `ESTALE`.
    ///
    /// After a rename, the lookup does not get it if the kernel may have the entry's dentry. Linux
    /// 6.12 would only drop that dentry (`fuse_dentry_revalidate`) and look in the same directory
    /// again. The mount would mistake the second lookup for the ESTALE retry.
    async fn check_absence(&self, parent: InodeNo, entry: &OsStr) -> Result<()> {
        let name = self.dentry_state(Request::Absent, parent);
        let may_have_entry = || {
            self.fs
                .cache
                .inodes()
                .iter()
                .any(|inode| inode.parent == parent && entry == &*inode.name)
        };
        if matches!(name, DentryState::Old | DentryState::Expired) && may_have_entry() {
            return Ok(());
        }
        self.check(Request::Absent, parent, name, &[parent]).await
    }

    /// `OPEN`. Only an ESTALE retry may open a removed file.
    pub(crate) async fn open(&self, inode: InodeNo, flags: i32) -> Result<Opened> {
        let _pending = files::PendingOpen::begin(self.fs, inode);
        let is_removed = || self.fs.cache.live_inode(inode).is_err();
        match cacheable::open(self.fs, self.caller, inode, flags).await {
            Err(failure) if failure.errno() == Errno::ESTALE && is_removed() => {
                Box::pin(self.open_removed(inode, flags)).await
            }
            opened => opened,
        }
    }

    async fn open_removed(&self, inode: InodeNo, flags: i32) -> Result<Opened> {
        let EstaleCheck { fs, caller, .. } = *self;
        let mode = fs.access.open_mode(flags);
        let removed = fs.cache.inode(inode)?;
        let request = if mode.write { Request::Change } else { Request::Open };
        if !self.is_retried(request, inode) {
            return Err(Failure::Outdated(inode));
        }

        let is_held = self.reached(inode) == Some(Reached::Removed);
        let is_fresh = fs.tree.options().fresh;
        match self.retry.values.get(&inode) {
            // Prefer the last cached content to the value from the retry's lookup, since a program
            // may have seen the newer one.
            Some(_) if !is_fresh && fs.cache.lock().last_content(&removed).is_some() => {}
            Some(value) => fs.cache.lock().keep_removed(&removed, value.clone()),
            None if is_held || !is_fresh => {}
            // With `-o fresh`, the cached content will not do: it may be older than this open(2).
            None if mode.read => self.refuse_if(Refuse::Always, request, inode, &[inode]).await?,
            None => require(removed.lifecycle.is_superseded(), Errno::ENOENT)?,
        }

        let opened = files::open_removed(fs, caller, inode, flags).await;
        if opened.as_ref().is_err_and(|failure| failure.errno() == Errno::ESTALE) {
            // The removed file's value is unknown. The recorded ESTALE retry may belong to an
            // earlier system call, so prepare for a new one.
            self.refuse_if(Refuse::Always, request, inode, &[inode]).await?;
        }
        opened
    }

    /// `OPENDIR`. Only an ESTALE retry may open a removed directory.
    pub(crate) async fn opendir(&self, inode: InodeNo) -> Result<(HandleNo, ListingValidity)> {
        let (handle, validity) = cacheable::opendir(self.fs, self.caller, inode).await?;
        if has_lost_its_name(self.fs, inode) && self.reached(inode).is_none() {
            self.fs.listings.release(handle);
            return Err(Failure::Outdated(inode));
        }
        Ok((handle, validity))
    }

    fn purpose(&self) -> Option<Purpose> {
        self.retry.purpose(self.time)
    }

    fn reached(&self, inode: InodeNo) -> Option<Reached> {
        self.retry.reached(inode, self.time)
    }

    /// Returns whether a request about an inode belongs to the thread's ESTALE retry.
    fn is_retried(&self, request: Request, inode: InodeNo) -> bool {
        let is_reached = self.reached(inode).is_some();
        match request {
            Request::Change | Request::SetAttributes => {
                is_reached && self.purpose() != Some(Purpose::Read)
            }
            // The kernel also checks the permissions of `.` and `..`, for which it sends no lookup.
            Request::Attributes if self.purpose().is_some() && self.fs.access.is_shared() => {
                is_reached
                    || self.fs.cache.inode(inode).is_ok_and(|inode| inode.shape.is_directory())
            }
            _ => is_reached,
        }
    }

    /// Returns the state of the dentries that lead to an inode.
    fn dentry_state(&self, request: Request, inode: InodeNo) -> DentryState {
        let Filesystem { cache, tree, .. } = self.fs;
        // A dentry that has just expired does not matter with `-o fresh`, which looks up each
        // component during the call. It does not matter for a read in an outage either, since the
        // ESTALE retry could learn nothing new.
        let is_change = matches!(request, Request::Change | Request::SetAttributes);
        let matters = || !tree.options().fresh && (is_change || tree.is_connected());
        match cache.lock().dentry_state(inode, self.retry.refused_at) {
            DentryState::Expired if !matters() => DentryState::Current,
            state => state,
        }
    }

    /// Applies the [`policy`] to an inode. `named` are the inodes of the request.
    async fn check(
        &self,
        request: Request,
        inode: InodeNo,
        name: DentryState,
        named: &[InodeNo],
    ) -> Result<()> {
        match policy::refusal(request, name, self.is_retried(request, inode)) {
            Refuse::Never => Ok(()),
            condition => Box::pin(self.refuse_if(condition, request, inode, named)).await,
        }
    }

    /// Fails with `ESTALE` if the caller meets the condition, and records that its ESTALE retry
    /// follows.
    async fn refuse_if(
        &self,
        condition: Refuse,
        request: Request,
        inode: InodeNo,
        named: &[InodeNo],
    ) -> Result<()> {
        let fs = self.fs;
        let thread = self.caller.thread;
        let processes = &fs.locks.processes;
        let is_retryable =
            || inspect(processes, move |processes| processes.only_creates(thread) == Some(false));
        let only_reads = || inspect(processes, move |processes| processes.only_reads(thread));
        let refuses = match condition {
            Refuse::Never => false,
            Refuse::Always => true,
            _ if thread == NO_THREAD => false,
            Refuse::IfVisible => true,
            Refuse::UnlessDescriptor => is_by_path(fs, self.caller, inode).await,
            Refuse::IfPath => {
                inspect(processes, move |processes| processes.has_path_argument(thread)).await
            }
            Refuse::IfRetryable => is_retryable().await,
            Refuse::IfRetryableChange => is_retryable().await && !only_reads().await,
        };
        if !refuses {
            return Ok(());
        }

        let purpose = match request {
            Request::Change | Request::SetAttributes => Purpose::Change,
            Request::Open => Purpose::Read,
            _ if only_reads().await => Purpose::Read,
            _ => Purpose::Unknown,
        };

        self.wait_for_expiry(request, inode, named).await;
        let reached = |number: &InodeNo| match fs.cache.live_inode(*number) {
            Ok(_) => (*number, Reached::Refused),
            Err(_) => (*number, Reached::Removed),
        };
        let reached: Vec<_> = named.iter().map(reached).collect();
        fs.estale_retries.begin(thread, purpose, reached, fs.tree.now());

        // With `allow_other`, an open(2) begins with a `GETATTR` for the kernel's permission check.
        if let Ok(file) = fs.cache.inode(inode)
            && (request == Request::Open || request == Request::Attributes && !file.is_live())
        {
            // Expect both names: a remote rename updates the inode's `path` before its `name`.
            for name in [&*file.name, path::name(&file.path)] {
                fs.estale_retries.expect_open(thread, name);
            }
        }
        Err(Errno::ESTALE.into())
    }

    /// Waits until the kernel has expired the dentries that remote renames have outdated, so that
    /// the ESTALE retry cannot use them.
    async fn wait_for_expiry(&self, request: Request, inode: InodeNo, named: &[InodeNo]) {
        let Filesystem { cache, tree, .. } = self.fs;
        let parent = cache.inodes().get(inode).map_or(inode, |inode| inode.parent);
        // The kernel has locked the directories of this request, so their dentries cannot expire
        // before the reply.
        let locked = match request {
            Request::Change | Request::SetAttributes | Request::Absent => named,
            Request::NewName => return,
            _ => &[],
        };
        // Callers with `NO_THREAD` share one ESTALE retry. For them, also wait for the dentries of
        // removed files. Otherwise another such caller could use one, and be mistaken for the
        // retry.
        let shared = (self.caller.thread == NO_THREAD).then_some(parent);
        let is_pending = || cache.lock().is_expiring_old_names(shared, locked);

        let deadline = tree.now() + EXPIRY_WAIT_MAX;
        while is_pending() && tree.now() < deadline {
            tree.sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Returns whether a call certainly names an inode by a path, and not by a descriptor.
pub(super) async fn is_by_path(fs: &Filesystem, caller: Caller, inode: InodeNo) -> bool {
    inspect(&fs.locks.processes, move |processes| processes.has_path_argument(caller.thread)).await
        || inspect_thread(&fs.locks.processes, caller.thread, move |processes, thread| {
            processes.find_open(thread, inode)
        })
        .await
            == Some(false)
}
