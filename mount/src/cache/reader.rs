//! Reads znodes and directories from the `MetadataCache` if it has them, and otherwise from the
//! servers, whose replies it caches.

use std::sync::Arc;

use znodefs_client::Operations;
use znodefs_mount_core::cache::inode_table::Replacement;
use znodefs_mount_core::cache::replies::Reading;
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::stale::last_known::Read;
use znodefs_mount_core::view::absence::Proof;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::{Stat, path};

use super::{Cache, ListingGuard};
use crate::failure::Result;
use crate::tree::{NO_WATCH, Tree};

/// From this many names on, a cached listing is revalidated with the directory's stat before it is
/// requested again.
const LARGE: Limit = Limit::new(256, 2);

#[derive(Clone)]
pub(crate) struct Reader {
    /// Must follow the directories that it reads, or its replies could not be cached.
    pub(super) tree: Tree,
    pub(super) cache: Arc<Cache>,
}

impl Reader {
    pub(crate) fn new(tree: Tree, cache: Arc<Cache>) -> Reader {
        Reader { tree, cache }
    }

    /// Asks the server to report every change of attributes, so that they need no more requests.
    pub(crate) async fn request_attribute_events(&self) {
        let (granted, asked) = {
            let mut view = self.cache.lock();
            let Some(granted) = self.tree.request_attribute_events() else { return };
            (granted, view.attribute_events_requested())
        };
        if granted.await.is_ok() {
            self.cache.replies().attribute_events_granted(asked);
        }
    }

    /// Returns the present state of a znode if that needs no request.
    pub(super) fn cached(&self, path: &str) -> Option<Znode> {
        let replies = &mut *self.cache.replies();
        let state = replies.current_state(path, self.tree.options().fresh)?;
        self.tree.may_skip(Read::Acl, path).then(|| state.clone())
    }

    /// Returns whether the cached listing of a znode's directory is complete and lacks the znode.
    /// Waits for a listing in flight.
    pub(super) async fn lacks(&self, znode: &str) -> bool {
        if self.cache.replies().last_state(znode).is_some() {
            return false;
        }
        let _listing_lock = self.listing_lock(path::parent(znode).unwrap_or(znode)).await;
        self.cache.lock().is_absent(znode, Proof::Listing) && self.tree.may_skip(Read::Acl, znode)
    }

    /// Like [`Tree::fetch`].
    pub(crate) async fn fetch(&self, path: &str, known: Option<&Znode>) -> Result<Option<Znode>> {
        match self.cached(path) {
            Some(state) => Ok(Some(state)),
            None => self.request(path, known).await,
        }
    }

    /// Like [`Reader::fetch`], for a change that must not depend on an old ACL.
    pub(crate) async fn fetch_exactly(
        &self,
        path: &str,
        known: Option<&Znode>,
    ) -> Result<Option<Znode>> {
        let reported = self.cache.reported_state(path);
        match reported {
            Some(state) => Ok(Some(state)),
            None => self.request(path, known).await,
        }
    }

    /// Gives a file a new inode if its new value came from a rename that watch events may not show.
    /// The sign is that one transaction has changed both the value (mzxid) and the children of the
    /// directory (pzxid). Call this before storing `found` in an inode.
    pub(crate) async fn notice_replacement(&self, znode: &str, found: &Stat) {
        let possible_replacement = || self.cache.lock().possible_replacement(znode, found);
        let are_renames_reported =
            || self.tree.service().is_filtered() && !self.cache.lock().has_missed_events(znode);
        if possible_replacement().is_some()
            && !are_renames_reported()
            && self.tree.is_connected()
            && let Some(directory) = path::parent(znode)
            && let Ok(Some(directory)) = Box::pin(self.fetch(directory, None)).await
            // Ask again: the inode may have changed while the directory was read.
            && let Some(replacement) = possible_replacement()
            && replacement.zxid == directory.stat.pzxid
        {
            self.cache.lock().file_replaced(znode, replacement);
        }
    }

