//! Pipelined syncs of one connection.

use super::*;

const SYNC: Request<'static> = Request::Sync { path: "/" };

/// Returns a leader and a client whose syncs have its session ID as their token.
fn with_settled_client() -> (Core, Arc<Connection>) {
    let mut core = Core::new();
    // IDs of server 0 at time 0 are too small for tokens.
    core.replica.session_ids = SessionIdAllocator::new(zab::ServerId(1), 0);
    let connection = core.connect();
    connection.outbox().is_settled = true;
    (core, connection)
}

impl Core {
    /// Takes the tokens of the syncs that the replica has asked for.
    fn take_tokens(&mut self) -> Vec<zab::SyncToken> {
        let token = |event| if let zab::Event::Sync { token } = event { Some(token) } else { None };
        self.effects.zab.drain(..).filter_map(token).collect()
    }

    fn answer_sync(&mut self, token: zab::SyncToken) {
        self.replica.sync_done(token, &mut self.effects);
        self.proposed.extend(std::mem::take(&mut self.effects.append).into_entries());
    }
}

fn answered(connection: &Connection) -> Vec<i32> {
    replies(connection).into_iter().map(|(xid, ..)| xid).collect()
}

#[test]
fn syncs_leave_at_once_and_each_write_waits_for_those_before_it() {
    let (mut core, connection) = with_settled_client();
    for (xid, path) in [(1, "/a"), (3, "/b")] {
        core.write(&connection, xid, &SYNC);
        core.create(&connection, xid + 1, path);
    }
    let [first, second] = core.take_tokens()[..] else { panic!("a message for each sync") };
    assert!(core.proposed.is_empty());

    core.answer_sync(first);
    assert_eq!((answered(&connection), core.proposed.len()), (vec![1], 1));
    core.answer_sync(second);
    assert_eq!((answered(&connection), core.proposed.len()), (vec![], 2));
    core.commit_all();
    let zxid = |counter| Zxid::new(Epoch(7), counter);
    assert_eq!(replies(&connection), [(2, zxid(2), 0), (3, zxid(2), 0), (4, zxid(3), 0)]);
}

#[test]
fn a_flood_of_syncs_needs_few_messages_and_no_sync_uses_an_earlier_one() {
    let (mut core, connection) = with_settled_client();
    (1..=1000).for_each(|xid| core.write(&connection, xid, &SYNC));
    let tokens = core.take_tokens();
    assert_eq!(tokens.len(), 16);
    for (xid, token) in (1..).zip(tokens) {
        core.answer_sync(token);
        assert_eq!(answered(&connection), [xid]);
    }

    let [token] = core.take_tokens()[..] else { panic!("one message for the others") };
    core.answer_sync(token);
    assert_eq!(answered(&connection), Vec::from_iter(17..=1000));
}

#[test]
fn only_the_first_sync_of_a_moved_session_waits_for_proposals() {
    let (mut core, connection) = with_settled_client();
    connection.outbox().is_settled = false;
    (1..=3).for_each(|xid| core.write(&connection, xid, &SYNC));
    let [serial] = core.take_tokens()[..] else { panic!("one message") };
    assert!(!core.replica.renew_for_sync(serial));

    core.answer_sync(serial);
    assert_eq!(answered(&connection), [1]);
    let [token] = core.take_tokens()[..] else { panic!("one message for the others") };
    assert!(core.replica.renew_for_sync(token));
    core.answer_sync(token);
    assert_eq!(answered(&connection), [2, 3]);
}

#[test]
fn the_answer_for_a_closed_connection_confirms_no_sync_of_the_next() {
    let (mut core, former) = with_settled_client();
    let session_id = former.outbox().session_id;
    core.write(&former, 1, &SYNC);
    core.handle(CoreEvent::Disconnected { connection: former });
    let connection = core.resume(session_id);
    connection.outbox().buffer.clear();
    connection.outbox().is_settled = true;
    core.write(&connection, 2, &SYNC);

    let [first, second] = core.take_tokens()[..] else { panic!("a message for each sync") };
    core.answer_sync(first);
    assert_eq!(answered(&connection), [0; 0]);
    core.answer_sync(second);
    assert_eq!(answered(&connection), [2]);
}

#[test]
fn a_full_disk_answers_each_pipelined_request_once() {
    let (mut core, connection) = with_settled_client();
    for xid in (1..=40).step_by(2) {
        core.write(&connection, xid, &SYNC);
        core.create(&connection, xid + 1, "/a");
    }
    let tokens = core.take_tokens();
    core.replica.refuse_writes(&mut core.effects);
    for token in tokens {
        core.answer_sync(token);
    }

    let error = |xid| if xid % 2 == 0 { ErrorCode::SystemError.code() } else { 0 };
    let expected = (1..=40).map(|xid| (xid, Zxid::new(Epoch(7), 1), error(xid)));
    assert_eq!(replies(&connection), Vec::from_iter(expected));
    assert!(core.proposed.is_empty() && core.take_tokens().is_empty());
}
