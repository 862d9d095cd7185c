//! Passes the watch events of a client to the tasks that wait for them. Does not set watches.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;

use crate::wire::WatchedEvent;
use crate::{Delivery, SessionState, Sink};

/// The number of new waiters after which paths whose waiters were all cancelled are forgotten. No
/// event ever comes for a znode that was deleted before it could be watched.
const SWEEP_INTERVAL: u64 = 1024;

/// Distributes events by path. Clones share their waiters; pass one clone to the client as its
/// [`Sink`].
#[derive(Clone, Default)]
pub struct EventHub {
    waiters: Arc<Mutex<Waiters>>,
}

#[derive(Default)]
struct Waiters {
    /// Each with its number, which counts up.
    by_path: HashMap<String, Vec<(u64, oneshot::Sender<()>)>>,
    count: u64,
}

impl EventHub {
    /// Creates a hub.
    pub fn new() -> EventHub {
        EventHub::default()
    }

    /// Returns a future that resolves on the next event for `path`, or with an error when the
    /// session ends. Call this before sending the request that sets the watch, or the event may be
    /// missed.
    pub fn next_event(&self, path: &str) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.lock();
        waiters.count += 1;
        let number = waiters.count;
        if number.is_multiple_of(SWEEP_INTERVAL) {
            waiters.by_path.retain(|_, all| all.iter().any(|(_, waiter)| !waiter.is_closed()));
        }
        let waiting = waiters.by_path.entry(path.to_string()).or_default();
        // Remove cancelled waiters, or a path without events would collect them.
        waiting.retain(|(_, waiter)| !waiter.is_closed());
        waiting.push((number, sender));
        receiver
    }

    /// Wakes the waiters for the path of `event`.
    pub fn event(&self, event: &WatchedEvent) {
        self.wake(&event.path);
    }

    /// Wakes the waiters for `path`.
    pub fn wake(&self, path: &str) {
        for (_, waiter) in self.lock().by_path.remove(path).into_iter().flatten() {
            // Fails if the waiter was cancelled.
            let _ = waiter.send(());
        }
    }

    /// Fails all waiters, since the session's watches no longer exist.
    pub fn session_ended(&self) {
        let mut all: Vec<_> =
            self.lock().by_path.drain().flat_map(|(_, waiters)| waiters).collect();
        // Dropping wakes them, in an order that must not depend on the random names of contenders.
        all.sort_by_key(|(number, _)| *number);
    }

    fn lock(&self) -> MutexGuard<'_, Waiters> {
        // No code panics while holding the lock, so the map is always consistent.
        self.waiters.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl Sink for EventHub {
    fn deliver(&mut self, delivery: Delivery<'_>) {
        match delivery {
            Delivery::Event(event) => self.event(event),
            Delivery::State(
                SessionState::Expired | SessionState::AuthFailed | SessionState::Closed,
            ) => self.session_ended(),
            Delivery::State(_)
            | Delivery::Reply { .. }
            | Delivery::OutsideEvent(_)
            | Delivery::Filter(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_without_events_are_forgotten_with_their_waiters() {
        let hub = EventHub::new();
        let mut patient = hub.next_event("/patient");
        for number in 0..10 * SWEEP_INTERVAL {
            drop(hub.next_event(&format!("/contender-{number}")));
        }
        assert!(hub.lock().by_path.len() as u64 <= SWEEP_INTERVAL + 1);
        hub.wake("/patient");
        assert_eq!(patient.try_recv(), Ok(()));
    }
}
