//! Answers lookups, attributes and opens, each with how long the kernel may cache it. Independent
//! of the kernel's protocol and threads, so that the simulator can use it.

use std::ffi::OsStr;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, FileAttr};

use crate::filesystem::{Filesystem, ListingValidity, LookupReply, Opened, Validity};
use crate::kernel::caller::Caller;
use crate::kernel::recent_lookups::RecentLookups;

/// How long a lookup answers the getattr after it.
const LOOKUP_AGE_MAX: Duration = Duration::from_millis(5);

/// How long an open answers the getattr after it.
const OPEN_AGE_MAX: Duration = Duration::from_secs(1);

/// The result of a lookup.
pub enum LookupOutcome {
    /// An inode, and how long it may be cached.
    Found(LookupReply, Validity),
    /// The name does not exist, and how long that may be cached.
    Absent(Duration),
}

/// Answers the requests whose replies the kernel may cache.
pub struct CacheableRequests {
    filesystem: Arc<Filesystem>,
    lookups: RecentLookups,
    opens: RecentLookups,
    /// Opens that were answered with ESTALE.
    stale_opens: RecentLookups,
}

impl CacheableRequests {
    /// Creates the handler for a file system.
    pub fn new(filesystem: Arc<Filesystem>) -> CacheableRequests {
        CacheableRequests {
            filesystem,
            lookups: RecentLookups::new(LOOKUP_AGE_MAX),
            opens: RecentLookups::new(OPEN_AGE_MAX),
            stale_opens: RecentLookups::new(OPEN_AGE_MAX),
        }
    }

    /// `LOOKUP`, and every request that creates an entry. `work` returns the entry.
    ///
    /// # Errors
    /// The errors of `work`, except `ENOENT`.
    pub async fn entry(
        &self,
        caller: Caller,
        (parent, name): (u64, &OsStr),
        work: impl Future<Output = Result<LookupReply, Errno>>,
    ) -> Result<LookupOutcome, Errno> {
        let fs = &self.filesystem;
        let asked = fs.asking();
        match work.await {
            Ok(mut entry) => {
                entry.attributes = fs.seen_by(caller, None, entry.attributes);
                let asked = entry.as_of.unwrap_or(asked);
                let number = entry.attributes.ino.0;
                self.lookups.note(caller.thread, number, asked, fs.now());
                Ok(LookupOutcome::Found(entry, fs.entry_validity(asked, parent, name, number)))
            }
            Err(Errno::ENOENT) => {
                Ok(LookupOutcome::Absent(fs.absence_validity(asked, parent, name)))
            }
            Err(error) => Err(error),
        }
    }

    /// `GETATTR`, if the caller's last lookup or open answers it. The kernel must not cache the
    /// reply.
    pub fn known_attributes(
        &self,
        caller: Caller,
        inode: u64,
        handle: Option<u64>,
    ) -> Option<FileAttr> {
        let (fs, thread, now) = (&self.filesystem, caller.thread, self.filesystem.now());
        let opened = self.opens.take(thread, inode, now);
        // Without events, a lookup may only answer the immediately following getattr.
        let is_current = |asked| !fs.is_caching() || fs.is_current(asked, inode);
        let is_known = self.lookups.take(thread, inode, now).is_some_and(is_current)
            || opened.is_some_and(|asked| fs.is_current(asked, inode));
        let attributes = is_known.then(|| fs.known_attributes(inode)).flatten()?;
        Some(fs.seen_by(caller, handle, attributes))
    }

    /// `GETATTR`, and how long the attributes may be cached.
    ///
    /// # Errors
    /// The errors of stat(2).
    pub async fn attributes(
        &self,
        caller: Caller,
        inode: u64,
        handle: Option<u64>,
    ) -> Result<(FileAttr, Duration), Errno> {
        let fs = &self.filesystem;
        let asked = fs.asking();
        let attributes = fs.seen_by(caller, handle, fs.getattr(inode).await?);
        Ok((attributes, fs.attributes_validity(asked, inode)))
    }

    /// `OPEN`.
    ///
    /// # Errors
    /// The errors of open(2). After `ESTALE` the kernel looks up the name again.
    pub async fn open(&self, caller: Caller, inode: u64, flags: i32) -> Result<Opened, Errno> {
        let (fs, thread) = (&self.filesystem, caller.thread);
        // A later fstat is independent of the lookup before this open.
        self.lookups.take(thread, inode, fs.now());
        let asked = fs.asking();
        let opened = match fs.open(caller, inode, flags).await {
            // If the kernel returns with the same inode, the caller holds the file without its
            // name.
            Err(Errno::ESTALE) if self.stale_opens.take(thread, inode, fs.now()).is_none() => {
                self.stale_opens.note(thread, inode, asked, fs.now());
                return Err(Errno::ESTALE);
            }
            Err(Errno::ESTALE) => fs.open_removed(caller, inode, flags)?,
            result => result?,
        };
        self.opens.note(thread, inode, asked, fs.now());
        Ok(opened)
    }

    /// `CREATE`, and how long the name and its attributes may be cached.
    ///
    /// # Errors
    /// The errors of open(2).
    pub async fn create(
        &self,
        caller: Caller,
        (parent, name): (u64, &OsStr),
        mode: u32,
        flags: i32,
    ) -> Result<(LookupReply, Opened, Duration), Errno> {
        let fs = &self.filesystem;
        let asked = fs.asking();
        let (entry, opened) = fs.create(caller, parent, name, mode, flags).await?;
        let (asked, number) = (entry.as_of.unwrap_or(asked), entry.attributes.ino.0);
        // The name and the attributes share one validity.
        let kept = fs.entry_validity(asked, parent, name, number).attributes;
        Ok((entry, opened, kept))
    }

    /// `OPENDIR`: the handle, and whether the kernel may cache the listing.
    ///
    /// # Errors
    /// The errors of opendir(3).
    pub async fn opendir(
        &self,
        caller: Caller,
        inode: u64,
    ) -> Result<(u64, ListingValidity), Errno> {
        let fs = &self.filesystem;
        self.lookups.take(caller.thread, inode, fs.now());
        let asked = fs.asking();
        let opened = fs.opendir(caller, inode).await?;
        self.opens.note(caller.thread, inode, asked, fs.now());
        Ok(opened)
    }
}
