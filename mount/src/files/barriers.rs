//! Changes that later requests about an inode must wait for: the commit of a closed file, which no
//! program waits for, and a rename, during which the inode has its old path.

use parking_lot::Mutex;
use tokio::sync::watch;

/// The inodes with pending changes. A channel is closed when its change has ended.
#[derive(Default)]
pub(crate) struct Barriers(Mutex<Vec<(u64, watch::Receiver<()>)>>);

/// Dropping it ends the wait.
pub(crate) type Barrier = watch::Sender<()>;

impl Barriers {
    /// Call this before processing the kernel's next request.
    pub(crate) fn raise(&self, inode: u64) -> Barrier {
        let (barrier, receiver) = watch::channel(());
        self.0.lock().push((inode, receiver));
        barrier
    }

    pub(crate) fn is_settled(&self, inode: u64) -> bool {
        self.pending(Some(inode)).is_empty()
    }

    /// Waits for the pending changes of an inode, or of all.
    pub(crate) async fn settle(&self, inode: impl Into<Option<u64>>) {
        for mut pending in self.pending(inode.into()) {
            // The only event is the end of the channel.
            let _ = pending.changed().await;
        }
    }

    fn pending(&self, inode: Option<u64>) -> Vec<watch::Receiver<()>> {
        let mut all = self.0.lock();
        all.retain(|(_, pending)| pending.has_changed().is_ok());
        let selected = all.iter().filter(|(number, _)| inode.is_none_or(|inode| inode == *number));
        selected.map(|(_, pending)| pending.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_open_waits_for_the_commit_of_a_closed_file() {
        let barriers = Barriers::default();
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
