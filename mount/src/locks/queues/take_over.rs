//! Carries file locks across a take-over. The session continues, so contender znodes keep their
//! places in the queues. The successor watches the contenders that hold a lock, and restarts the
//! requests that are waiting. It deletes all other contenders, since the predecessor had not
//! finished creating or deleting them.

use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use znodefs_client::recipe::LockTicket;
use znodefs_client::recipe::contender::Contender;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::kernel::RequestId;
use znodefs_mount_core::locks::table::LockTable;
use znodefs_mount_core::naming::OWN_ZNODE;
use znodefs_wire::{SessionId, path};

use super::{LockRequest, Queues, queue_path};
use crate::caller::Caller;
use crate::kernel::mutex::Mutex;

/// The time between attempts during an outage.
const PAUSE: Duration = Duration::from_millis(100);

/// A call that asks for a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Waiter {
    /// The ID of the kernel's request.
    pub id: RequestId,
    pub caller: Caller,
    pub request: LockRequest,
}

/// The file locks in a take-over.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedQueues {
    session: SessionId,
    table: LockTable,
    /// The unanswered blocking requests, each with its contender.
    waiting: Vec<(Waiter, Option<LockTicket>)>,
    #[serde(default, skip_serializing_if = "znodefs_mount_core::state::is_for_last_release")]
    first_queues: Vec<(RequestId, String)>,
}

/// What a call does while no server answers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DuringOutage {
    Wait,
    Fail,
}

#[derive(Default)]
pub(super) struct TakeOverState {
    /// The blocking lock requests with their contender znodes, by FUSE request ID.
    waiting: Mutex<BTreeMap<RequestId, (Waiter, Option<LockTicket>)>>,
    /// The contender znodes of the predecessor's lock requests that have not been restarted yet.
    inherited: Mutex<BTreeMap<RequestId, LockTicket>>,
    /// The queue of the name that each request has asked for. Its file may have another one by now.
    first_queues: Mutex<BTreeMap<RequestId, String>>,
    leftovers: OnceLock<Leftovers>,
}

/// The contender znodes to delete after a take-over: all of `session` except `kept`.
struct Leftovers {
    session: SessionId,
    kept: HashSet<String>,
    removed: OnceCell<()>,
}

/// Keeps a lock request listed as waiting, for a take-over, until this value is dropped.
pub(super) struct Waiting<'a> {
    queues: &'a Queues,
    id: RequestId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queues.shared.take_over.waiting.lock().remove(&self.id);
    }
}

impl Queues {
    /// Returns the queue that a call has asked for, and the one in which it waits. Both are `asked`,
    /// unless a predecessor has begun the call.
    pub(super) fn queues_of_call(&self, id: RequestId, asked: String) -> (String, String) {
        let take_over = &self.shared.take_over;
        let awaited = take_over.inherited.lock().get(&id).map(|own| queue_path(own).to_string());
        let mut first_queues = take_over.first_queues.lock();
        let first = first_queues.entry(id).or_insert_with(|| awaited.clone().unwrap_or(asked));
        (first.clone(), awaited.unwrap_or_else(|| first.clone()))
    }

    /// Registers a lock request. Also returns its contender znode if the predecessor has created
    /// one.
    pub(super) fn begin_waiting(&self, waiter: Waiter) -> (Waiting<'_>, Option<LockTicket>) {
        let take_over = &self.shared.take_over;
        let inherited = take_over.inherited.lock().remove(&waiter.id);
        if waiter.request.waiting.is_some() {
            take_over.waiting.lock().insert(waiter.id, (waiter, inherited.clone()));
        }
        (Waiting { queues: self, id: waiter.id }, inherited)
    }

    /// Records the contender znode of a blocking request, with which a successor can continue it.
    pub(super) fn keep_place(&self, id: RequestId, own: &LockTicket) {
        if let Some((_, place)) = self.shared.take_over.waiting.lock().get_mut(&id) {
            *place = Some(own.clone());
        }
    }

