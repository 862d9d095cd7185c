//! File locks across a take-over. The session stays, so contenders keep their places: a successor
//! watches those that hold a lock, and makes the calls of those that wait again. It deletes all
//! others, whose creation or deletion the predecessor has not finished.

use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use znodefs::client::{Error, Operations};
use znodefs::recipe::LockTicket;
use znodefs::recipe::contender::Contender;
use znodefs::{SessionId, path};

use super::{LockRequest, Queues};
use crate::caller::Caller;
use crate::formats::v1::SavedQueues;
use crate::formats::{Convert, convert, v1};
use crate::locks::table::LockTable;
use crate::naming::OWN_ZNODE;

/// The time between attempts during an outage.
const PAUSE: Duration = Duration::from_millis(100);

/// A call that asks for a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    /// The ID of the kernel's request.
    pub id: u64,
    pub caller: Caller,
    pub request: LockRequest,
}

#[derive(Default)]
pub(super) struct TakeOverState {
    /// The calls that may wait without limit, with their contenders, by ID.
    waiting: Mutex<BTreeMap<u64, (Waiter, Option<LockTicket>)>>,
    /// The contenders of the predecessor's calls that have not been made again.
    inherited: Mutex<BTreeMap<u64, LockTicket>>,
    leftovers: OnceLock<Leftovers>,
}

/// All contenders of a session but the `kept` ones.
struct Leftovers {
    session: SessionId,
    kept: HashSet<String>,
    removed: OnceCell<()>,
}

/// Dropping it ends the wait of a call.
pub(super) struct Waiting<'a> {
    queues: &'a Queues,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queues.shared.take_over.waiting.lock().remove(&self.id);
    }
}

impl Queues {
    /// Records a call that needs a contender. Also returns the one that a predecessor has made.
    pub(super) fn begin_waiting(&self, waiter: Waiter) -> (Waiting<'_>, Option<LockTicket>) {
        let take_over = &self.shared.take_over;
        let inherited = take_over.inherited.lock().remove(&waiter.id);
        if waiter.request.waiting.is_some() {
            take_over.waiting.lock().insert(waiter.id, (waiter, inherited.clone()));
        }
        (Waiting { queues: self, id: waiter.id }, inherited)
    }

    pub(super) fn keep_place(&self, id: u64, own: &LockTicket) {
        if let Some((_, place)) = self.shared.take_over.waiting.lock().get_mut(&id) {
            *place = Some(own.clone());
        }
    }

    /// Deletes the inherited contender of a call that has ended without needing it.
    pub(crate) async fn end_call(&self, id: u64) {
        let unused = self.shared.take_over.inherited.lock().remove(&id);
        if let Some(unused) = unused {
            self.release(unused).await;
        }
    }

    /// Returns the number of calls that wait in their places, or for a server to give them one.
    pub(crate) fn resting_waiters(&self, is_outage: bool) -> usize {
        let waiting = self.shared.take_over.waiting.lock();
        waiting.values().filter(|(_, place)| is_outage || place.is_some()).count()
    }

    pub(crate) fn save(&self) -> SavedQueues {
        let table = self.table().to_saved();
        let waiting =
            self.shared.take_over.waiting.lock().values().map(Convert::to_saved).collect();
        SavedQueues { session: self.tree.session_id(), table, waiting }
    }

    /// Continues the locks of a predecessor, and returns the calls to make again. `lists_ephemerals`
    /// tells whether the servers can list those of a session.
    pub(crate) fn resume(&self, saved: SavedQueues, lists_ephemerals: bool) -> Vec<Waiter> {
        let take_over = &self.shared.take_over;
        let table = LockTable::from_saved(saved.table);
        let held = table.all_held();
        *self.table() = table;
        let places = saved.waiting.iter().filter_map(|(it, own)| Some((it.id, own.clone()?)));
        *take_over.inherited.lock() = places.clone().collect();
        let mut kept: HashSet<_> = places.map(|(_, own)| own.contender).collect();
        for (key, own) in held {
            kept.insert(own.contender.clone());
            let queue = self.queue_at(path::parent(&own.contender).unwrap_or("/").into(), "0:");
            self.start_to_guard(queue, key, own);
        }
        if lists_ephemerals {
            let leftovers = Leftovers { session: saved.session, kept, removed: OnceCell::new() };
            take_over.leftovers.get_or_init(|| leftovers);
            let queues = self.clone();
            tokio::spawn(async move { queues.remove_leftovers(true).await });
        }
        saved.waiting.into_iter().map(|(waiter, _)| Waiter::from_saved(waiter)).collect()
    }

    /// Deletes the contenders that a predecessor has left, once. It must precede each new contender,
    /// which would look like one of them. Fails during an outage, unless it `waits`.
    pub(super) async fn remove_leftovers(&self, waits: bool) -> Result<(), Error> {
        let Some(leftovers) = self.shared.take_over.leftovers.get() else { return Ok(()) };
        loop {
            match leftovers.removed.get_or_try_init(|| self.try_to_remove(leftovers)).await {
                Err(_) if waits => self.tree.sleep(PAUSE).await,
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
            owned.into_iter().filter(|it| !leftovers.kept.contains(it)).collect();
        owned.retain(|it| path::parent(it).and_then(path::parent) == Some(&queues));
        for contender in owned {
            if let Some(mode) = Contender::parse(path::name(&contender)).map(|it| it.mode) {
                self.release(LockTicket { contender, mode, session }).await;
            }
        }
        Ok(())
    }
}

convert!(struct Waiter = v1::Waiter { id, caller, request });
