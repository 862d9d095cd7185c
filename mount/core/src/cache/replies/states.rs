//! Decides which states and listings the metadata cache may keep, and whether they expire.

use std::time::Duration;

use znodefs_wire::{Permissions, Stat, path};

use super::ReplyCache;
use crate::cache::Moment;
use crate::cache::metadata_cache::Follows;
use crate::znode::Znode;

/// Why the names of a directory are needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    First,
    /// The kernel rereads an unchanged listing that it was allowed to cache, so the age of the ACL
    /// does not matter. It has evicted the pages, or has stopped caching this directory: that
    /// happens for good if a partly cached listing is invalidated.
    Again,
}

impl ReplyCache {
    /// Returns the state of a znode if that needs no request. With `needs_current_acl`, the server
    /// must report changes of ACLs: otherwise a cached one is only recent.
    pub fn current_state(&mut self, path: &str, needs_current_acl: bool) -> Option<&Znode> {
        let is_current = self.metadata.has_all_events || !needs_current_acl;
        self.metadata.state(path, self.now).filter(|_| is_current)
    }

    /// Returns the cached state of a znode, but only if the server sends watch events for all
    /// changes, including those of ACLs.
    pub fn reported_state(&mut self, path: &str) -> Option<&Znode> {
        if self.metadata.has_all_events { self.metadata.state(path, self.now) } else { None }
    }

    /// Returns the cached state of a znode, even if it has expired.
    pub fn last_state(&self, path: &str) -> Option<&Znode> {
        self.metadata.entry(path).map(|entry| &entry.znode)
    }

    /// Returns a cached state that is good enough to tell a file from a directory.
    pub fn kind(&mut self, path: &str) -> Option<&Znode> {
        self.metadata.kind(path)
    }

    /// Returns the cached children of a directory in the order of their names, and its stat.
    pub fn names(&mut self, directory: &str, reading: Reading) -> Option<(Vec<String>, Stat)> {
        // With a time of zero, no cached ACL counts as expired.
        let now = if reading == Reading::Again { Duration::ZERO } else { self.now };
        self.metadata.names(directory, now)
    }

    /// Returns how many names the cached listing of a directory has, even if it has expired.
    pub fn listed(&self, directory: &str) -> Option<usize> {
        self.metadata.listed(directory)
    }

    /// Records a reply of the server, which proves that all watch events of earlier transactions
    /// have arrived.
    pub fn reply_arrived(&mut self) {
        self.metadata.confirm();
    }

    /// Records the reply to a request for a znode's state. `None` is an absence or a failure.
    pub fn state_fetched(&mut self, asked: Moment, path: &str, found: Option<&mut Znode>) {
        match found {
            Some(znode) => self.keep_state(asked, path, znode, Follows::ParentAndZnode),
            None => self.metadata.forget(path),
        }
    }

    /// Like [`ReplyCache::state_fetched`] for an entry of a listing, which the watch does not follow.
    pub fn kind_fetched(&mut self, asked: Moment, path: &str, znode: &mut Znode) {
        self.keep_state(asked, path, znode, Follows::Parent);
    }

    /// Empties the metadata cache because the mount's watch was lost or reports other changes than
    /// before.
    pub fn reset_metadata(&mut self) {
        self.metadata.restart();
        self.journal.interrupt();
        self.attributes_asked = None;
    }

    /// Records that watch events for ACLs were requested, and empties the metadata cache: the ACLs
    /// cached so far may have changed without an event.
    pub(crate) fn attribute_events_requested(&mut self) -> Moment {
        self.reset_metadata();
        *self.attributes_asked.insert(self.moment())
    }

    /// Records that the server has granted the watch events for ACLs that were requested at
    /// `asked`.
    pub fn attribute_events_granted(&mut self, asked: Moment) {
        self.metadata.has_all_events |= self.attributes_asked == Some(asked);
    }

    /// Caches the state of a znode that was requested at a moment, unless it has changed since.
    pub(crate) fn keep_state(
        &mut self,
        asked: Moment,
        path: &str,
        znode: &mut Znode,
        follows: Follows,
    ) {
        let is_readable = self.identities.rights(&znode.acl).owner.intersects(Permissions::READ);
        if !is_readable || znode.is_ambiguous() {
            self.metadata.forget(path);
        } else if self.may_cache_metadata(path) && self.may_keep(asked, path) {
            self.metadata.keep(path, znode, follows, self.now);
        }
    }

    /// Caches a znode that this mount has created. Prefers the state in the echo, if any, which has
    /// the ACL as the server has stored it.
    pub(crate) fn keep_created(&mut self, as_of: Moment, path: &str, znode: &Znode) {
        let mut state = self.metadata.kind(path).unwrap_or(znode).clone();
        // A `create` makes the connection follow the new znode only if its data is null.
        let is_null = znode.null_data == Some(true);
        let follows = if is_null { Follows::ParentAndZnode } else { Follows::Parent };
        self.keep_state(as_of, path, &mut state, follows);
        if is_null {
            self.keep_names(as_of, path, &[], 0);
        }
    }

    /// Caches a listing that was requested at `asked`, unless the directory was deleted since.
    pub fn keep_names(&mut self, asked: Moment, path: &str, names: &[String], cversion: i32) {
        if self.may_cache_metadata(path) && self.journal.has_survived(asked, path) {
            self.metadata.keep_names(path, names, cversion);
        }
    }

    /// Returns a state for stat(2) while no server answers.
    pub(crate) fn last_known(&self, znode: &str) -> Option<&Znode> {
        self.metadata.last_known(znode)
    }

    /// Returns whether a znode's metadata may be cached. Below `/zookeeper`, markers and quota
    /// statistics change without watch events.
    fn may_cache_metadata(&self, znode: &str) -> bool {
        self.is_caching && !(self.is_whole_tree && path::is_within(znode, "/zookeeper"))
    }
}
