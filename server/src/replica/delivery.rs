//! Applies committed transactions, notifies watchers, and answers the clients that wait for them.

use std::sync::Arc;

use bytes::BufMut;
use bytes::BytesMut;
use parking_lot::RwLockWriteGuard;
use tracing::warn;
use znodefs_core::WatchManager;
use znodefs_core::tree::{Applied, DataTree, put_reply};
use znodefs_core::txn::TxnChange;
use znodefs_core::txn::{Txn, TxnBody, TxnOrigin};
use znodefs_wire::{Decoder, ErrorCode, OpCode, Request, Zxid};

use super::notification::Recipients;
use super::role_state::ServingRole;
use super::submitted::{NewClient, Origin, ReadyReply, WaitingClient};
use super::{Effects, Replica};
use crate::replica::local_request::{self, Pace};
use crate::shared::connection::{Connection, ConnectionId, Phase, RawRequest};

/// The largest number of changes applied under one lock of the tree, so that readers are not
/// delayed.
const CHANGES_AT_ONCE_MAX: usize = 64;

/// The number of notified connections after which the lock is released, likewise.
const NOTIFIED_AT_ONCE_MAX: usize = 4096;

struct LockedDatabase<'a> {
    tree: &'a DataTree,
    watches: &'a mut WatchManager,
}

/// Returns the znode that a multi ends by creating or emptying, and that a mount is about to write.
fn new_file(txn: &Txn) -> Option<&str> {
    let TxnBody::Multi(changes) = &txn.body else { return None };
    match changes.last()? {
        TxnChange::Create { path, .. } => Some(path),
        TxnChange::SetData { path, data: Some(data), .. } if data.is_empty() => Some(path),
        _ => None,
    }
}

fn put_limit(out: &mut BytesMut, length_max: Option<u64>) {
    if let Some(length) = length_max {
        out.put_u64(length);
    }
}

impl Replica {
    /// Applies committed transactions and answers the clients that wait for them.
    pub(super) fn apply_delivered(&mut self, mut delivered: Vec<Txn>, effects: &mut Effects) {
        let database = Arc::clone(&self.database);
        let mut rest = delivered.iter().peekable();
        let mut audience = Recipients::default();

        // In slices, between which readers get the lock.
        while rest.peek().is_some() {
            let mut tree = database.tree.write();
            let mut watches = database.watches.lock();
            let mut changes = 0;
            audience.notified = 0;
            while audience.notified < NOTIFIED_AT_ONCE_MAX
                && let Some(txn) = rest.next_if(|txn| {
                    changes == 0 || changes + txn.body.change_count().max(1) <= CHANGES_AT_ONCE_MAX
                })
            {
                changes += txn.body.change_count().max(1);
                self.apply(&mut tree, &mut watches, txn, &mut audience, effects);
            }
            drop(watches);
            RwLockWriteGuard::unlock_fair(tree);
        }
        database.fan_out.add(audience.fan_out);

        if let Some(last) = delivered.last() {
            self.processor.applied(last.zxid);
            if self.makes_transactions() {
                self.metrics.commits.add(delivered.len() as u64);
            }
            self.write_times.note(last.zxid);
        }

        self.readers = Default::default();
        delivered.clear();
        self.delivered = delivered;
    }

    /// Applies one transaction, notifies its watchers, and answers its client.
    fn apply(
        &mut self,
        tree: &mut DataTree,
        watches: &mut WatchManager,
        txn: &Txn,
        audience: &mut Recipients,
        effects: &mut Effects,
    ) {
        let view = &mut LockedDatabase { tree, watches };
        self.apply_session_move(txn);
        let waiting = self.take_submitted(txn);

        // Reads that the client has sent before this write must not see it.
        if let Some(WaitingClient::ForTxn(origin)) = &waiting {
            self.answer_reads_before(view, &origin.connection);
        }

        // Watch events enter the outboxes here, before any reply that shows the change.
        self.digests.before_applying(tree, txn);
        let applied = self.apply_and_notify(tree, watches, txn, audience, effects);
        let age_ms = self.now.wall_ms.saturating_sub(txn.time_ms).max(0) as u64;
        if self.role_state.role != ServingRole::NotServing {
            self.metrics.propagation.add(age_ms * 1000, 1);
        }
        self.audit(txn, &applied);

        if let Some(waiting) = waiting {
            self.answer_waiting(
                &mut LockedDatabase { tree, watches },
                waiting,
                txn,
                &applied,
                effects,
            );
        }
        self.apply_to_sessions(txn, effects);

        // Requests without a transaction, such as a `sync`, may have waited for this one.
        if txn.origin.server == self.config.server_id.byte() {
            let connection = ConnectionId(txn.origin.connection);
            while let Some(turn) = self.take_turn(connection) {
                self.answer_turn(&mut LockedDatabase { tree, watches }, turn, effects);
            }
        }
    }

