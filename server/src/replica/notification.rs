//! Puts the events of a transaction into the outboxes of the connections that watch them.

pub(super) mod access;

use std::sync::Arc;

use bytes::BytesMut;
use znodefs_core::WatchManager;
use znodefs_core::tree::access::is_public;
use znodefs_core::tree::{Applied, ChangedQueues, DataTree, TreeEvent, WatcherId};
use znodefs_core::txn::Txn;
use znodefs_wire::watch::put_notification;
use znodefs_wire::{EventType, filter};

use super::{Effects, Replica, local_request};
use crate::shared::connection::{Connection, ConnectionId, Outbox};
use crate::shared::fan_out::WAKEUPS_MAX;

/// The largest number of watches of a closed connection that one event removes.
const REMOVED_PER_EVENT_MAX: usize = 64;

/// The connections that have got events.
#[derive(Default)]
pub(super) struct Recipients {
    /// How often an outbox was filled.
    pub notified: usize,
    /// The connections for [`crate::shared::fan_out`].
    pub fan_out: Vec<Arc<Connection>>,
}

impl Recipients {
    /// Arranges that a connection's outbox is sent.
    fn add(&mut self, connection: &Arc<Connection>, outbox: &mut Outbox, effects: &mut Effects) {
        self.notified += 1;
        if effects.wake.len() < WAKEUPS_MAX {
            effects.wake.extend(outbox.queue_wake().then(|| Arc::clone(connection)));
        } else if !std::mem::replace(&mut outbox.is_in_fan_out, true) {
            self.fan_out.push(Arc::clone(connection));
        }
    }
}

impl Replica {
    /// Applies a transaction and sends its events to watching clients with read permission.
    pub(super) fn apply_and_notify(
        &mut self,
        tree: &mut DataTree,
        watches: &mut WatchManager,
        txn: &Txn,
        audience: &mut Recipients,
        effects: &mut Effects,
    ) -> Applied {
        let has_roles = self.config.authentication.has_roles();
        let mut queues = ChangedQueues::default();
        if has_roles {
            self.notify_of_access(tree, watches, txn, audience, effects);
            queues = ChangedQueues::of(tree, txn);
        }

        // Standard watches get an event for each change while it is applied.
        let find = |connection: u64| self.by_connection.get(&ConnectionId(connection));
        let readers = &mut self.readers;
        let mut frame = BytesMut::new();
        let mut closed = Vec::new();
        watches.begin(tree, txn);
        let applied = tree.apply(txn, &mut |event: TreeEvent<'_>| {
            let event = TreeEvent { acl: queues.acl_of(&event), ..event };
            frame.clear();
            // Only a service can lack the right to a public znode, so the others need no lock here.
            let is_public = is_public(event.acl);
            let mut is_unaware = |watcher: WatcherId| {
                find(watcher.connection)
                    .filter(|it| !is_public || it.is_service())
                    .is_some_and(|it| !readers.may_hear(event.path, event.acl, &it.outbox().rights))
            };
            let spared = (has_roles || !is_public).then(|| {
                self.withheld.note(&event, watches, &mut is_unaware);
                watches.spare(event.path, is_unaware)
            });

            watches.raise(&event, &mut |watcher| {
                let Some(connection) = find(watcher.connection) else {
                    return closed.push(watcher);
                };
                if frame.is_empty() {
                    put_notification(&mut frame, event.zxid, event.event_type, event.path);
                }
                let mut outbox = connection.outbox();
                if !outbox.takes_output() {
                    closed.push(watcher);
                } else if readers.may_hear(event.path, event.acl, &outbox.rights) {
                    outbox.put_event(&frame);
                    if has_roles && event.event_type == EventType::NodeDeleted {
                        outbox.deletions.note(event.path);
                    }
                    audience.add(connection, &mut outbox, effects);
                }
            });

            if let Some(spared) = spared {
                watches.restore(event.path, spared);
            }
            // Their tasks cannot do that before this transaction ends, which may have many events.
            for watcher in closed.drain(..) {
                watches.remove_watcher(watcher, REMOVED_PER_EVENT_MAX);
            }
        });

        // Filtered watches get the transaction as a whole.
        let follows = txn.origin.server == self.config.server_id.byte() && filter::follows(txn.xid);
        let writer = follows.then(|| find(txn.origin.connection)).flatten();
        let watcher = writer.map(|writer| local_request::watcher(writer));
        let finished = watches.finish(tree, watcher, &mut |watcher, notices| {
            let Some(connection) = find(watcher.connection) else { return };
            let mut outbox = connection.outbox();
            let rights = Arc::clone(&outbox.rights);
            notices.send(readers, &rights, |frame| {
                outbox.put_event(frame);
                outbox.takes_output()
            });
            audience.add(connection, &mut outbox, effects);
        });
        if let Some(writer) = writer.filter(|_| finished.is_err()) {
            local_request::report_unfiltered(writer, &mut writer.outbox());
        }

        applied
    }
}
