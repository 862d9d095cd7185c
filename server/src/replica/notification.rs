//! Puts the events of a transaction into the outboxes of the connections that watch them.

use std::sync::Arc;

use bytes::BytesMut;
use znodefs::Permissions;
use znodefs::wire::role::{is_private, rule};
use znodefs::wire::watch::put_notification;
use znodefs::wire::{EventType, filter};
use znodefs_core::WatchManager;
use znodefs_core::tree::{Applied, DataTree, TreeEvent, WatcherId};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};

use super::{Effects, Replica, local_request};
use crate::shared::connection::{Connection, ConnectionId, Outbox};
use crate::shared::fan_out::WAKEUPS_MAX;

/// The largest number of watches of a closed connection that one event removes.
const REMOVED_PER_EVENT_MAX: usize = 64;

/// The connections that have got events.
#[derive(Default)]
pub(super) struct Audience {
    /// How often an outbox was filled.
    pub notified: usize,
    /// The connections for [`crate::shared::fan_out`].
    pub fan_out: Vec<Arc<Connection>>,
}

impl Audience {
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
        audience: &mut Audience,
        effects: &mut Effects,
    ) -> Applied {
        let has_roles = self.config.authentication.has_roles();
        if has_roles {
            self.notify_new_readers(tree, watches, txn, audience, effects);
        }
        let find = |connection: u64| self.by_connection.get(&ConnectionId(connection));
        let readers = &mut self.readers;
        let mut frame = BytesMut::new();
        let mut closed = Vec::new();
        watches.begin(tree, txn);
        let applied = tree.apply(txn, &mut |event: TreeEvent<'_>| {
            frame.clear();
            let spared = (has_roles && is_private(event.acl)).then(|| {
                watches.spare(event.path, |watcher| {
                    find(watcher.connection)
                        .is_some_and(|it| !readers.may_read(event.acl, &it.outbox().identities))
                })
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
                } else if readers.may_read(event.acl, &outbox.identities) {
                    outbox.put_event(&frame);
                    if has_roles && event.event_type == EventType::NodeDeleted {
                        outbox.deletions.note(event.path);
                    }
                    audience.add(connection, &mut outbox, effects);
                }
            });
            spared.into_iter().for_each(|spared| watches.restore(event.path, spared));
            // Their tasks cannot do that before this transaction ends, which may have many events.
            for watcher in closed.drain(..) {
                watches.remove_watcher(watcher, REMOVED_PER_EVENT_MAX);
            }
        });
        let follows = txn.origin.server == self.config.server_id.byte() && filter::follows(txn.xid);
        let writer = follows.then(|| find(txn.origin.connection)).flatten();
        let watcher = writer.map(|writer| local_request::watcher(writer));
        let finished = watches.finish(tree, watcher, &mut |watcher, notices| {
            let Some(connection) = find(watcher.connection) else { return };
            let mut outbox = connection.outbox();
            let identities = Arc::clone(&outbox.identities);
            notices.send(readers, &identities, |frame| {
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

    /// Reports a znode as created to the watchers to which a transaction will open it. With roles,
    /// ordinary programs keep a file private until it is complete, so its own events were hidden.
    fn notify_new_readers(
        &mut self,
        tree: &DataTree,
        watches: &mut WatchManager,
        txn: &Txn,
        audience: &mut Audience,
        effects: &mut Effects,
    ) {
        let TxnBody::Change(TxnChange::SetAcl { path, acl, .. }) = &txn.body else { return };
        let Some(node) = tree.node(path) else { return };
        if rule::covers(node.acl(), acl, Permissions::READ) {
            return;
        }
        let mut new_reader = |watcher: WatcherId| {
            let connection = self.by_connection.get(&ConnectionId(watcher.connection))?;
            let identities = Arc::clone(&connection.outbox().identities);
            let mut may_read = |acl| self.readers.may_read(acl, &identities);
            (may_read(acl) && !may_read(node.acl())).then_some(connection)
        };
        let spared = watches.spare(path, |watcher| new_reader(watcher).is_none());
        let of_children = (node.stat().cversion != 0).then_some(EventType::NodeChildrenChanged);
        for event_type in [EventType::NodeCreated].into_iter().chain(of_children) {
            let mut frame = BytesMut::new();
            put_notification(&mut frame, txn.zxid, event_type, path);
            watches.trigger(event_type, path, &mut |watcher| {
                let Some(connection) = new_reader(watcher) else { return };
                let mut outbox = connection.outbox();
                if outbox.takes_output() {
                    outbox.put_event(&frame);
                    audience.add(connection, &mut outbox, effects);
                }
            });
        }
        watches.restore(path, spared);
    }
}