    /// Answers the client of this replica whose request has caused a transaction.
    fn answer_waiting(
        &mut self,
        view: &mut LockedDatabase<'_>,
        waiting: WaitingClient,
        txn: &Txn,
        applied: &Applied,
        effects: &mut Effects,
    ) {
        match waiting {
            // ZOOKEEPER-710
            WaitingClient::ForTxn(origin)
                if *applied == Applied::Error(ErrorCode::SessionMoved) =>
            {
                self.close_moved(&origin);
            }
            WaitingClient::ForTxn(origin) => {
                let limit =
                    new_file(txn).and_then(|path| self.length_max(view, &origin.connection, path));
                self.answer(view, &origin, txn.zxid, effects, |out| {
                    put_reply(txn, applied, out).map(|()| put_limit(out, limit))
                });
            }
            WaitingClient::ForMove(moved) => self.answer_move(view.tree, txn, moved, effects),
            WaitingClient::ForSession(NewClient { connection, timeout_ms, read_only, .. }) => {
                connection.last_heard.set(self.now.monotonic_ms);
                self.track_session(txn.session_id, timeout_ms, &connection);
                self.establish(&connection, txn.session_id, timeout_ms, read_only, effects);
            }
            WaitingClient::Upgrade(connection) => {
                let timeout_ms = connection.outbox().timeout_ms;
                self.track_session(txn.session_id, timeout_ms, &connection);
            }
        }
    }

    /// Returns the limit of a znode for a connection with a filtered watch. Other clients expect
    /// standard replies.
    fn length_max(
        &self,
        view: &LockedDatabase<'_>,
        connection: &Connection,
        path: &str,
    ) -> Option<u64> {
        if !view.watches.is_filtered(local_request::watcher(connection)) {
            return None;
        }
        let rights = Arc::clone(&connection.outbox().rights);
        self.processor.length_max(view.tree, path, &rights)
    }

    fn apply_to_sessions(&mut self, txn: &Txn, effects: &mut Effects) {
        match &txn.body {
            TxnBody::CreateSession { timeout_ms } => {
                self.local.remove(txn.session_id);
                if self.makes_transactions() {
                    let timeout_ms = (*timeout_ms).max(0) as u64;
                    self.sessions.add(txn.session_id, timeout_ms, self.now.monotonic_ms);
                }
            }
            TxnBody::CloseSession { .. } => self.session_closed(txn.session_id, effects),
            _ => {}
        }
    }

    /// Records a transaction in the audit log, unless this replica only catches up.
    fn audit(&mut self, txn: &Txn, applied: &Applied) {
        let is_own = txn.origin.server == self.config.server_id.byte();
        let leads = self.makes_transactions();
        let is_awaited = self.role_state.role != ServingRole::NotServing
            || self.held.contains(ConnectionId(txn.origin.connection));
        match &mut self.audit {
            Some(audit) if txn.origin == TxnOrigin::default() && leads => audit.applied_own(txn),
            Some(audit) if is_own && is_awaited => audit.applied(txn, applied),
            _ => {}
        }
    }

    /// Returns the client of this replica that waits for a transaction.
    fn take_submitted(&mut self, txn: &Txn) -> Option<WaitingClient> {
        if txn.origin.server != self.config.server_id.byte() {
            return None;
        }
        let connection = ConnectionId(txn.origin.connection);
        self.role_state.submitted.take_write(connection, txn.session_id, txn.xid)
    }

