//! The open directories as a successor takes them over. Their offsets refer to their listings.

use super::{Listings, OpenDirectory};
use crate::formats::Convert;
use crate::formats::v1::{SavedDirectory, SavedHandles};
use crate::kernel::mutex::Mutex;

impl Listings {
    /// Returns the open directories for a take-over. No `READDIR` may be pending.
    pub(crate) fn save(&self) -> SavedHandles<SavedDirectory> {
        self.open.save(|open| SavedDirectory {
            listing: open.listing.try_lock().ok().and_then(|listing| listing.to_saved()),
            is_kept: open.is_kept,
            given: open.given.lock().to_saved(),
        })
    }

    pub(crate) fn load(&self, saved: SavedHandles<SavedDirectory>) {
        self.open.load(saved, |inode, SavedDirectory { listing, is_kept, given }| OpenDirectory {
            inode,
            listing: tokio::sync::Mutex::new(Convert::from_saved(listing)),
            is_kept,
            given: Mutex::new(Convert::from_saved(given)),
        });
    }
}
