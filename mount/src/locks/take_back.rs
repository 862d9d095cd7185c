//! Rolls back (*takes back*) a lock whose creation has failed from the caller's point of view. The
//! caller does not know that it holds the lock, so nothing else would remove the lock while the
//! session lasts.
//!
//! 1. [`Locks::create`] runs the creation of a lock, and records it together with its call. If
//!    nothing goes wrong, the record is dropped when the call ends.
//! 2. The call *fails* if it times out after a lost reply, or if its caller is killed and gets
//!    EINTR while the work continues. From then on the path is *in doubt*.
//! 3. After a timeout, a task waits for a server and then sets the creation's marker itself, so
//!    that the creation can no longer be applied. If it was already applied, the marker shows its
//!    zxid. After a kill, the creation completes as usual, and [`Locks::undo_creation`] takes the
//!    zxid from its result.
//! 4. The mount deletes the znode only if it has that czxid, so it never deletes a later holder's
//!    lock. The path is then no longer in doubt. The end of the session has the same effect.
//!
//! While a path is in doubt, local creations of that path wait, and so do lookups that find a lock
//! there. Otherwise a retried `mkdir` would get EEXIST from its own first attempt, and
//! `mkdir -p x@eph` would accept a directory that is about to vanish. This is what allows `-o hard`
//! to retry the call.
//!
//! If the lock has to stay, or if no marker proves who created it, it becomes one of the
//! [leftovers](super::leftovers). A take-over waits until no path is in doubt, except during an
//! outage, when it drops these records.

use std::sync::{Arc, Weak};

use znodefs_client::Operations;
use znodefs_client::recipe::lock_directory::HOLDER;
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::znode::OwnZnode;
use znodefs_wire::{SessionId, Stat, Zxid, path};

use super::Locks;
use super::leftovers::Cause;
use crate::failure::{Failure, Result};
use crate::tree::CallProgress;
use crate::tree::once::lost_reply::{LostReply, Verdict};
use crate::tree::outage::POLL_PAUSE;

/// A lock that a call asks for.
#[derive(Clone)]
pub(crate) struct Claim {
    /// The path without the counter of `@seq`.
    pub requested: String,
    pub suffix: Suffix,
    pub origin: Origin,
}

/// What makes a new znode a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Suffix,
    Area,
    /// It is a lock under another name, as in `mv -T "$(mktemp -d)" lock`.
    Rename,
}

impl Claim {
    /// Returns whether the lock is taken back after a timeout. One with a TTL is meant to outlive
    /// its creator and the session, and a renamed one may have the only copy of its data.
    fn ends_after_timeout(&self) -> bool {
        self.suffix.is_ephemeral() && self.origin != Origin::Rename
    }

    /// Returns whether the lock is taken back after a kill. A plain `@eph` may be a registration
    /// that was meant to outlive the caller.
    fn ends_after_kill(&self) -> bool {
        self.origin == Origin::Area || self.suffix.process.is_some() || self.suffix.file_descriptor
    }

    fn znode(&self, path: String, session: SessionId, czxid: Zxid) -> OwnZnode {
        let session = self.suffix.is_ephemeral().then_some(session);
        OwnZnode { path, session, czxid: Some(czxid) }
    }
}

/// The creation of a lock. It counts until the last reference to its call is dropped.
pub(super) struct Creation {
    claim: Claim,
    call: Weak<CallProgress>,
    created: Option<OwnZnode>,
}

/// A creation that has failed, and may have been applied.
struct InDoubtCreation {
    claim: Claim,
    session: SessionId,
    /// A zxid before the creation was sent.
    before: Zxid,
    lost_reply: Option<LostReply>,
}

impl Locks {
    /// Runs the creation of a lock. `created` finds the new znode's path and czxid in the result,
    /// if there is one.
    pub(crate) async fn create<T>(
        self: &Arc<Self>,
        claim: Option<Claim>,
        creation: impl Future<Output = Result<T>>,
        created: impl FnOnce(&T) -> Option<(String, Zxid)>,
    ) -> Result<T> {
        let Some(claim) = claim else { return creation.await };
        let call = CallProgress::current().unwrap_or_default();
        let before = self.tree.service().last_zxid();
        self.record_creation(&call, &claim, None);

        let result = creation.await;
        let session = self.tree.session_id();
        let lost_reply = call.take_lost_reply();
        let is_unknown = |failure: &Failure| {
            lost_reply.is_some() || failure.is_transient() && call.may_have_changed()
        };
        match result.as_ref().map(created) {
            Ok(Some((path, czxid))) => {
                self.record_creation(&call, &claim, Some(claim.znode(path, session, czxid)));
            }
            Err(failure) if is_unknown(failure) => {
                call.fail();
                if lost_reply.is_some() && claim.ends_after_timeout() {
                    call.all_changes_undone();
                }
                let doubt = InDoubtCreation { claim, session, before, lost_reply };
                let locks = self.clone();
                tokio::spawn(async move {
                    locks.resolve(doubt).await;
                    drop(call);
                });
            }
            _ => self.creations.lock().retain(|other| !other.is_of(&call)),
        }
        result
    }

    /// Returns the lock that a rename asks for, if its source is an ephemeral lock.
    pub(super) fn claim_of_rename(&self, from: &str, to: &str) -> Option<Claim> {
        let registry = self.registry();
        let lock = registry.at(from).rfind(|lock| !lock.is_lost())?;
        let znode = lock.znode()?;
        let is_lock = znode.excludes && !znode.is_registration && lock.fence.session.is_some();
        let suffix = Suffix { ephemeral: true, container: znode.is_directory, ..Suffix::default() };
        is_lock.then(|| Claim { requested: to.into(), suffix, origin: Origin::Rename })
    }