    /// Answers the next requests of a connection that do not wait for a transaction.
    pub(super) fn answer_turns(&mut self, connection: ConnectionId, effects: &mut Effects) {
        let Some(first) = self.take_turn(connection) else { return };
        let database = Arc::clone(&self.database);
        let tree = database.tree.read();
        let mut watches = database.watches.lock();
        let view = &mut LockedDatabase { tree: &tree, watches: &mut watches };
        self.answer_turn(view, first, effects);
        while let Some(turn) = self.take_turn(connection) {
            self.answer_turn(view, turn, effects);
        }
    }

    /// Answers reads that preceded a write but had to wait, because they must not see the write.
    fn answer_reads_before(&mut self, view: &mut LockedDatabase<'_>, connection: &Connection) {
        let mut outbox = connection.outbox();
        if outbox.front_is_local() {
            let (tree, watches) = (view.tree, &mut *view.watches);
            let now_ms = self.now.monotonic_ms;
            local_request::answer_queued(tree, watches, connection, &mut outbox, Pace::All, now_ms);
        }
    }

    /// Answers a request of the core, and then queued reads up to the next request of the core.
    fn answer(
        &mut self,
        view: &mut LockedDatabase<'_>,
        origin: &Origin,
        zxid: Zxid,
        effects: &mut Effects,
        write: impl FnOnce(&mut BytesMut) -> Result<(), ErrorCode>,
    ) {
        self.answer_reads_before(view, &origin.connection);

        let now_ms = self.now.monotonic_ms;
        let RawRequest { xid, op_code, received_us, .. } = origin.request.request;
        let latency_us = self.now.monotonic_us.saturating_sub(received_us);
        let latency_ms = latency_us / 1000;
        self.metrics.add_outstanding(-1);
        self.metrics.add_latency(latency_ms, 1);
        let reads_only = op_code == OpCode::Sync as i32;
        let times = if reads_only { &self.metrics.reads } else { &self.metrics.updates };
        times.add(latency_us, 1);

        let connection = &origin.connection;
        let mut outbox = connection.outbox();
        if outbox.phase != Phase::Established {
            return;
        }
        outbox.pop_core();
        outbox.put_reply(xid, zxid, write);
        outbox.note_answered(xid, op_code, zxid, latency_ms, now_ms);
        if op_code == OpCode::CloseSession as i32 {
            // The client cannot believe in its session after this reply.
            outbox.release();
            outbox.close();
        }

        if outbox.front_is_local() {
            let (tree, watches) = (view.tree, &mut *view.watches);
            let pace = Pace::WhileThereIsRoom;
            let count =
                local_request::answer_queued(tree, watches, connection, &mut outbox, pace, now_ms);
            self.metrics.add_latency(latency_ms, count);
            self.metrics.reads.add(latency_us, count);
        }

        if outbox.queue_wake() {
            effects.wake.push(Arc::clone(connection));
        }
    }

    fn close_moved(&mut self, origin: &Origin) {
        self.metrics.add_outstanding(-1);
        let connection = &origin.connection;
        let session_id = connection.outbox().session_id;
        warn!(client = %connection.peer, session = %session_id, "closed connection: session moved to another connection");
        connection.close();
    }

    fn answer_turn(
        &mut self,
        view: &mut LockedDatabase<'_>,
        turn: ReadyReply,
        effects: &mut Effects,
    ) {
        let zxid = view.tree.last_applied();
        match turn {
            ReadyReply::Synced(origin, record) => {
                let request = Request::decode(OpCode::Sync, &mut Decoder::new(&record));
                let path = request.as_ref().ok().and_then(Request::path).unwrap_or_default();
                let limit = self.length_max(view, &origin.connection, path);
                self.answer(view, &origin, zxid, effects, |out| {
                    out.extend_from_slice(&record);
                    put_limit(out, limit);
                    Ok(())
                });
            }
            ReadyReply::Answered(origin, record) => {
                self.answer(view, &origin, zxid, effects, |out| {
                    out.extend_from_slice(&record);
                    Ok(())
                })
            }
            ReadyReply::Refused(origin, error) => {
                self.answer(view, &origin, zxid, effects, |_| Err(error));
            }
            ReadyReply::CloseLocal(origin) => {
                self.answer(view, &origin, zxid, effects, |_| Ok(()));
                let session_id = origin.connection.outbox().session_id;
                self.session_closed(session_id, effects);
            }
        }
    }
}
