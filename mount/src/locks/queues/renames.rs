//! Extends the locks on a file to the new name that a rename gives it. If a worker locks `new/x`
//! and moves it to `cur/x`, a cleanup job on any host must find `cur/x` locked.
//!
//! Lock queues are per name, so each holder enters the queue of the new name. If a lock on another
//! file of this mount already holds that queue and both locks are exclusive, they share one
//! contender znode until both have ended.
//!
//! A holder leaves the queue of a name that its file no longer has, with two exceptions. It stays
//! in the queue of the name under which it took the lock, so that `flock f sed -i.bak … f` excludes
//! others until it finishes. It also stays in a queue in which others were already waiting before
//! the rename, because they are waiting for the same file.

use znodefs_common::program::handover::HANDOVER_DELAY;
use znodefs_mount_core::locks::table::{FirstName, is_in};
use znodefs_wire::Zxid;

use super::*;
use crate::tree::NO_WATCH;

/// A lock that has entered the queue of a new name.
pub(crate) struct Cover {
    key: LockKey,
    old_path: String,
    old: LockTicket,
    present: LockTicket,
    origin: Origin,
}

/// Where a lock has got its contender for a new name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The file has had this name before.
    Former,
    /// It is that of the file that the rename replaces.
    Replaced {
        /// Whether one process has both locks.
        is_own: bool,
    },
    New,
}

impl Queues {
    /// Extends the locks on a file to a path, except where they would have to wait for it. Pass the
    /// result to [`Queues::uncover`] if the rename fails, and otherwise to [`Queues::leave_names`].
    pub(crate) async fn cover(&self, inode: InodeNo, znode_path: &str) -> Result<Vec<Cover>> {
        let holders = self.table().holders(inode);
        let mut covers = Vec::new();
        for (key, process, old) in holders {
            let queue = self.queue_of(znode_path, process).await;
            let former =
                self.table().contenders(key).find(|held| is_in(held, queue.path())).cloned();
            let replaced = || self.table().of_other_file(inode, queue.path(), &old);
            let (present, origin) = if let Some(former) = former {
                (former, Origin::Former)
            } else if let Some((replaced, holder)) = replaced() {
                let is_own = holder == process && process != NO_PROCESS;
                (replaced, Origin::Replaced { is_own })
            } else {
                match self.try_lock(&queue, old.mode).await {
                    Ok(Some(new)) => (new, Origin::New),
                    Ok(None) => continue,
                    Err(error) => {
                        self.uncover(covers).await;
                        return Err(self.refusal(&queue, error));
                    }
                }
            };
            if !self.table().renamed(key, present.clone()) {
                self.release([present]).await;
                continue;
            }
            if origin != Origin::Former {
                self.watch_contender(key, present.clone());
            }
            let old_path = self.set_path(key, znode_path.into());
            covers.push(Cover { key, old_path, old, present, origin });
        }
        Ok(covers)
    }

    pub(crate) async fn uncover(&self, covers: Vec<Cover>) {
        for Cover { key, old_path, old, present, origin } in covers {
            let is_held = self.table().contenders(key).any(|held| *held == old);
            if is_held {
                self.table().renamed(key, old);
                self.set_path(key, old_path);
                if origin != Origin::Former && self.table().forget(key, &present) {
                    self.release([present]).await;
                }
            }
        }
    }

    /// Makes the locks on a file leave the queues of the names that it has lost. `present` is its path,
    /// if it still has one, and `since` is no earlier than its last rename or its removal.
    pub(crate) async fn leave_names(
        &self,
        inode: InodeNo,
        present: Option<&str>,
        since: Zxid,
        covers: &[Cover],
    ) {
        let holders = self.table().holders(inode);
        for (key, ..) in holders {
            // A process that replaces its own `db` needs the temporary name again for the next one.
            let replaces = |cover: &Cover| {
                cover.key == key && cover.origin == Origin::Replaced { is_own: true }
            };
            let first =
                if covers.iter().any(replaces) { FirstName::Leave } else { FirstName::Keep };
            for left in self.left_names(key, present, first) {
                let has_waiter = self.has_waiter(&left, since).await;
                if has_waiter == Ok(false) && self.table().forget(key, &left) {
                    self.release([left]).await;
                }
            }
        }
    }

    /// Returns whether a contender's queue has a waiter, or another host's holder, from before `since`.
    async fn has_waiter(&self, own: &LockTicket, since: Zxid) -> Result<bool, Error> {
        let queue = queue_path(own);
        let (names, _) = self.tree.get_children(queue, NO_WATCH).await?;
        let others = names.iter().map(|name| path::join(queue, name));
        let others = others.filter(|contender| !self.table().has(contender));
        let asked: Vec<_> =
            others.map(|contender| self.tree.exists(&contender, NO_WATCH)).collect();
        for found in asked {
            if found.await?.is_some_and(|stat| stat.czxid <= since) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a lock is held, but not in the queue of a path.
    pub(crate) fn lacks_name(&self, key: LockKey, znode_path: &str) -> bool {
        let queue = lock_path(self.tree.service().chroot(), znode_path);
        let table = self.table();
        table.holds(key) && !table.contenders(key).any(|held| is_in(held, &queue))
    }

    /// Returns a lock's contenders for names other than the `present` one.
    pub(crate) fn left_names(
        &self,
        key: LockKey,
        present: Option<&str>,
        first: FirstName,
    ) -> Vec<LockTicket> {
        let mut left = self.table().names(key, first);
        if let Some(present) = present.filter(|_| !left.is_empty()) {
            let queue = lock_path(self.tree.service().chroot(), present);
            left.retain(|held| !is_in(held, &queue));
        }
        left
    }

    /// Returns a contender that holds a lock, if it need not wait.
    pub(super) async fn try_lock(
        &self,
        queue: &LockQueue<Tree>,
        mode: LockMode,
    ) -> Result<Option<LockTicket>, Error> {
        self.remove_leftovers(DuringOutage::Fail).await?;
        let may_be_missing = true;
        let (entering, listing) = queue.enter_and_list(mode, may_be_missing);
        let new = queue.entered(entering, || false).await?;
        let position = queue.first_position(listing, &new, None).await;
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
