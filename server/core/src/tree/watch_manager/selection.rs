//! Decides which filtered watches get the events of a transaction. No I/O.
//!
//! A connection gets a transaction that it has written itself. It also gets one with an event that
//! concerns a subscribed directory, an entry of such a directory, or the type of an entry. The
//! connection then gets all events of the transaction, so that it can recognize renames. A
//! transaction that only deletes is treated as a separate change for each znode.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use znodefs_wire::filter::{ACL_CHANGED, Description, EventDetail, HIDDEN_CHILD, MARKER_PREFIX};
use znodefs_wire::watch::{put_notification, put_watcher_event};
use znodefs_wire::{Acl, Encode, EventType, KeeperState, ReplyHeader, Zxid, path, put_frame, xid};

use super::filter::{EVERYTHING, Filter, Unfiltered};
use super::interests::Key;
use super::renames::is_rename;
use super::{WatchManager, WatcherId};
use crate::rights::Rights;
use crate::tree::access::CheckedReaders;
use crate::tree::description::describe;
use crate::tree::{DataTree, NodeRef, OwnerKind, TreeEvent};
use crate::txn::{Txn, TxnBody, TxnChange};

/// An event of the transaction that is being applied.
#[derive(Debug)]
pub(super) struct RaisedEvent {
    event_type: EventType,
    path: Box<str>,
    acl: Arc<[Acl]>,
    /// The ACL that the transaction has replaced.
    former_acl: Option<Arc<[Acl]>>,
    zxid: Zxid,
    /// The connections with a filter that have a standard watch for it.
    watchers: Vec<WatcherId>,
}

impl RaisedEvent {
    fn is_marker(&self) -> bool {
        self.path.starts_with(MARKER_PREFIX)
    }

    fn is_of_names(&self) -> bool {
        matches!(self.event_type, EventType::NodeCreated | EventType::NodeDeleted)
    }

    fn frame(&self, detail: Option<EventDetail>) -> Bytes {
        let mut frame = BytesMut::new();
        put_frame(&mut frame, |out| {
            ReplyHeader { xid: xid::NOTIFICATION, zxid: self.zxid, error: 0 }.encode(out);
            put_watcher_event(out, self.event_type, KeeperState::SYNC_CONNECTED, &self.path);
            if let Some(detail) = &detail {
                detail.encode(out);
            }
        });
        frame.freeze()
    }
}

/// An encoded event.
#[derive(Debug)]
struct EncodedEvent<'a> {
    event: &'a RaisedEvent,
    frame: Bytes,
    /// The frame for the znode's administrators, if it is another one.
    admin_frame: Option<Bytes>,
    substitute: Option<Substitute<'a>>,
}

/// The event for clients that may not read a znode, but have cached something that its change
/// affects. It tells nothing that the readers of `acl` could not find out with requests.
#[derive(Debug)]
struct Substitute<'a> {
    event_type: EventType,
    path: &'a str,
    acl: &'a Arc<[Acl]>,
}

impl<'a> Substitute<'a> {
    fn of(tree: &'a DataTree, event: &'a RaisedEvent) -> Option<Substitute<'a>> {
        if let Some(acl) = &event.former_acl {
            return Some(Substitute { event_type: ACL_CHANGED, path: &event.path, acl });
        }
        let path = path::parent(&event.path).filter(|_| event.is_of_names())?;
        Some(Substitute { event_type: HIDDEN_CHILD, path, acl: tree.node(path)?.acl() })
    }

    fn frame(&self, zxid: Zxid) -> BytesMut {
        let mut frame = BytesMut::new();
        put_notification(&mut frame, zxid, self.event_type, self.path);
        frame
    }
}

impl<'a> EncodedEvent<'a> {
    /// Encodes an event for filtered watches, with a description of its znode. `is_rename` is
    /// `Some` only for the last event of a change.
    fn described(
        tree: &'a DataTree,
        event: &'a RaisedEvent,
        is_rename: Option<bool>,
    ) -> EncodedEvent<'a> {
        let node = tree.node(&event.path);
        // The reader of the event may not be one of a znode that has replaced it.
        let [plain, full] = [false, true].map(|is_admin| match node {
            Some(node) if *node.acl() != event.acl => Description::Withheld,
            node => describe(node, |_| is_admin),
        });
        let frame = |znode| {
            let mut detail = EventDetail::new(is_rename.is_some(), znode);
            detail.is_rename = is_rename.filter(|_| event.event_type == EventType::NodeDeleted);
            event.frame(Some(detail))
        };
        let admin_frame = (plain != full).then(|| frame(full));
        EncodedEvent {
            event,
            frame: frame(plain),
            admin_frame,
            substitute: Substitute::of(tree, event),
        }
    }
}

/// Events for one connection.
#[derive(Clone, Copy, Debug)]
pub struct Notices<'a> {
    notices: &'a [EncodedEvent<'a>],
    root: &'a str,
    reports_attributes: bool,
    /// Set if the connection may not read one of them.
    has_hidden: &'a Cell<bool>,
}

