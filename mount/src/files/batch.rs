//! Commits the closes that an outage has delayed, in batches of one `multi` each.
//!
//! A script may write `data` and then `ready`, so no close may be committed before an earlier one
//! that still has to be retried. A batch therefore consists of the first closes in the
//! [queue](super::close_queue), and is applied atomically. It ends before any close that needs more
//! than a `setData`. Such a close is committed by itself when its turn comes.
//!
//! If a batch fails, for example because of a concurrent write, it is retried with half as many
//! closes. After a failure for a quota, it first asks the servers which of its files exceed that.

use fuser::Errno;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::batch::Draft;
use znodefs_mount_core::files::close_queue::BATCH_MIN;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::NO_THREAD;

use super::FileHandle;
use super::close_queue::{KeptClose, QueuedClose};
use super::commit::batched::{Limits, Member, put_back};
use super::commit::{CommitContext, Committer};
use crate::failure::Result;

/// The bytes of a file in a `multi`, apart from its value and the two copies of its path.
const FILE_OVERHEAD: usize = 96;
/// The bytes of a batch. Pings and the confirmations of locks queue behind it on a slow link, and a
/// server may accept shorter requests than the mount assumes.
const LENGTH_MAX: usize = 64 << 10;

/// The files to commit for the first closes of the queue.
struct Batch<'a> {
    members: Vec<Member<'a>>,
    /// For each member, the number of closes before its own.
    positions: Vec<usize>,
    closes: usize,
    /// The bytes that are left in the request.
    room: usize,
    /// The bytes by which the members enlarge the tree.
    growth: usize,
}

impl Batch<'_> {
    fn contains(&self, file: &FileHandle) -> bool {
        self.members.iter().any(|member| std::ptr::eq(member.file, file))
    }
}

impl Committer {
    /// If `head` is the first kept close, commits its file together with those of the next ones, as
    /// far as that is possible. Fails only with ETIMEDOUT.
    pub(crate) async fn commit_batch(&self, head: &QueuedClose<'_>) -> Result<()> {
        let kept = head.next_batch();
        let mut size = kept.len();
        let mut limits = Limits::Ignore;
        while size >= BATCH_MIN {
            let Batch { members, positions, closes, .. } = self.plan_batch(&kept[..size]).await;
            if members.len() == 1 && closes < size {
                // No other file can join it, and the ordinary commit needs no read.
                put_back(members);
                break;
            }
            match self.send_batch(members, limits).await {
                Ok(done) => {
                    let left_out = positions.get(done).copied();
                    if let Some(position) = left_out {
                        // The files after it were read in vain, which must not happen at each close.
                        head.limit_batch(position);
                        if done == 0 {
                            head.pause_batches();
                        }
                    }
                    head.end_batch(&kept[..left_out.unwrap_or(closes)]);
                    break;
                }
                Err(failure) if failure.errno() == Errno::ETIMEDOUT => return Err(failure),
                Err(failure) if failure.errno() == Errno::EDQUOT && limits == Limits::Ignore => {
                    limits = Limits::Ask;
                }
                Err(failure) => {
                    tracing::debug!(closes, "a batch of commits has failed: {failure}");
                    size = closes / 2;
                    head.limit_batch(size);
                    if size < BATCH_MIN {
                        head.pause_batches();
                    }
                }
            }
        }
        Ok(())
    }

    async fn plan_batch<'a>(&self, kept: &'a [KeptClose]) -> Batch<'a> {
        let room = self.tree.value_length_max("/").min(LENGTH_MAX);
        let mut batch =
            Batch { members: Vec::new(), positions: Vec::new(), closes: 0, room, growth: 0 };
        for close in kept {
            if self.add_close(&mut batch, close).await.is_none() {
                break;
            }
            batch.closes += 1;
        }
        batch
    }

    /// Adds the commit of a close to a batch, if it has one. Returns `None` if the batch must end
    /// before this close.
    async fn add_close<'a>(&self, batch: &mut Batch<'a>, kept: &'a KeptClose) -> Option<()> {
        let file = &*kept.file;
        // The end of a lock also commits the files that are still open under it.
        let locks = self.locks_ended_by(kept.close);
        let mut under_locks = locks.iter().flat_map(|lock| self.uncommitted_under(&lock.fence));
        if under_locks.any(|other| !std::ptr::eq(&*other, file) && !batch.contains(&other)) {
            return None;
        }
        if batch.contains(file) || !file.has_uncommitted() {
            return Some(());
        } else if file.is_committing() {
            return None;
        }

        if let Some((caller, _)) = kept.close.flush {
            let context = self.classify_close(caller, file).await;
            if self.decide(context, file).is_none() {
                return (locks.is_empty() && self.closes.is_released(file)).then_some(());
            } else if context.trigger == Trigger::CloseOfDuplicate {
                return None;
            }
        }

        let turn = file.committing.try_lock().ok()?;
        let inode = self.cache.live_inode(file.inode).ok()?;
        let is_repeated = batch.members.iter().any(|member| member.inode.number == inode.number);
        if !self.is_plain(file, &inode) || is_repeated && !Draft::admits_another(&file.state()) {
            return None;
        }
        let old = inode.length();
        let new = file.state().pending_length(old).unwrap_or(old);
        // Apache ZooKeeper checks each operation against a quota, and not their sum.
        if new > old && file.state().lacks_room((new + batch.growth) as u64) {
            return None;
        }
        batch.growth += new.saturating_sub(old);
        batch.room = batch.room.checked_sub(self.length_in_batch(&inode, new, is_repeated))?;
        let commit = file.state().begin_commit()?;
        batch.members.push(Member { file, inode, commit, _turn: turn });
        batch.positions.push(batch.closes);
        Some(())
    }

    /// Returns whether the commit of a file is one `setData`, with no other request before it.
    fn is_plain(&self, file: &FileHandle, inode: &Inode) -> bool {
        let context =
            CommitContext { trigger: Trigger::LaterChange, thread: NO_THREAD, named: Some(file) };
        let is_earlier_truncation = |other: &FileHandle| {
            other.was_emptied_before(file) && self.decide(context, other).is_some()
        };
        let is_modifying = file.state().is_modifying();
        let is_in_doubt = file.state().append_in_doubt().is_some();
        let is_unproven = self.cache.lock().is_rename_unproven(inode.number);
        // The close of an ephemeral file may delete it instead.
        let is_special = file.owner.is_some() || file.times().is_some();
        !(is_in_doubt
            || is_unproven
            || is_special
            || is_modifying && self.files.of(file.inode).iter().any(|it| is_earlier_truncation(it)))
    }

    /// Estimates by how many bytes a file enlarges a batch. The old value counts if it is longer,
    /// since the batch reads it.
    fn length_in_batch(&self, inode: &Inode, new: usize, is_repeated: bool) -> usize {
        let old = inode.length();
        if is_repeated {
            return new.saturating_sub(old);
        }
        old.max(new) + 2 * self.tree.absolute(&inode.path).len() + FILE_OVERHEAD
    }
}
