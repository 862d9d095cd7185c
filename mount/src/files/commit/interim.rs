//! Commits of files that stay open. Each first stores an [`Interim`] mark for its value, so that
//! other mounts report no close.

use bytes::Bytes;
use znodefs_client::Operations;
use znodefs_mount_core::files::changes::Changes;
use znodefs_mount_core::files::open_file::stream::InDoubtAppend;
use znodefs_mount_core::files::open_file::{Commit, Value};
use znodefs_mount_core::metadata::interim::Interim;
use znodefs_mount_core::metadata::{Metadata, staying_closed};
use znodefs_mount_core::znode::Content;
use znodefs_wire::ErrorCode::{InvalidAcl, NoAuth, NoNode};
use znodefs_wire::{Acl, Stat};

use super::Committer;
use crate::failure::{Failure, Result, Unless};
use crate::files::FileHandle;
use crate::tree::Target;

impl Committer {
    /// Like [`Committer::send`], but first marks the coming value as interim in the znode's ACL.
    pub(super) async fn send_interim(
        &self,
        file: &FileHandle,
        target: &Target,
        commit: &Commit,
    ) -> Result<Content> {
        let changes = commit.clone().into_changes();
        let mut known = commit.base().cloned();
        // The interim mark of the previous attempt, whose `setData` lost to another client's write.
        let mut overtaken = None;
        let mut marks = self.stores_metadata && file.state().may_mark();

        loop {
            let Some((acl, stat, base)) = self.read_base(target, &changes, known.take()).await?
            else {
                return self.send(file.inode, target, commit).await;
            };
            self.check_not_replaced(file.inode, target)?;
            if base.version != stat.version && matches!(commit, Commit::ReadModify { .. }) {
                return self.send(file.inode, target, commit).await;
            }
            if let Commit::ReadModify { base, .. } = commit {
                known = Some(base.clone());
            }

            let length = changes.length(base.data.len());
            let found = Metadata::of(&acl).interim;
            // If the last attempt has lost to a write without an interim mark, stop marking. That
            // write completed the file, and this mount's mark may have hidden its close from
            // watchers. Without the `setACL`, busy clients also cannot starve this commit.
            marks &= overtaken.is_none_or(|own: Interim| own.has_lost_to_interim(found, &stat));
            let mut marked = None;
            if marks {
                if base.version != stat.version {
                    continue;
                }
                let mark = Interim::for_next(found, &stat, length);
                match self.store_mark(file, target, &acl, stat, mark).await {
                    Ok(None) => continue,
                    Ok(stat) => marked = stat,
                    Err(error) if matches!(error.code(), Some(NoAuth | InvalidAcl)) => {
                        disable_interim_marks(file, &target.path, &error);
                        marks = false;
                    }
                    Err(error) => return Err(error),
                }
                overtaken = Some(mark);
            }

            match self.apply(file.inode, target, &changes, base.clone()).await {
                Ok(Some(content)) => return Ok(content),
                Ok(None) => {}
                Err(failure) => {
                    if failure.may_be_applied() {
                        file.state().reply_lost(in_doubt_append(&changes, &base));
                    } else if let Some(marked) = marked {
                        // Restore the ACL, or the next value that any client writes would pass for
                        // interim.
                        let _ = self.tree.update_acl(target, &acl, Some(marked.aversion)).await;
                    }
                    return Err(failure);
                }
            }
        }
    }

    /// Returns the znode's ACL and stat, and the value to which the changes apply; `None` if the
    /// mount may not read the ACL.
    async fn read_base(
        &self,
        target: &Target,
        changes: &Changes,
        known: Option<Value>,
    ) -> Result<Option<(Vec<Acl>, Stat, Value)>> {
        let is_needed = known.is_none() && changes.need_value();
        // The `getData` is sent now, so that it shares a round trip with the `getACL`.
        let content = is_needed.then(|| self.tree.get_data(&target.path, false));
        let Some((acl, stat)) = self.tree.get_acl(&target.path).await.unless(NoAuth)? else {
            return Ok(None);
        };
        if !target.is(&stat) {
            return Err(target.missing());
        }
        let base = match content {
            Some(content) => Value::of(content.await?.into()),
            None => known.unwrap_or(Value { data: Bytes::new(), version: stat.version }),
        };
        Ok(Some((acl, stat, base)))
    }

    /// Stores an interim mark in the ACL. Returns the new stat, or `None` if another client may
    /// have changed the ACL meanwhile.
    async fn store_mark(
        &self,
        file: &FileHandle,
        target: &Target,
        acl: &[Acl],
        stat: Stat,
        mark: Interim,
    ) -> Result<Option<Stat>> {
        let mut metadata = Metadata { interim: Some(mark), ..Metadata::of(acl) };
        // Drop times that a tool has copied along with another znode's ACL. They are ignored so
        // far, but would count as this znode's own after any `setACL`.
        metadata.times.take_if(|times| times.are_copied(&stat));
        let acl = staying_closed(metadata.stored_in(acl), acl, stat.num_children == 0);

        let event_gaps = self.tree.event_gaps();
        let stored = self.tree.update_acl(target, &acl, Some(stat.aversion)).await?;
        if let Some(stat) = stored {
            self.cache.lock().mark_stored(file.inode, acl, stat);
        }

        // After a lost reply, an equal interim mark in the ACL may be another writer's, and proves
        // nothing.
        if self.tree.event_gaps() == event_gaps { Ok(stored) } else { Ok(None) }
    }

    /// Returns whether other mounts would mistake a final value for an interim one. An outage
    /// between the `setACL` and the `setData` of an interim commit leaves a mark that matches the
    /// bytes which the close then commits.
    pub(super) async fn matches_interim_mark(&self, path: &str, stat: &Stat) -> bool {
        let covers = |acl: &[Acl]| Metadata::of(acl).interim.is_some_and(|mark| mark.covers(stat));
        self.tree.get_acl(path).await.is_ok_and(|(acl, _)| covers(&acl))
    }

    /// Finds out whether an append whose outcome is unknown must be sent again.
    pub(super) async fn resolve_in_doubt_append(&self, file: &FileHandle) -> Result<()> {
        let in_doubt = file.state().append_in_doubt().cloned();
        let Some(InDoubtAppend { sent, version, start }) = in_doubt else { return Ok(()) };
        let path = self.cache.inode(file.inode)?.path;
        // After a reconnection, the server may not have applied the append yet.
        self.tree.sync(&path).await?;
        let found = self.tree.find_update(&path, &Some(sent), version, Some(start)).await;
        let found = found.unless(NoNode).unless(NoAuth)?;
        file.state().resolve_in_doubt_append(found.flatten().flatten().is_some());
        Ok(())
    }
}

/// Describes a commit with an unknown outcome, if it is an append. Other changes are idempotent,
/// and can simply be retried.
fn in_doubt_append(changes: &Changes, base: &Value) -> Option<InDoubtAppend> {
    changes.is_append().then(|| InDoubtAppend {
        sent: changes.apply(&base.data).into(),
        version: base.version,
        start: base.data.len(),
    })
}

fn disable_interim_marks(file: &FileHandle, path: &str, error: &Failure) {
    file.state().mark_refused();
    tracing::warn!(
        %path, %error,
        "cannot mark a file as open; other mounts report a close at each commit (let this mount \
         change the file's ACL, or mount with -o nostream)"
    );
}