impl Notices<'_> {
    /// Calls `send` with the frames of the events that a connection may read, until it returns
    /// false.
    pub fn send(
        self,
        readers: &mut CheckedReaders,
        rights: &Arc<Rights>,
        mut send: impl FnMut(&[u8]) -> bool,
    ) {
        for EncodedEvent { event, frame, admin_frame, substitute } in self.notices {
            let is_admin = |_: &&Bytes| rights.may_see_hashes(&event.acl);
            if !readers.may_hear(&event.path, &event.acl, rights) {
                self.has_hidden.set(true);
                if let Some(substitute) = substitute.as_ref().filter(|_| self.reports_attributes)
                    && path::is_within(substitute.path, self.root)
                    && readers.may_read(substitute.acl, rights)
                    && !send(&substitute.frame(event.zxid))
                {
                    return;
                }
            } else if path::is_within(&event.path, self.root)
                && !send(admin_frame.as_ref().filter(is_admin).unwrap_or(frame))
            {
                return;
            }
        }
    }
}

/// Returns whether the creation or deletion of a child may have changed what a znode is shown as.
/// A znode with data is a file while it has no children, and an empty one until it has had one. An
/// empty container is about to disappear. `parent` is the state after the transaction.
fn may_change_type(parent: NodeRef<'_>, creations: usize, events: usize) -> bool {
    let was_file = |data: &[u8]| !data.is_empty() || parent.stat().cversion as usize <= events;
    parent.num_children() as usize <= creations
        && (parent.data().is_some_and(was_file)
            || parent.num_children() == 0 && parent.kind() == OwnerKind::Container)
}

impl WatchManager {
    /// Records the change of an ACL for [`finish`](Self::finish), since the tree raises no event
    /// for it, and whether the transaction is a rename. Must be called before it is applied.
    pub fn begin(&mut self, tree: &DataTree, txn: &Txn) {
        self.filters.is_rename = !self.filters.all.is_empty() && is_rename(tree, txn);
        // A multi cannot set an ACL.
        if let TxnBody::Change(TxnChange::SetAcl { path, acl, .. }) = &txn.body
            && let Some(node) = tree.node(path)
        {
            self.filters.raised.push(RaisedEvent {
                event_type: ACL_CHANGED,
                path: path[..].into(),
                acl: acl.clone(),
                former_acl: Some(node.acl().clone()),
                zxid: txn.zxid,
                watchers: Vec::new(),
            });
        }
    }

    /// Like [`trigger`](Self::trigger), except that connections with a filtered watch get the event
    /// from [`finish`](Self::finish), which must be called after the transaction.
    pub fn raise(&mut self, event: &TreeEvent<'_>, notify: &mut impl FnMut(WatcherId)) {
        let TreeEvent { event_type, path, acl, zxid } = *event;
        if self.filters.all.is_empty() || event_type == EventType::NodeChildrenChanged {
            return self.trigger(event_type, path, notify);
        }
        let filtered = std::mem::take(&mut self.filters.by_connection);
        let mut watchers = Vec::new();
        self.trigger(event_type, path, &mut |watcher| {
            if filtered.contains_key(&watcher.connection) {
                watchers.push(watcher);
            } else {
                notify(watcher);
            }
        });
        self.filters.by_connection = filtered;
        let raised = RaisedEvent {
            event_type,
            path: path.into(),
            acl: acl.clone(),
            former_acl: None,
            zxid,
            watchers,
        };
        self.filters.raised.push(raised);
    }

