//! Sends the commits of a [batch](crate::files::batch). It reads all files of the batch in one
//! round trip, and writes them in one `multi` that is conditional on the versions it has read.

use std::collections::BTreeMap;
use std::sync::Arc;

use fuser::Errno;
use futures_util::future::{join, join_all};
use tokio::sync::MutexGuard;
use znodefs_client::Operations;
use znodefs_mount_core::cache::{Inode, Moment};
use znodefs_mount_core::files::batch::{Draft, Fit, Growth, Verdict};
use znodefs_mount_core::files::open_file::{Commit, Value};
use znodefs_mount_core::files::policy::ErrorRecipient;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::locks::registry::Fence;
use znodefs_mount_core::znode::Content;

use super::late::overtaken;
use super::{CommitKind, Committer};
use crate::failure::{Failure, Result};
use crate::files::FileHandle;
use crate::tree::{DataUpdate, Target};

/// A file whose changes were taken out of its buffer for a batch.
pub(in crate::files) struct Member<'a> {
    pub file: &'a FileHandle,
    pub inode: Inode,
    pub commit: Commit,
    /// The guard of `file.committing`.
    pub _turn: MutexGuard<'a, ()>,
}

/// Whether a batch asks the servers how long each file may get, which costs a request for each.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::files) enum Limits {
    Ignore,
    Ask,
}

/// What a batch does with the changes of a member.
enum Action {
    Store(Draft),
    /// The changes are lost, and no program waits for the error.
    Drop(Failure),
    /// This member and all later ones return to their buffers.
    Stop,
}

impl Committer {
    /// Commits as many of the first members as possible, or reports their changes as lost, and
    /// returns their number. The other changes return to their buffers, as all do after a failure.
    pub(in crate::files) async fn send_batch(
        &self,
        members: Vec<Member<'_>>,
        limits: Limits,
    ) -> Result<usize> {
        let sent_at = self.cache.moment();
        let asked = if limits == Limits::Ask { &members[..] } else { &[] };
        let asked = join_all(asked.iter().map(|it| self.tree.ask_length_max(&it.inode.path)));
        let (found, lengths_max) = join(self.read_members(&members), asked).await;
        let mut lengths_max = lengths_max.into_iter().map(|length| length.ok().flatten());
        let found = match found {
            Ok(found) => found,
            Err(failure) => {
                put_back(members);
                return Err(failure);
            }
        };

        let mut values = BTreeMap::<InodeNo, Draft>::new();
        let mut stored = Vec::new();
        let mut growth = Growth::default();
        let mut done = 0;
        let mut members = members.into_iter();
        for member in members.by_ref() {
            let number = member.inode.number;
            let draft = values.get(&number).or(found.get(&number));
            match self.judge(&member, draft, &mut growth, lengths_max.next().flatten()) {
                Action::Store(value) => {
                    values.insert(number, value);
                    stored.push(member);
                }
                Action::Drop(failure) => {
                    let Member { file, commit, .. } = member;
                    let recipient = ErrorRecipient::Log;
                    let _ = self.fail(file, commit, CommitKind::Complete, recipient, failure);
                }
                Action::Stop => {
                    put_back([member]);
                    break;
                }
            }
            done += 1;
        }
        put_back(members);

        match self.send_values(&stored, values).await {
            Ok(contents) => self.conclude_all(stored, sent_at, &contents).await,
            Err(failure) => {
                for member in stored.iter().filter(|_| failure.may_be_applied()) {
                    member.file.state().note_attempt_in_doubt();
                }
                put_back(stored);
                return Err(failure);
            }
        }
        Ok(done)
    }

