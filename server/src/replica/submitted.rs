//! The requests of this replica's clients that wait for an answer, in order for each connection:
//! those that become transactions, and those that are [held] for a `sync` or a leader. No I/O.

mod held;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use znodefs_core::rights::Rights;
use znodefs_core::zab::SyncToken;
use znodefs_wire::{ErrorCode, SessionId};

use self::held::HeldRequests;
use super::sessions::moves::MOVE;
use crate::shared::connection::{Connection, ConnectionId};
use crate::shared::core_event::WriteRequest;

/// A request with its connection.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub connection: Arc<Connection>,
    /// The whole request, since it may have to be retried with the next leader.
    pub request: WriteRequest,
}

impl Origin {
    pub(crate) fn of(connection: &Arc<Connection>, request: &WriteRequest) -> Origin {
        Origin { connection: Arc::clone(connection), request: request.clone() }
    }
}

/// A client whose connect request is not answered yet.
#[derive(Clone, Debug)]
pub(super) struct NewClient {
    pub connection: Arc<Connection>,
    pub session_id: SessionId,
    pub timeout_ms: u64,
    /// The read-only flag of its connect request, if the request had one.
    pub read_only: Option<bool>,
}

/// The move of a session to a connection, until its transaction is applied.
#[derive(Debug)]
pub(super) struct Move {
    pub client: NewClient,
    pub stage: MoveStage,
}

/// What a reconnecting client has to wait for until its session move is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveStage {
    /// The reply to the connect request.
    Unanswered,
    /// All requests but pings.
    Gated,
    /// Only writes, which are logged after the move.
    Open,
}

/// The purpose of a `sync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncFor {
    /// The client of this connection has sent `sync` requests.
    Request(ConnectionId),
    /// Confirms the session of this connection, so that its connect request can be answered before
    /// the session move commits.
    Move(ConnectionId),
}

/// A client that waits for a transaction.
#[derive(Debug)]
pub(super) enum WaitingClient {
    /// The transaction of its request.
    ForTxn(Origin),
    /// The transaction that opens its session.
    ForSession(NewClient),
    /// The transaction that moves its session to this connection.
    ForMove(Move),
    /// The transaction that makes its local session one of the ensemble. The client gets no reply.
    Upgrade(Arc<Connection>),
}

/// A pending request of a client of this replica.
#[derive(Debug)]
pub(super) enum Submission {
    Write(WaitingClient),
    /// A confirmed `sync` with the record of its reply.
    Synced(Origin, Bytes),
    /// A request with the record of its reply, which waits for its turn.
    Answered(Origin, Bytes),
    /// A request that fails when its turn comes.
    Refused(Origin, ErrorCode),
    /// The end of a local session.
    CloseLocal(Origin),
}

/// A request that can be answered now.
#[derive(Debug)]
pub(super) enum ReadyReply {
    /// A completed `sync` with the record of its reply.
    Synced(Origin, Bytes),
    /// Another request with the record of its reply.
    Answered(Origin, Bytes),
    /// A failed request.
    Refused(Origin, ErrorCode),
    /// The end of a local session.
    CloseLocal(Origin),
}

#[derive(Debug, Default)]
struct ConnectionQueue {
    submissions: VecDeque<Submission>,
    /// The requests after the submissions.
    held: HeldRequests,
    moving: Option<Move>,
    /// The identities that were last sent to the leader.
    identities_sent: Option<Arc<Rights>>,
}

#[derive(Debug, Default)]
pub(super) struct SubmittedRequests {
    queues: HashMap<ConnectionId, ConnectionQueue>,
    /// The pending syncs by token, oldest first. Those of a session share a token.
    syncs: HashMap<SyncToken, VecDeque<SyncFor>>,
    last_token: u64,
}

impl SubmittedRequests {
    /// Appends a request to the queue of a connection.
    pub(crate) fn push(&mut self, connection: ConnectionId, submission: Submission) {
        self.queues.entry(connection).or_default().submissions.push_back(submission);
    }