    /// Forgets a call that has ended, and deletes an inherited contender that it has not needed.
    pub(crate) async fn end_call(&self, id: RequestId) {
        self.shared.take_over.first_queues.lock().remove(&id);
        let unused = self.shared.take_over.inherited.lock().remove(&id);
        if let Some(unused) = unused {
            self.release([unused]).await;
        }
    }

    /// Returns how many blocking lock requests a successor can continue: those that have a
    /// contender znode, or all during an outage.
    pub(crate) fn resumable_waiters(&self, is_outage: bool) -> usize {
        let waiting = self.shared.take_over.waiting.lock();
        waiting.values().filter(|(_, place)| is_outage || place.is_some()).count()
    }

    pub(crate) fn save(&self) -> SavedQueues {
        let table = self.table().clone();
        let waiting = self.shared.take_over.waiting.lock().values().cloned().collect();
        let first_queues = self.shared.take_over.first_queues.lock().clone().into_iter().collect();
        SavedQueues { session: self.tree.session_id(), table, waiting, first_queues }
    }

    /// Continues the file locks of a predecessor, and returns the requests to restart.
    /// `lists_ephemerals` tells whether the servers support `getEphemerals`.
    pub(crate) fn resume(&self, saved: SavedQueues, lists_ephemerals: bool) -> Vec<Waiter> {
        let take_over = &self.shared.take_over;
        let held = saved.table.all_held();
        *self.table() = saved.table;
        *take_over.first_queues.lock() = saved.first_queues.into_iter().collect();

        let places =
            saved.waiting.iter().filter_map(|(waiter, own)| Some((waiter.id, own.clone()?)));
        *take_over.inherited.lock() = places.clone().collect();
        let mut kept: HashSet<_> = places.map(|(_, own)| own.contender).collect();
        for (key, own) in held {
            kept.insert(own.contender.clone());
            self.watch_contender(key, own);
        }

        if lists_ephemerals {
            let leftovers = Leftovers { session: saved.session, kept, removed: OnceCell::new() };
            take_over.leftovers.get_or_init(|| leftovers);
            let queues = self.clone();
            tokio::spawn(async move { queues.remove_leftovers(DuringOutage::Wait).await });
        }
        saved.waiting.into_iter().map(|(waiter, _)| waiter).collect()
    }

    /// Deletes the unused contender znodes of a predecessor, once. Call this before creating a
    /// contender, which would be mistaken for one of them.
    pub(super) async fn remove_leftovers(&self, during_outage: DuringOutage) -> Result<(), Error> {
        let Some(leftovers) = self.shared.take_over.leftovers.get() else { return Ok(()) };
        loop {
            match leftovers.removed.get_or_try_init(|| self.try_to_remove(leftovers)).await {
                Err(_) if during_outage == DuringOutage::Wait => self.tree.sleep(PAUSE).await,
                result => return result.map(drop),
            }
        }
    }

    async fn try_to_remove(&self, leftovers: &Leftovers) -> Result<(), Error> {
        let queues = format!("/{OWN_ZNODE}/locks");
        let (synced, owned) =
            tokio::join!(biased; self.tree.sync("/"), self.tree.ephemerals(&queues));
        let session = self.tree.session_id();
        let owned = match synced.and(owned) {
            Ok(owned) if session == leftovers.session => owned,
            Err(error) if error.is_outage() => return Err(error),
            _ => return Ok(()),
        };

        let mut owned: Vec<_> =
            owned.into_iter().filter(|znode| !leftovers.kept.contains(znode)).collect();
        owned.retain(|znode| path::parent(znode).and_then(path::parent) == Some(&queues));
        for contender in owned {
            if let Some(mode) = Contender::parse(path::name(&contender)).map(|parsed| parsed.mode) {
                self.release([LockTicket { contender, mode, session }]).await;
            }
        }
        Ok(())
    }
}
