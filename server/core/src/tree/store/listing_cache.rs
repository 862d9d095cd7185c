//! Keeps the encoded names of the children of large directories, which many clients list after each
//! change. No I/O.
//!
//! An entry cannot be stale: it belongs to one store, and the only two functions that change a list of
//! children remove it. It holds neither a stat nor the result of a permission check.

use bytes::{Bytes, BytesMut};
use lru::LruCache;
use parking_lot::Mutex;

use super::node_store::NodeNumber;

/// Shorter listings are encoded as quickly as they are found.
pub(crate) const CACHED_LENGTH_MIN: usize = 1 << 10;
/// The budget of a replica, in bytes and in directories.
const LENGTH_MAX: usize = 16 << 20;
const ENTRIES_MAX: usize = 256;

/// Readers share the tree, so they need a lock of their own.
#[derive(Debug, Default)]
pub(crate) struct ListingCache(Mutex<Entries>);

#[derive(Debug)]
struct Entries {
    /// A listing is empty until the directory is listed for the second time without a change. So one
    /// that always changes costs no copy, and displaces no bytes.
    by_directory: LruCache<NodeNumber, Bytes>,
    /// The bytes of all listings.
    length: usize,
}

impl Default for Entries {
    fn default() -> Entries {
        Entries { by_directory: LruCache::unbounded(), length: 0 }
    }
}

impl ListingCache {
    /// Appends the listing of a directory, with `encode` unless it is cached.
    pub(crate) fn put(
        &self,
        directory: NodeNumber,
        out: &mut BytesMut,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        let found = self.0.lock().touch(directory);
        if let Some(listing) = found.as_ref().filter(|listing| !listing.is_empty()) {
            return out.extend_from_slice(listing);
        }
        let start = out.len();
        encode(out);
        if found.is_some() {
            let listing = Bytes::copy_from_slice(&out[start..]);
            self.0.lock().fill(directory, listing);
        }
    }

    pub(super) fn forget(&mut self, directory: NodeNumber) {
        self.0.get_mut().remove(directory);
    }
}

impl Entries {
    /// Notes a use. Returns `None` for the first one since the last change.
    fn touch(&mut self, directory: NodeNumber) -> Option<Bytes> {
        let found = self.by_directory.get(&directory).cloned();
        if found.is_none() {
            self.by_directory.put(directory, Bytes::new());
            self.trim();
        }
        found
    }

    fn fill(&mut self, directory: NodeNumber, listing: Bytes) {
        let Some(entry) = self.by_directory.peek_mut(&directory) else { return };
        self.length = self.length - entry.len() + listing.len();
        *entry = listing;
        self.trim();
    }

    fn remove(&mut self, directory: NodeNumber) {
        if let Some(listing) = self.by_directory.pop(&directory) {
            self.length -= listing.len();
        }
    }

    fn trim(&mut self) {
        while (self.length > LENGTH_MAX || self.by_directory.len() > ENTRIES_MAX)
            && let Some((_, oldest)) = self.by_directory.pop_lru()
        {
            self.length -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the listing had to be encoded.
    fn list(cache: &ListingCache, directory: NodeNumber, length: usize) -> bool {
        let (mut out, mut is_encoded) = (BytesMut::new(), false);
        cache.put(directory, &mut out, |out| {
            out.resize(length, directory as u8);
            is_encoded = true;
        });
        assert!(out == vec![directory as u8; length]);
        is_encoded
    }

    #[test]
    fn a_directory_that_always_changes_displaces_nothing_and_the_budget_holds() {
        let mut cache = ListingCache::default();
        let half = LENGTH_MAX / 2;
        assert_eq!([1, 1, 1].map(|directory| list(&cache, directory, half)), [true, true, false]);
        for _ in 0..3 {
            assert!(list(&cache, 2, LENGTH_MAX));
            cache.forget(2);
        }
        assert!(!list(&cache, 1, half));

        for directory in [3, 3, 4, 4] {
            list(&cache, directory, half);
        }
        assert_eq!(cache.0.lock().length, LENGTH_MAX);
        assert_eq!([4, 3, 1].map(|directory| list(&cache, directory, half)), [false, false, true]);
        for directory in 0..1000 {
            list(&cache, directory + 10, 1);
        }
        assert_eq!(cache.0.lock().by_directory.len(), ENTRIES_MAX);
    }
}
