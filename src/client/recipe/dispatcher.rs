//! Passes what a client receives to its recipes, beside the program's own sink. The first recipe
//! creates the dispatcher, so other clients pay nothing for it.

use std::sync::Arc;

use super::EventHub;
use super::changes::Inboxes;
use super::subtree::absolute;
use crate::wire::{EventType, WatchedEvent};
use crate::{Delivery, SessionState, path};

#[derive(Default)]
pub(crate) struct Dispatcher {
    chroot: Option<String>,
    /// By paths below the chroot.
    pub(super) relative: Hubs,
    /// By paths from the real root, where the queues of file locks are.
    pub(super) absolute: Hubs,
    pub(crate) inboxes: Inboxes,
    /// Held from the creation of a registration's znode until its outcome is known.
    /// After a lost reply, one registration could otherwise take the znode of another for its own.
    pub(super) registering: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
pub(super) struct Hubs {
    pub events: EventHub,
    pub deletions: EventHub,
}

impl Hubs {
    fn wake(&self, path: &str, event_type: EventType) {
        if event_type == EventType::NodeDeleted {
            self.deletions.wake(path);
        }
        self.events.wake(path);
    }
}

impl Dispatcher {
    pub(super) fn new(chroot: Option<&str>) -> Dispatcher {
        Dispatcher { chroot: chroot.map(Into::into), ..Dispatcher::default() }
    }

    pub(crate) fn deliver(&self, delivery: Delivery<'_>) {
        match delivery {
            Delivery::Event(event) => {
                self.relative.wake(&event.path, event.event_type);
                if let Some(parent) = changed_parent(event) {
                    self.relative.events.wake(parent);
                }
                let path = absolute(self.chroot.as_deref(), &event.path);
                self.absolute.wake(&path, event.event_type);
            }
            Delivery::OutsideEvent(event) => self.absolute.wake(&event.path, event.event_type),
            Delivery::State(
                SessionState::Expired | SessionState::AuthFailed | SessionState::Closed,
            ) => {
                for hubs in [&self.relative, &self.absolute] {
                    hubs.deletions.session_ended();
                    hubs.events.session_ended();
                }
            }
            Delivery::State(_) | Delivery::Reply { .. } | Delivery::Filter(_) => {}
        }
        self.inboxes.deliver(delivery);
    }
}

/// Returns the znode whose children have changed, if no event of its own may follow. Before
/// ZooKeeper 3.9, whose events have no zxid, a recursive watch replaces the others on its path.
pub(super) fn changed_parent(event: &WatchedEvent) -> Option<&str> {
    let is_of_child = matches!(event.event_type, EventType::NodeCreated | EventType::NodeDeleted);
    if is_of_child && event.zxid.is_none() { path::parent(&event.path) } else { None }
}
