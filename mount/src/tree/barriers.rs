//! Makes later requests about an inode or a znode wait for a change in progress. Examples are the
//! commit of a closed file, which no program waits for, and a rename or removal, during which an
//! inode still has its old path. [`Barriers::take_turn`] serializes changes that must not overlap.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::kernel::mutex::Mutex;

/// The keys with pending changes. A semaphore without permits is closed when its change has
/// ended. Unlike a watch channel, it wakes its waiters in a fixed order, as the simulator needs.
pub(crate) struct Barriers<K>(Mutex<Vec<(K, Arc<Semaphore>)>>);

impl<K> Default for Barriers<K> {
    fn default() -> Barriers<K> {
        Barriers(Mutex::default())
    }
}

/// A change in progress. Dropping this value wakes the requests that wait for the change.
pub(crate) struct Barrier(Arc<Semaphore>);

impl Drop for Barrier {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<K: PartialEq> Barriers<K> {
    /// Registers a change of all `keys`, and waits for the earlier changes that have a conflicting
    /// key.
    pub(crate) async fn take_turn(&self, keys: Vec<K>, conflict: fn(&K, &K) -> bool) -> Barrier {
        let own = Barrier(Arc::new(Semaphore::new(0)));
        let earlier = {
            let mut all = self.0.lock();
            let earlier = select(&mut all, |other| keys.iter().any(|key| conflict(key, other)));
            all.extend(keys.into_iter().map(|key| (key, own.0.clone())));
            earlier
        };
        wait_for(earlier).await;
        own
    }

    /// Registers a change that later requests about `key` must wait for. Call it before the next
    /// FUSE request is processed.
    pub(crate) fn raise(&self, key: K) -> Barrier {
        let pending = Arc::new(Semaphore::new(0));
        let mut all = self.0.lock();
        all.retain(|(_, pending)| !pending.is_closed());
        all.push((key, pending.clone()));
        Barrier(pending)
    }

    pub(crate) fn is_settled(&self, key: K) -> bool {
        select(&mut self.0.lock(), |other| *other == key).is_empty()
    }

    /// Waits for the pending changes of a key, or of all.
    pub(crate) async fn settle(&self, key: impl Into<Option<K>>) {
        let key = key.into();
        let pending =
            select(&mut self.0.lock(), |other| key.as_ref().is_none_or(|key| key == other));
        wait_for(pending).await;
    }
}

fn select<K>(
    all: &mut Vec<(K, Arc<Semaphore>)>,
    wants: impl Fn(&K) -> bool,
) -> Vec<Arc<Semaphore>> {
    all.retain(|(_, pending)| !pending.is_closed());
    all.iter().filter(|(key, _)| wants(key)).map(|(_, pending)| pending.clone()).collect()
}

async fn wait_for(changes: Vec<Arc<Semaphore>>) {
    for pending in changes {
        let _closed = pending.acquire().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_open_waits_for_the_commit_of_a_closed_file() {
        let barriers = Barriers::<u64>::default();
        let barrier = barriers.raise(7);
        barriers.settle(8).await;
        let mut waiting = std::pin::pin!(barriers.settle(7));
        assert!(tokio::time::timeout(std::time::Duration::ZERO, &mut waiting).await.is_err());
        assert!(barriers.is_settled(8) && !barriers.is_settled(7));
        drop(barrier);
        waiting.await;
        assert!(barriers.is_settled(7));
        barriers.settle(None).await;
    }
}
