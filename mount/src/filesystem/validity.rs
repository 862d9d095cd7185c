//! Decides how long the kernel may cache replies, and which values the mount process may reuse.
//! [`crate::view`] handles changes that events report; this module sets the time limits for all
//! others.

use std::ffi::OsStr;
use std::time::Duration;

use super::{Filesystem, status};
use crate::kernel::Forget;
use crate::view::inode_table::Inode;
use crate::view::journal::Moment;
use crate::view::value_cache::CachedValue;

/// Practically unlimited: 34 years.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// No event reports a changed ACL, which permission bits show.
const MODE_VALIDITY: Duration = Duration::from_secs(1);

/// How long the kernel may cache an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    /// For a name or its absence.
    pub name: Duration,
    /// For the attributes.
    pub attributes: Duration,
}

impl Filesystem {
    /// Returns whether caching is enabled.
    pub fn is_caching(&self) -> bool {
        self.view.lock().is_caching()
    }

    /// Returns the moment before a request, which determines the validity of its answer.
    pub fn asking(&self) -> Moment {
        self.view.lock().now()
    }

    /// Returns whether the answer to a request of that moment about a znode may be cached.
    pub(super) fn may_be_kept(&self, asked: Moment, znode: &str) -> bool {
        self.view.lock().may_keep(asked, znode)
    }

    /// Returns how long the inode of a looked-up name may be cached.
    pub fn entry_validity(
        &self,
        asked: Moment,
        parent: u64,
        name: &OsStr,
        number: u64,
    ) -> Validity {
        let view = self.view.lock();
        let is_kept = !status::is_status(number)
            && name.to_str().is_some_and(|name| view.may_keep_name(asked, parent, name, number));
        match view.inodes.get(number).filter(|_| is_kept) {
            Some(inode) => Validity { name: FOREVER, attributes: self.kept_attributes(inode) },
            None => Validity::default(),
        }
    }

    /// Returns how long the absence of a name may be cached.
    pub fn absence_validity(&self, asked: Moment, parent: u64, name: &OsStr) -> Duration {
        let is_kept =
            !status::is_status(parent) && self.view.lock().may_keep_absence(asked, parent, name);
        if is_kept { FOREVER } else { Duration::ZERO }
    }

    /// Returns how long attributes may be cached.
    pub fn attributes_validity(&self, asked: Moment, number: u64) -> Duration {
        let view = self.view.lock();
        match view.inodes.get(number) {
            Some(inode) if view.may_keep_attributes(asked, number) => self.kept_attributes(inode),
            _ => Duration::ZERO,
        }
    }

    /// Attributes are not cached while processes see different lengths of the file.
    fn kept_attributes(&self, inode: &Inode) -> Duration {
        let length = usize::try_from(inode.znode.stat.data_length).unwrap_or(0);
        let is_shared = !self.handles.has_own_length(inode.number, length);
        if is_shared { MODE_VALIDITY } else { Duration::ZERO }
    }

    /// Returns whether the state of an inode at a moment is still valid, as far as servers report
    /// changes.
    pub fn is_current(&self, asked: Moment, number: u64) -> bool {
        self.view.lock().is_current(asked, number)
    }

    /// Returns whether a listing read at that moment is outdated.
    pub(super) fn is_listing_stale(&self, taken: Moment, directory: &str) -> bool {
        let view = self.view.lock();
        view.is_caching() && view.has_changed(taken, directory)
    }

    /// Makes the kernel drop an outdated listing that it may have cached. May block, so it must not
    /// be called by a thread that answers requests.
    pub fn forget_listing(&self, directory: u64) {
        if let Some(kernel) = self.kernel() {
            // The kernel may have forgotten the directory.
            let _ = kernel.forget(Forget::Listing(directory));
        }
    }

    /// A znode's attributes have changed in a way that no event reports: the kernel asks again.
    pub(super) fn forget_attributes(&self, znode: &str) {
        let mut effects = Vec::new();
        self.view.lock().forget_attributes(znode, &mut effects);
        self.perform(&effects);
    }

    /// Caches a value requested at a moment, unless it has changed since.
    pub(super) fn keep_value(&self, asked: Moment, inode: &Inode, value: CachedValue) {
        self.view.lock().keep_value(asked, inode, value, self.clock.now());
    }

    /// Returns the value of an inode's znode if it is very recent, so that its ACL, whose changes
    /// are not reported, is known too.
    pub(super) fn recent_value(&self, inode: &Inode) -> Option<CachedValue> {
        self.view.lock().known_value(inode, self.clock.now(), Some(MODE_VALIDITY))
    }

    /// Returns the cached value of an inode's znode.
    pub(super) fn known_value(&self, inode: &Inode) -> Option<CachedValue> {
        self.view.lock().known_value(inode, self.clock.now(), None)
    }
}