    fn record_creation(&self, call: &Arc<CallProgress>, claim: &Claim, created: Option<OwnZnode>) {
        let mut creations = self.creations.lock();
        creations.retain(|other| other.call.strong_count() > 0 && !other.is_of(call));
        creations.push(Creation { claim: claim.clone(), call: Arc::downgrade(call), created });
    }

    /// Takes back the lock that a call has created after its caller was killed, if there is one.
    pub(crate) fn undo_creation(self: &Arc<Self>, call: Arc<CallProgress>) -> Option<()> {
        let (claim, znode) = {
            let creations = self.creations.lock();
            let own = creations.iter().find(|creation| creation.is_of(&call))?;
            (own.claim.clone(), own.created.clone()?)
        };
        if !claim.ends_after_kill() {
            self.add_leftover(znode, Cause::Creation);
            return None;
        }

        // The lock must not fence the caller's script, which has never held it.
        self.registry().end_znode(&znode);
        self.ephemerals().removed(&znode.path);
        let locks = self.clone();
        tokio::spawn(async move {
            locks.take_back(znode).await;
            drop(call);
        });
        Some(())
    }

    async fn take_back(self: &Arc<Self>, znode: OwnZnode) {
        tracing::info!(path = %znode.path, "removing the lock of a failed call");
        if !self.delete(znode.clone()).await {
            self.add_leftover(znode, Cause::Creation);
        }
    }

    /// Finds out what a failed creation has left, and deletes or lists it.
    async fn resolve(self: &Arc<Self>, doubt: InDoubtCreation) {
        let verdict = match &doubt.lost_reply {
            Some(lost) => self.retry(&doubt, || self.tree.cancel(lost)).await,
            None => Some(Verdict::Unknown),
        };
        let Some(verdict) = verdict else { return };
        let found = self.retry(&doubt, || self.find_created(&doubt, verdict)).await;
        let Some(znode) = found.flatten() else { return };

        if matches!(verdict, Verdict::Applied(_)) && doubt.claim.ends_after_timeout() {
            self.take_back(znode).await;
        } else {
            self.add_leftover(znode, Cause::Creation);
        }
    }

    /// Runs a step until a server answers. Returns `None` if it fails, or the session has ended.
    async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        doubt: &InDoubtCreation,
        step: impl Fn() -> F,
    ) -> Option<T> {
        while doubt.session == self.tree.live_session() {
            match step().await {
                Ok(result) => return Some(result),
                Err(failure) if failure.is_transient() => self.tree.sleep(POLL_PAUSE).await,
                Err(failure) if doubt.session == self.tree.live_session() => {
                    let path = &doubt.claim.requested;
                    tracing::warn!(%path, "cannot look for the lock of a failed call: {failure}");
                    break;
                }
                Err(_) => break,
            }
        }
        None
    }

    /// Returns the znode that a failed creation has made. Without a verdict, that is any znode of
    /// the session with the requested name that is newer than the request.
    async fn find_created(
        &self,
        doubt: &InDoubtCreation,
        verdict: Verdict,
    ) -> Result<Option<OwnZnode>> {
        let InDoubtCreation { claim, session, .. } = doubt;
        let Claim { requested, suffix, .. } = claim;
        let (before, czxid) = match verdict {
            Verdict::NeverApplied => return Ok(None),
            Verdict::Applied(czxid) if !suffix.sequential => {
                return Ok(Some(claim.znode(requested.clone(), *session, czxid)));
            }
            Verdict::Applied(czxid) => (Zxid(czxid.0 - 1), Some(czxid)),
            Verdict::Unknown => (doubt.before, None),
        };

        // The session owns the hidden child of a lock directory, which has the same czxid.
        let is_directory = suffix.is_lock_directory();
        let owned = if is_directory { &path::join(requested, HOLDER) } else { requested };
        let is_own = |found: &Stat| {
            found.ephemeral_owner == *session && czxid.is_none_or(|czxid| czxid == found.czxid)
        };
        let found = self.tree.find_since(owned, suffix.sequential, before, is_own).await?;
        Ok(found.map(|(path, stat)| {
            let path = if is_directory { requested.clone() } else { path };
            claim.znode(path, *session, stat.czxid)
        }))
    }

    /// Returns the paths at which a failed call may have left a lock that is still to be dealt with.
    pub(crate) fn paths_in_doubt(&self) -> Vec<String> {
        let creations = self.creations.lock();
        let failed = creations.iter().filter(|creation| creation.has_failed());
        failed.map(|creation| creation.claim.requested.clone()).collect()
    }

    pub(crate) fn is_in_doubt(&self, path: &str) -> bool {
        let creations = self.creations.lock();
        creations.iter().any(|creation| creation.claim.requested == path && creation.has_failed())
    }

    /// Waits while a path is in doubt. Times out in an outage, like any request.
    pub(crate) async fn wait_while_in_doubt(&self, path: &str) -> Result<()> {
        while self.is_in_doubt(path) {
            self.tree.at_real_root().sync("/").await?;
            self.tree.sleep(POLL_PAUSE).await;
        }
        Ok(())
    }
}

impl Creation {
    fn is_of(&self, call: &Arc<CallProgress>) -> bool {
        self.call.as_ptr() == Arc::as_ptr(call)
    }

    fn has_failed(&self) -> bool {
        self.call.upgrade().is_some_and(|call| call.has_failed())
    }
}
