//! The locks and queues that a successor takes over, and their background work.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Locks;
use crate::locks::queues::succession::{SavedQueues, Waiter};
use crate::locks::registry::Registry;
use crate::tree::own_znode::OwnZnode;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedLocks {
    pub registry: Registry,
    queues: SavedQueues,
    deletions: Vec<OwnZnode>,
}

impl Locks {
    /// Delays take-overs until the result is dropped.
    pub(crate) fn begin_chore(&self) -> impl Send + use<> {
        self.chores.clone()
    }

    /// Deletes a znode whose process has ended. During an outage, a successor can continue that.
    pub(crate) fn delete(&self, znode: OwnZnode) -> impl Future<Output = ()> + Send + use<> {
        let znode = Arc::new(znode);
        let mut deletions = self.deletions.lock();
        deletions.retain(|other| other.strong_count() > 0);
        deletions.push(Arc::downgrade(&znode));
        let tree = self.tree.clone();
        async move { tree.delete_own(OwnZnode::clone(&znode)).await }
    }

    fn deletions(&self) -> Vec<OwnZnode> {
        let deletions = self.deletions.lock();
        deletions.iter().filter_map(|znode| znode.upgrade().as_deref().cloned()).collect()
    }

    /// Returns whether a successor can continue all tasks and this number of pending calls.
    pub(crate) fn is_quiet(&self, calls: usize) -> bool {
        let is_outage = !self.tree.is_connected() || self.tree.service().is_read_only();
        Arc::strong_count(&self.chores) == 1
            && (is_outage || self.deletions().is_empty())
            && calls == self.queues.resting_waiters(is_outage)
    }

    pub(crate) fn save(&self) -> SavedLocks {
        let registry = self.registry().copy();
        SavedLocks { registry, queues: self.queues.save(), deletions: self.deletions() }
    }

    /// Moves the locks out of a saved state.
    pub(crate) fn load_registry(&self, saved: &mut SavedLocks) {
        saved.registry.recover_takers();
        *self.registry.lock() = std::mem::take(&mut saved.registry);
    }

    /// Continues the work of a predecessor, and returns the calls to make again.
    pub(crate) fn resume(
        self: &Arc<Self>,
        saved: SavedLocks,
        lists_ephemerals: bool,
    ) -> Vec<Waiter> {
        let waiters = self.queues.resume(saved.queues, lists_ephemerals);
        for znode in saved.deletions {
            tokio::spawn(self.delete(znode));
        }
        self.review_all();
        waiters
    }
}
