//! The events that standard watches get when their client gains or loses read access (`ssl.roles`).
//!
//! | the watched znode | event |
//! |---|---|
//! | becomes readable | created: ordinary programs keep a file private until it is complete |
//! | was deleted while a rule hid it, and its directory becomes readable | deleted |
//! | is the contender of a lock, and becomes unreadable | changed: the waiter reads it, fails and leaves its queue |
//! | is the contender of a file that becomes unreadable | the same for a service, which no longer sees the queue |
//! | is any other, and becomes unreadable | none, so that the watch outlasts a mistyped rule |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use znodefs_client::recipe::place::queue_of_file;
use znodefs_common::subtree::ancestry;
use znodefs_core::WatchManager;
use znodefs_core::tree::{DataTree, TreeEvent, WatcherId};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::role::rule::{self, Rule};
use znodefs_wire::watch::put_notification;
use znodefs_wire::{EventType, Permissions, WatcherType};

use super::{Effects, Recipients, Replica};
use crate::shared::connection::ConnectionId;

/// The digits at the end of a sequential name.
const COUNTER_DIGITS: usize = 10;

/// An event for one connection.
type Notice = (WatcherId, EventType, String);

/// Deletions that were not reported to the watchers of a znode because an access rule hid it. They
/// are reported if the access returns.
#[derive(Debug, Default)]
pub(in crate::replica) struct HiddenDeletions {
    by_path: BTreeMap<String, Vec<WatcherId>>,
    /// The size of `by_path` above which the paths that have no watch any more are pruned.
    sweep_at: usize,
}

impl HiddenDeletions {
    pub(super) fn note(
        &mut self,
        event: &TreeEvent<'_>,
        watches: &WatchManager,
        mut is_unaware: impl FnMut(WatcherId) -> bool,
    ) {
        if event.event_type != EventType::NodeDeleted || !rule::is_ruled(event.acl) {
            return;
        }
        let unaware: Vec<_> =
            watches.watchers_at(event.path).filter(|it| is_unaware(*it)).collect();
        if !unaware.is_empty() {
            self.by_path.insert(event.path.into(), unaware);
        }
        if self.by_path.len() > self.sweep_at {
            self.by_path.retain(|path, _| watches.watchers_at(path).next().is_some());
            self.sweep_at = 2 * self.by_path.len();
        }
    }

    /// Takes the hidden deletions below `directory` for the clients that gain read access to it.
    /// They could infer these from a listing anyway.
    fn take(
        &mut self,
        tree: &DataTree,
        directory: &str,
        mut is_new_reader: impl FnMut(WatcherId) -> bool,
    ) -> Vec<Notice> {
        let prefix = format!("{}/", directory.trim_end_matches('/'));
        let later = self.by_path.range_mut(prefix.clone()..);
        let mut notices = Vec::new();
        for (path, watchers) in later.take_while(|(path, _)| path.starts_with(&prefix)) {
            match ancestry(path).find(|it| tree.node(it).is_some()) {
                Some(existing) if existing == directory => {
                    let told = watchers.extract_if(.., |it| is_new_reader(*it));
                    notices.extend(told.map(|it| (it, EventType::NodeDeleted, path.clone())));
                }
                // The znode was recreated, which is reported when it becomes readable.
                Some(existing) if existing == path => watchers.retain(|it| !is_new_reader(*it)),
                _ => {}
            }
        }
        notices
    }
}

fn is_sequential(path: &str) -> bool {
    path.bytes().rev().take_while(u8::is_ascii_digit).count() >= COUNTER_DIGITS
}

impl Replica {
    /// Notifies the watchers that gain or lose read access through a `setACL`. Call it before the
    /// transaction is applied.
    pub(super) fn notify_of_access(
        &mut self,
        tree: &DataTree,
        watches: &mut WatchManager,
        txn: &Txn,
        audience: &mut Recipients,
        effects: &mut Effects,
    ) {
        let TxnBody::Change(TxnChange::SetAcl { path, acl, .. }) = &txn.body else { return };
        let Some(node) = tree.node(path) else { return };
        let find = |watcher: WatcherId| self.by_connection.get(&ConnectionId(watcher.connection));
        // Whether a connection may read the znode before and after the transaction.
        let mut access = |watcher| {
            let rights = Arc::clone(&find(watcher)?.outbox().rights);
            Some([node.acl(), acl].map(|acl| self.readers.may_read(acl, &rights)))
        };
        let mut notices: Vec<Notice> = Vec::new();
        // A service has nothing through `world`, so any other rule may change its access.
        let changes_rule = Rule::of(node.acl()) != Rule::of(acl);
        if changes_rule || !rule::covers(node.acl(), acl, Permissions::READ) {
            let mut is_new_reader = |watcher| access(watcher) == Some([false, true]);
            notices = self.withheld.take(tree, path, &mut is_new_reader);
            for (watcher, _, deleted) in &notices {
                watches.remove(deleted, *watcher, WatcherType::Data);
                watches.remove(deleted, *watcher, WatcherType::Children);
            }
            let spared = watches.spare(path, |watcher| !is_new_reader(watcher));
            let of_children = (node.stat().cversion != 0).then_some(EventType::NodeChildrenChanged);
            for event_type in [EventType::NodeCreated].into_iter().chain(of_children) {
                watches.trigger(event_type, path, &mut |it| {
                    notices.extend(is_new_reader(it).then(|| (it, event_type, path.clone())));
                });
            }
            watches.restore(path, spared);
        }
        let sees_all = |it| find(it).is_none_or(|it| it.outbox().rights.may_see_all_contenders());
        let mut wake_waiters = |contender: &str, is_open_to_hosts: bool| {
            for it in watches.watchers_at(contender).collect::<Vec<_>>() {
                if !(is_open_to_hosts && sees_all(it))
                    && access(it) == Some([true, false])
                    && watches.remove(contender, it, WatcherType::Data)
                {
                    notices.push((it, EventType::NodeDataChanged, contender.into()));
                }
            }
        };
        if changes_rule {
            if node.is_ephemeral() && is_sequential(path) {
                wake_waiters(path, !rule::is_ruled(acl));
            }
            let queue = queue_of_file(None, path);
            for name in tree.node(&queue).into_iter().flat_map(|queue| queue.children()) {
                wake_waiters(&znodefs_wire::path::join(&queue, name), true);
            }
        }
        let mut frame = BytesMut::new();
        for (watcher, event_type, path) in notices {
            let Some(connection) = find(watcher) else { continue };
            let mut outbox = connection.outbox();
            if outbox.takes_output() {
                frame.clear();
                put_notification(&mut frame, txn.zxid, event_type, &path);
                outbox.put_event(&frame);
                audience.add(connection, &mut outbox, effects);
            }
        }
    }
}
