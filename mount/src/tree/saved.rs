//! What a successor takes over of a [`Tree`]: the markers of the session, and the memory of
//! `-o stale`, which cannot be read again during an outage.

use super::Tree;
use crate::formats::Convert;
use crate::formats::v1::SavedTree;

impl Tree {
    pub(crate) fn save(&self) -> SavedTree {
        let markers = self.shared.markers.0.lock().to_saved();
        SavedTree { markers, stale: self.stale().map(|stale| stale.save()) }
    }

    pub(crate) fn load(&self, saved: SavedTree) {
        *self.shared.markers.0.lock() = Convert::from_saved(saved.markers);
        if let Some((stale, saved)) = self.stale().zip(saved.stale) {
            stale.load(saved);
        }
    }
}