    /// Returns the requests of a connection that wait for a `sync` or for a leader.
    pub(crate) fn held(&mut self, connection: ConnectionId) -> &mut HeldRequests {
        &mut self.queues.entry(connection).or_default().held
    }

    /// Records the purpose of a `sync` that is sent to the leader.
    pub(crate) fn expect_sync(&mut self, token: SyncToken, purpose: SyncFor) {
        self.syncs.entry(token).or_default().push_back(purpose);
    }

    /// Takes the purpose of a completed `sync`.
    pub(crate) fn take_sync(&mut self, token: SyncToken) -> Option<SyncFor> {
        let waiting = self.syncs.get_mut(&token)?;
        let purpose = waiting.pop_front();
        if waiting.is_empty() {
            self.syncs.remove(&token);
        }
        purpose
    }

    /// Records that a client waits for the move of its session.
    pub(crate) fn begin_move(&mut self, client: NewClient) {
        let queue = self.queues.entry(client.connection.id).or_default();
        queue.moving = Some(Move { client, stage: MoveStage::Unanswered });
    }

    /// Returns whether the move to a connection is not applied yet.
    pub(crate) fn is_moving(&self, connection: ConnectionId) -> bool {
        self.queues.get(&connection).is_some_and(|queue| queue.moving.is_some())
    }

    /// Returns the move to a connection whose connect request is not answered yet.
    pub(crate) fn unanswered_move(&mut self, connection: ConnectionId) -> Option<&mut Move> {
        let moving = self.queues.get_mut(&connection)?.moving.as_mut();
        moving.filter(|moving| moving.stage == MoveStage::Unanswered)
    }