    /// Like [`Reader::notice_replacement`], and also for a new znode in place of a file after an
    /// outage. That counts as a rename too, unless the directory is new as well.
    pub(crate) async fn notice_new_file(&self, znode: &str, found: &Znode) {
        self.notice_replacement(znode, &found.stat).await;
        let replaced = || self.cache.lock().replaced_in_outage(znode, found);
        if replaced().is_some()
            && let Some(directory) = path::parent(znode)
            && let Ok(Some(directory)) = Box::pin(self.fetch(directory, None)).await
            && replaced().is_some_and(|old| directory.stat.czxid <= old)
        {
            let zxid = found.stat.czxid;
            let replacement = Replacement { zxid, keeps_znode: false, is_proven: false };
            self.cache.lock().file_replaced(znode, replacement);
        }
    }

    /// Like [`Reader::fetch`], always with a request.
    pub(crate) async fn request(&self, path: &str, known: Option<&Znode>) -> Result<Option<Znode>> {
        let asked = self.cache.moment();
        let last = self.cache.replies().last_state(path).cloned();
        let newest = known
            .into_iter()
            .chain(&last)
            .max_by_key(|znode| (znode.stat.mzxid, znode.stat.aversion));
        let mut found = self.tree.fetch(path, newest).await;
        self.cache.replies().state_fetched(
            asked,
            path,
            found.as_mut().ok().and_then(Option::as_mut),
        );
        found
    }

    /// Returns the children of a directory in the order of their names, and its stat.
    pub(crate) async fn names(&self, directory: &str) -> Result<(Vec<String>, Stat)> {
        self.names_for(directory, Reading::First).await
    }

    /// Like [`Reader::names`], for a listing that the kernel may have got before.
    pub(crate) async fn names_for(
        &self,
        directory: &str,
        reading: Reading,
    ) -> Result<(Vec<String>, Stat)> {
        let cached = || {
            let replies = &mut *self.cache.replies();
            let known = replies.names(directory, reading)?;
            self.tree.may_skip(Read::Children, directory).then_some(known)
        };
        if let Some(known) = cached() {
            return Ok(known);
        }

        let _listing_lock = self.listing_lock(directory).await;
        let listed = self.cache.replies().listed(directory);
        if listed.is_some_and(|names| reading == Reading::Again || names >= LARGE.get()) {
            self.fetch(directory, None).await?;
        }
        // The task that held the listing lock, or the revalidation, may have filled the cache.
        if let Some(known) = cached() {
            return Ok(known);
        }

        let asked = self.cache.moment();
        let (mut names, stat) = self.tree.get_children(directory, NO_WATCH).await?;
        names.sort_unstable();
        self.cache.replies().keep_names(asked, directory, &names, stat.cversion);
        Ok((names, stat))
    }

    /// Like [`Reader::names`], for a change that must not miss a child. The order may be any.
    pub(crate) async fn names_exactly(&self, directory: &str) -> Result<(Vec<String>, Stat)> {
        if self.cache.replies().has_all_events() {
            return self.names(directory).await;
        }
        Ok(self.tree.get_children(directory, NO_WATCH).await?)
    }

    /// Like [`Tree::classify`], for children that [`Reader::names`] has returned.
    pub(crate) async fn kinds(
        &self,
        directory: &str,
        znodes: &[String],
    ) -> Result<Vec<Option<Znode>>> {
        let _listing_lock = self.listing_lock(directory).await;
        let asked = self.cache.moment();
        let is_followed = self.cache.replies().listed(directory).is_some();
        let cached = |path: &String| {
            let known = self.cache.replies().kind(path).cloned()?;
            self.tree.may_skip(Read::Acl, path).then_some(known)
        };
        let mut kinds: Vec<_> = znodes.iter().map(cached).collect();

        let unknown = znodes.iter().zip(&mut kinds).filter(|(_, kind)| kind.is_none());
        let (paths, unknown): (Vec<_>, Vec<_>) =
            unknown.map(|(path, kind)| (path.as_str(), kind)).unzip();
        let found = self.tree.classify(&paths).await?;
        for ((path, kind), found) in paths.into_iter().zip(unknown).zip(found) {
            *kind = found;
            if is_followed && let Some(znode) = kind {
                self.cache.replies().kind_fetched(asked, path, znode);
            }
        }
        Ok(kinds)
    }

    /// Takes the directory's listing lock, unless no reply could be cached anyway.
    async fn listing_lock(&self, directory: &str) -> Option<ListingGuard> {
        if !self.tree.is_connected() || !self.cache.replies().is_caching() {
            return None;
        }
        self.cache.listing_lock(directory).await
    }
}