    /// Sends the events of a transaction to the connections with a filtered watch. `writer` is the
    /// connection that has written it, if it subscribes to the directories of this request.
    pub fn finish(
        &mut self,
        tree: &DataTree,
        writer: Option<WatcherId>,
        send: &mut impl FnMut(WatcherId, Notices<'_>),
    ) -> Result<(), Unfiltered> {
        if self.filters.raised.is_empty() {
            return Ok(());
        }
        let raised = std::mem::take(&mut self.filters.raised);
        let (markers, events): (Vec<_>, Vec<_>) =
            raised.into_iter().partition(RaisedEvent::is_marker);
        let writer = writer.and_then(|writer| self.filter_of(writer));
        // Setting an ACL subscribes to nothing.
        let writer = writer.filter(|_| !sets_acl(&events));
        for marker in &markers {
            send_plain(marker, |_| false, send);
        }
        let only_deletes = events.iter().all(|event| event.event_type == EventType::NodeDeleted);
        let mut unaware = BTreeSet::new();
        for change in events.chunks(if only_deletes { 1 } else { events.len() }) {
            unaware.extend(self.send_change(tree, change, writer, send));
        }
        self.unsubscribe_deleted(&events, &unaware);
        let Some(writer) = writer else { return Ok(()) };
        let has_directory =
            |event: &&RaisedEvent| tree.node(path::parent(&event.path).unwrap_or("/")).is_some();
        for event in events.iter().filter(has_directory) {
            let is_directory = |node: NodeRef<'_>| node.data().is_none() && !node.is_ephemeral();
            let is_new = event.event_type == EventType::NodeCreated;
            let includes_itself = is_new && tree.node(&event.path).is_some_and(is_directory);
            self.subscribe(writer, &event.path, includes_itself);
        }
        self.check_limits(writer)
    }

    /// Returns the filters from which an ACL hides one of the events.
    fn send_change(
        &self,
        tree: &DataTree,
        events: &[RaisedEvent],
        writer: Option<u32>,
        send: &mut impl FnMut(WatcherId, Notices<'_>),
    ) -> Vec<u32> {
        let directories = self.concerned_directories(tree, events).into_iter();
        let subscribers = directories.flat_map(|key| self.filters.interests.subscribers(key));
        let mut audience: Vec<u32> = subscribers.chain(writer).collect();
        // The followers of each directory are sorted, which this algorithm uses.
        audience.sort();
        audience.dedup();
        if sets_acl(events) {
            audience.retain(|number| self.filters.all[*number].reports_attributes);
        }
        let encoded = if audience.is_empty() { &[] } else { events };
        let is_rename = |index| (index + 1 == events.len()).then_some(self.filters.is_rename);
        let encode = |(index, event)| EncodedEvent::described(tree, event, is_rename(index));
        let notices: Vec<_> = encoded.iter().enumerate().map(encode).collect();
        let mut unaware = Vec::new();
        for &number in &audience {
            let Filter { watcher, ref root, reports_attributes, .. } = self.filters.all[number];
            let has_hidden = &Cell::new(false);
            send(watcher, Notices { notices: &notices, root, reports_attributes, has_hidden });
            unaware.extend(has_hidden.get().then_some(number));
        }
        for event in events {
            let has_got = |watcher| {
                self.filter_of(watcher).is_some_and(|filter| {
                    audience.binary_search(&filter).is_ok()
                        && path::is_within(&event.path, &self.filters.all[filter].root)
                })
            };
            send_plain(event, has_got, send);
        }
        unaware
    }

    fn concerned_directories(&self, tree: &DataTree, events: &[RaisedEvent]) -> Vec<Key> {
        let is_creation = |event: &&RaisedEvent| event.event_type == EventType::NodeCreated;
        let creations = events.iter().filter(is_creation).count();
        let mut keys = vec![self.filters.interests.key(EVERYTHING)];
        for event in events {
            let parent = path::parent(&event.path);
            let changes_type = event.is_of_names()
                && parent
                    .and_then(|parent| tree.node(parent))
                    .is_some_and(|parent| may_change_type(parent, creations, events.len()));
            let above = parent.filter(|_| changes_type).and_then(path::parent);
            let directories = [Some(&*event.path), parent, above].into_iter().flatten();
            keys.extend(directories.map(|directory| self.filters.interests.key(directory)));
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Ends the interests in deleted directories, except for `unaware` filters, whose clients rely
    /// on them still. If the transaction may be a rename, which creates its target first and deletes
    /// its source last, they move to the new paths.
    fn unsubscribe_deleted(&mut self, events: &[RaisedEvent], unaware: &BTreeSet<u32>) {
        let is_deletion = |event: &&RaisedEvent| event.event_type == EventType::NodeDeleted;
        let target = events.iter().find(|event| event.event_type == EventType::NodeCreated);
        let rename = events.last().filter(is_deletion).zip(target);
        let mut moved = Vec::new();
        for event in events.iter().filter(is_deletion) {
            let key = self.filters.interests.key(&event.path);
            let new_key = rename.filter(|(from, _)| path::is_within(&event.path, &from.path)).map(
                |(from, to)| {
                    let below = &event.path[from.path.len()..];
                    self.filters.interests.key(&format!("{}{below}", to.path))
                },
            );
            for filter in self.filters.interests.subscribers(key).collect::<Vec<_>>() {
                if self.filters.all[filter].root != event.path && !unaware.contains(&filter) {
                    self.remove_interest(filter, key);
                    moved.extend(new_key.map(|new_key| (filter, new_key)));
                }
            }
        }
        for (filter, key) in moved {
            self.add_interest(filter, key);
        }
    }
}

fn sets_acl(events: &[RaisedEvent]) -> bool {
    events.first().is_some_and(|event| event.event_type == ACL_CHANGED)
}

/// Sends an event for standard watches, except to connections that have got it from their filter.
fn send_plain(
    event: &RaisedEvent,
    has_got: impl Fn(WatcherId) -> bool,
    send: &mut impl FnMut(WatcherId, Notices<'_>),
) {
    if event.watchers.is_empty() {
        return;
    }
    let notices =
        &[EncodedEvent { event, frame: event.frame(None), admin_frame: None, substitute: None }];
    for watcher in event.watchers.iter().filter(|watcher| !has_got(**watcher)) {
        send(
            *watcher,
            Notices {
                notices,
                root: "/",
                reports_attributes: false,
                has_hidden: &Cell::new(false),
            },
        );
    }
}