    /// Returns the identities to send with the next request of a connection, or `None` if the
    /// leader already knows them.
    pub(crate) fn identities_to_send(
        &mut self,
        connection: ConnectionId,
        identities: &Arc<Rights>,
    ) -> Option<Arc<Rights>> {
        let sent = &mut self.queues.entry(connection).or_default().identities_sent;
        if sent.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, identities)) {
            return None;
        }
        *sent = Some(Arc::clone(identities));
        Some(Arc::clone(identities))
    }

    pub(crate) fn next_token(&mut self) -> SyncToken {
        self.last_token += 1;
        SyncToken::Serial(self.last_token)
    }

    /// Confirms the syncs of a connection's oldest message, unless the connection is gone.
    pub(crate) fn confirm(&mut self, connection: ConnectionId) {
        if let Some(queue) = self.queues.get_mut(&connection) {
            queue.held.confirm_oldest();
        }
    }

    /// Takes the client that waits for the transaction of request `xid`, or 0 for a new session.
    /// Returns `None` if this is not the next request of the connection.
    pub(crate) fn take_write(
        &mut self,
        connection: ConnectionId,
        session_id: SessionId,
        xid: i32,
    ) -> Option<WaitingClient> {
        let queue = self.queues.get_mut(&connection)?;
        if queue.moving.is_some() {
            let is_own = |moving: &mut Move| xid == MOVE && moving.client.session_id == session_id;
            return queue.moving.take_if(is_own).map(WaitingClient::ForMove);
        }
        let submission = queue.submissions.pop_front_if(|submission| match submission {
            Submission::Write(WaitingClient::ForTxn(origin)) => origin.request.request.xid == xid,
            // The number of the connection may be from before a restart of this replica.
            Submission::Write(WaitingClient::ForSession(new)) => new.session_id == session_id,
            Submission::Write(_) => true,
            _ => false,
        });
        match submission? {
            Submission::Write(waiting) => Some(waiting),
            _ => None,
        }
    }

    /// Takes the next request of a connection that can be answered without a transaction.
    pub(crate) fn take_turn(&mut self, connection: ConnectionId) -> Option<ReadyReply> {
        let queue = self.queues.get_mut(&connection)?;
        if queue.moving.as_ref().is_some_and(|moving| moving.stage == MoveStage::Gated) {
            return None;
        }
        let is_ready = |submission: &mut Submission| !matches!(submission, Submission::Write(_));
        match queue.submissions.pop_front_if(is_ready)? {
            Submission::Synced(origin, record) => Some(ReadyReply::Synced(origin, record)),
            Submission::Answered(origin, record) => Some(ReadyReply::Answered(origin, record)),
            Submission::Refused(origin, error) => Some(ReadyReply::Refused(origin, error)),
            Submission::CloseLocal(origin) => Some(ReadyReply::CloseLocal(origin)),
            Submission::Write(_) => None,
        }
    }

    /// Refuses everything that waits: the disk is full. Returns the connections that can be
    /// answered now, in order, and those that get no session.
    pub(crate) fn refuse_all(&mut self) -> (Vec<ConnectionId>, Vec<Arc<Connection>>) {
        let mut without_session = Vec::new();
        self.syncs.clear();
        for queue in self.queues.values_mut() {
            without_session.extend(queue.moving.take().map(|moving| moving.client.connection));
            let waiting = std::mem::take(&mut queue.submissions);
            queue.submissions = waiting
                .into_iter()
                .filter_map(|submission| match submission {
                    Submission::Write(WaitingClient::ForTxn(origin)) => {
                        Some(Submission::Refused(origin, ErrorCode::SystemError))
                    }
                    Submission::Write(WaitingClient::ForSession(new)) => {
                        without_session.push(new.connection);
                        None
                    }
                    Submission::Write(WaitingClient::Upgrade(_)) => None,
                    other => Some(other),
                })
                .collect();
        }
        let mut answered: Vec<ConnectionId> = self.queues.keys().copied().collect();
        answered.sort_unstable_by_key(|connection| connection.0);
        without_session.sort_unstable_by_key(|connection| connection.id.0);
        (answered, without_session)
    }

    /// Removes a connection and returns the number of its pending requests.
    pub(crate) fn remove(&mut self, connection: ConnectionId) -> usize {
        self.queues.remove(&connection).map_or(0, |queue| queue.requests())
    }

    /// Resets the state that depends on the lost leader, and removes the connections that are not
    /// kept. Returns the number of requests dropped with them.
    pub(crate) fn leave_leader(&mut self, is_kept: impl Fn(ConnectionId) -> bool) -> usize {
        self.syncs.clear();
        let removed = self.queues.extract_if(|connection, _| !is_kept(*connection));
        let count = removed.map(|(_, queue)| queue.requests()).sum();
        self.queues.values_mut().for_each(|queue| queue.identities_sent = None);
        count
    }

    /// Returns whether the requests of a connection can continue under another leader. They cannot
    /// while its local session is upgraded or closed, which has already changed this replica.
    pub(crate) fn can_continue(&self, connection: ConnectionId) -> bool {
        let queue = self.queues.get(&connection);
        !queue.into_iter().flat_map(|queue| &queue.submissions).any(|submission| {
            matches!(
                submission,
                Submission::Write(WaitingClient::Upgrade(_)) | Submission::CloseLocal(_)
            )
        })
    }

    /// Resumes a connection's queue after this replica's `sync` with a new leader, which also
    /// confirms the syncs that the old one has not answered. Returns the writes to retry.
    pub(crate) fn continue_after_sync(&mut self, connection: ConnectionId) -> Vec<WriteRequest> {
        let Some(queue) = self.queues.get_mut(&connection) else { return Vec::new() };
        queue.held.confirm_sent();
        let lost = queue.submissions.iter().filter_map(|submission| match submission {
            Submission::Write(WaitingClient::ForTxn(origin)) => Some(origin.request.clone()),
            _ => None,
        });
        lost.collect()
    }
}

