//! Makes the locks on a file cover the name that a local rename gives it. A worker locks `new/x` and
//! moves it to `cur/x`, where a reaper on any host must find it locked.
//!
//! Each holder enters the queue of the new name before the rename, and keeps the old one.

use znodefs::path;
use znodefs::program::handover::HANDOVER_DELAY;

use super::*;

/// A lock that has entered the queue of a new name.
pub(crate) struct Cover {
    key: LockKey,
    old_path: String,
    old: LockTicket,
    /// `None` if the file had this name before, and the lock was in its queue already.
    entered: Option<LockTicket>,
}

impl Queues {
    /// Extends the locks on a file to a path, except where they would have to wait for it. Pass the
    /// result to [`Queues::uncover`] if the rename fails.
    pub(crate) async fn cover(&self, inode: InodeNo, znode_path: &str) -> Result<Vec<Cover>> {
        let holders = self.table().holders(inode);
        let mut covers = Vec::new();
        for (key, process, old) in holders {
            let queue = self.queue_of(znode_path, process).await;
            let is_in_queue =
                |held: &&LockTicket| path::parent(&held.contender) == Some(queue.path());
            let former = self.table().contenders(key).find(is_in_queue).cloned();
            let (present, entered) = match former {
                Some(former) => (former, None),
                None => match self.try_lock(&queue, old.mode).await {
                    Ok(Some(new)) => (new.clone(), Some(new)),
                    Ok(None) => continue,
                    Err(error) => {
                        self.uncover(covers).await;
                        return Err(self.refusal(&queue, error));
                    }
                },
            };
            if !self.table().renamed(key, present) {
                self.release(entered).await;
                continue;
            }
            if let Some(entered) = entered.clone() {
                self.watch_contender(queue, key, entered);
            }
            let old_path = self.set_path(key, znode_path.into());
            covers.push(Cover { key, old_path, old, entered });
        }
        Ok(covers)
    }

    pub(crate) async fn uncover(&self, covers: Vec<Cover>) {
        for Cover { key, old_path, old, entered } in covers {
            let is_held = self.table().contenders(key).any(|held| *held == old);
            if is_held {
                self.table().renamed(key, old);
                self.set_path(key, old_path);
                self.release(entered.filter(|entered| self.table().forget_former(key, entered)))
                    .await;
            }
        }
    }

    /// Returns a contender that holds a lock, if it need not wait.
    async fn try_lock(
        &self,
        queue: &LockQueue<Tree>,
        mode: LockMode,
    ) -> Result<Option<LockTicket>, Error> {
        self.remove_leftovers(DuringOutage::Fail).await?;
        let new = queue.entered(queue.enter(mode), || false).await?;
        let position = queue.position(&new, None).await;
        if position == Ok(QueuePosition::Holds) {
            return Ok(Some(new));
        }
        leave(&self.tree, new).await;
        position.map(|_| None)
    }

    /// Sets the path of a file lock in the registry, and returns the one before.
    fn set_path(&self, key: LockKey, path: String) -> String {
        self.shared.registry.lock().move_file_lock(key, path).unwrap_or_default()
    }

    /// Releases the other names of a lock that was broken, once its holder has had time to stop.
    pub(super) fn release_later(&self, others: Vec<LockTicket>) {
        if others.is_empty() {
            return;
        }
        let queues = self.clone();
        tokio::spawn(async move {
            queues.tree.sleep(HANDOVER_DELAY).await;
            queues.release(others).await;
        });
    }
}