    /// Returns the contents of those files that exist and may be read. Also finds out which of the
    /// writers' locks were lost in the outage.
    async fn read_members(&self, members: &[Member<'_>]) -> Result<BTreeMap<InodeNo, Draft>> {
        let targets: BTreeMap<_, _> =
            members.iter().map(|member| (member.inode.number, Target::of(&member.inode))).collect();
        let fences = self.fences_of_all(members);
        let verify = async {
            if !fences.is_empty() {
                self.locks.verify().await?;
            }
            let each = fences.chunks(1).map(|fence| self.locks.verify_unfenced(fence));
            join_all(each).await.into_iter().collect::<Result<()>>()
        };
        let read = join_all(targets.values().map(|target| self.tree.content_of(target)));
        let (contents, verified) = join(read, verify).await;
        verified?;

        let mut found = BTreeMap::new();
        for (number, content) in targets.into_keys().zip(contents) {
            match content {
                Ok(content) => drop(found.insert(number, Draft::of(content))),
                Err(failure) if failure.errno() == Errno::ETIMEDOUT => return Err(failure),
                // The ordinary commit knows what to do about this file.
                Err(_) => {}
            }
        }
        Ok(found)
    }

    fn fences_of_all(&self, members: &[Member<'_>]) -> Vec<Arc<Fence>> {
        let fences = members.iter().flat_map(|member| self.fences_of_commit(member.file));
        let by_id: BTreeMap<_, _> = fences.map(|fence| (fence.id, fence)).collect();
        by_id.into_values().collect()
    }

    /// Decides about a member. `draft` is what the members before it have made of the file.
    fn judge(
        &self,
        member: &Member<'_>,
        draft: Option<&Draft>,
        growth: &mut Growth,
        length_max: Option<u64>,
    ) -> Action {
        let Member { file, inode, commit, .. } = member;
        let is_in_place =
            self.cache.live_inode(inode.number).is_ok_and(|now| now.is_in_place_of(inode));
        let Some(draft) = draft.filter(|_| is_in_place) else { return Action::Stop };
        let is_late = self.is_late(file);
        if let Err(failure) = self.locks.check_kept(&self.fences_of_commit(file), &inode.path) {
            return if is_late { Action::Drop(failure) } else { Action::Stop };
        } else if file.check_session(self.tree.session_id()).is_err() {
            return Action::Stop;
        }

        let verdict = draft.judge(&mut file.state(), commit, is_late);
        let new = match verdict {
            Verdict::Store(new) => new,
            Verdict::Conflicts => return Action::Stop,
            Verdict::Overtaken => return Action::Drop(overtaken(&Target::of(inode))),
        };
        let length = new.value.data.len();
        if length > self.tree.value_length_max(&inode.path) {
            return Action::Stop;
        }
        match growth.add(draft.value.data.len(), length, length_max) {
            Fit::Fits => Action::Store(new),
            Fit::Exceeds if is_late => {
                let reason = "quota exceeded, or the tree is full";
                Action::Drop(Failure::explained(Errno::EDQUOT, &inode.path, reason))
            }
            Fit::Exceeds | Fit::Unknown => Action::Stop,
        }
    }

    /// Sends the `multi`, under the locks of all members.
    async fn send_values(
        &self,
        members: &[Member<'_>],
        mut values: BTreeMap<InodeNo, Draft>,
    ) -> Result<BTreeMap<InodeNo, Content>> {
        let Some(first) = members.first() else { return Ok(BTreeMap::new()) };
        // Watchers get their events in the order of the operations.
        let update = |Member { inode, .. }: &Member<'_>| {
            let Value { data, version } = values.remove(&inode.number)?.value;
            Some((inode.number, DataUpdate { target: Target::of(inode), data, version }))
        };
        let (numbers, updates): (Vec<_>, Vec<_>) = members.iter().filter_map(update).unzip();

        let fences = self.fences_of_all(members);
        let needs_session = members.iter().any(|member| member.file.needs_session());
        let session = needs_session.then(|| self.tree.session_id());
        let send = Box::pin(self.tree.update_all(&updates));
        let send = self.locks.guard_commit(&fences, &first.inode.path, send);
        let contents = self.tree.bound_to(session, send).await?;
        Ok(numbers.into_iter().zip(contents).collect())
    }

    /// Records the commits in their order. The requests that follow a commit share their round trips.
    async fn conclude_all(
        &self,
        members: Vec<Member<'_>>,
        sent_at: Moment,
        contents: &BTreeMap<InodeNo, Content>,
    ) {
        for Member { file, inode, commit, .. } in &members {
            self.keep_committed(file, inode, sent_at, contents[&inode.number].clone(), commit);
        }
        let mut conclusions = Vec::new();
        for Member { file, inode, commit, .. } in &members {
            let stat = contents[&inode.number].stat;
            conclusions.push(self.conclude(file, &inode.path, commit, CommitKind::Complete, stat));
        }
        let signals = join_all(conclusions).await;
        for (member, signal) in members.iter().zip(signals) {
            if signal.is_some() {
                // The close finds the file still interim, and sends the signal itself.
                member.file.state().fail_commit(None);
            }
        }
    }
}

/// Returns the changes of members to their buffers.
pub(in crate::files) fn put_back<'a>(members: impl IntoIterator<Item = Member<'a>>) {
    for member in members {
        member.file.state().fail_commit(Some(member.commit.into_changes()));
    }
}