impl ConnectionQueue {
    fn requests(&self) -> usize {
        let is_request = |submission: &&Submission| match submission {
            Submission::Write(waiting) => matches!(waiting, WaitingClient::ForTxn(_)),
            _ => true,
        };
        self.submissions.iter().filter(is_request).count() + self.held.len()
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::OpCode;

    use super::*;
    use crate::shared::connection::{Connection, RawRequest};

    const CONNECTION: ConnectionId = ConnectionId(1);
    const SESSION: SessionId = SessionId(7);

    fn origin(xid: i32) -> Origin {
        let peer = "127.0.0.1:1".parse().unwrap();
        let connection = Arc::new(Connection::new(CONNECTION, peer, 0, 0, Arc::default()));
        Origin { connection, request: request(xid) }
    }

    fn sync(xid: i32) -> WriteRequest {
        WriteRequest { op_code: OpCode::Sync, ..request(xid) }
    }

    fn xids(requests: impl IntoIterator<Item = WriteRequest>) -> Vec<i32> {
        requests.into_iter().map(|write| write.request.xid).collect()
    }

    fn request(xid: i32) -> WriteRequest {
        let body = Bytes::new();
        let request = RawRequest { xid, op_code: 1, body, rights: Arc::default(), received_us: 0 };
        WriteRequest { op_code: OpCode::Create, request }
    }

    #[test]
    fn a_confirmed_sync_is_answered_after_the_write_before_it() {
        let mut submitted = SubmittedRequests::default();
        submitted.push(CONNECTION, Submission::Write(WaitingClient::ForTxn(origin(1))));
        submitted.push(CONNECTION, Submission::Synced(origin(2), Bytes::new()));
        assert!(submitted.take_turn(CONNECTION).is_none(), "the write comes first");

        assert!(
            submitted.take_write(CONNECTION, SESSION, 7).is_none(),
            "another request's transaction"
        );
        assert!(submitted.take_write(CONNECTION, SESSION, 1).is_some());
        assert!(matches!(submitted.take_turn(CONNECTION), Some(ReadyReply::Synced(..))));
    }

    #[test]
    fn identities_are_sent_with_the_first_request_and_after_changes() {
        let mut submitted = SubmittedRequests::default();
        let (first, second): (Arc<Rights>, Arc<Rights>) = (Arc::default(), Arc::default());
        for (identities, is_sent) in
            [(&first, true), (&first, false), (&second, true), (&second, false)]
        {
            let sent = submitted.identities_to_send(CONNECTION, identities);
            assert_eq!(sent.is_some(), is_sent);
        }
        submitted.remove(CONNECTION);
        assert!(submitted.identities_to_send(CONNECTION, &second).is_some());
    }

    #[test]
    fn a_kept_connection_sends_its_identities_and_only_its_lost_writes_again() {
        let mut submitted = SubmittedRequests::default();
        let identities: Arc<Rights> = Arc::default();
        submitted.identities_to_send(CONNECTION, &identities);
        for xid in [1, 2] {
            submitted.push(CONNECTION, Submission::Write(WaitingClient::ForTxn(origin(xid))));
        }
        submitted.held(CONNECTION).extend(vec![sync(3), request(4)]);
        assert!(submitted.held(CONNECTION).begin_message(1));
        submitted.held(CONNECTION).extend(vec![sync(5)]);
        submitted.held(ConnectionId(2)).extend(vec![sync(1)]);
        assert_eq!(submitted.leave_leader(|connection| connection == CONNECTION), 1);
        assert!(submitted.take_write(CONNECTION, SESSION, 1).is_some());
        assert_eq!(xids(submitted.continue_after_sync(CONNECTION)), [2]);
        assert_eq!(xids(submitted.held(CONNECTION).take_ready()), [3, 4]);
        assert!(submitted.held(CONNECTION).begin_message(1), "the last sync needs a message");
        assert!(submitted.identities_to_send(CONNECTION, &identities).is_some());
        assert!(submitted.take_write(CONNECTION, SESSION, 2).is_some());
    }

    #[test]
    fn removing_a_connection_discards_its_pending_requests() {
        let mut submitted = SubmittedRequests::default();
        submitted.push(CONNECTION, Submission::Write(WaitingClient::ForTxn(origin(1))));
        submitted.held(CONNECTION).extend(vec![sync(2), request(3)]);
        assert_eq!(submitted.remove(CONNECTION), 3);
        assert_eq!(submitted.held(CONNECTION).len(), 0);
        assert!(submitted.take_write(CONNECTION, SESSION, 1).is_none());
    }
}
