//! Times to live, epochs and expiry with changing clocks.

use znodefs_core::txn::TxnChange;
use znodefs_wire::request::CreateRequest;

use super::*;
use crate::shared::database::Database;

const DAY_MS: i64 = 86_400_000;
const TTL_MS: i64 = 90_000;

impl Core {
    /// Advances the clocks in steps of a second and commits all proposals.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now.monotonic_ms += 1_000;
            self.now.wall_ms += 1_000;
            self.replica.tick(self.now, &mut self.effects);
            let entries = std::mem::take(&mut self.effects.append).into_entries();
            self.replica.deliver_entries(&entries, &mut self.effects);
        }
    }

    fn has(&self, path: &str) -> bool {
        self.database.tree.read().node(path).is_some()
    }

    fn create_with_ttl(&mut self, path: &str) {
        let connection = self.connect();
        let mode = CreateMode::PersistentWithTtl;
        let request = Request::Create(CreateRequest::new(path, None, Acl::open(), mode, TTL_MS));
        self.write(&connection, 1, &request);
        self.commit_all();
        assert!(self.has(path));
    }
}

#[test]
fn changes_of_the_wall_clock_do_not_affect_times_to_live() {
    for jump_ms in [DAY_MS, 100_000 * DAY_MS, -DAY_MS] {
        let mut core = Core::new();
        core.create_with_ttl("/t");
        core.now.wall_ms += jump_ms;
        core.pass(80);
        assert!(core.has("/t"), "a jump by {jump_ms} ms");
        core.pass(100);
        assert!(!core.has("/t"), "a jump by {jump_ms} ms");
    }
}

#[test]
fn times_to_live_continue_after_a_restart_with_different_clocks() {
    let mut core = Core::new();
    core.create_with_ttl("/t");
    for _ in 0..2 {
        core.pass(40);
        assert!(core.has("/t"));
        let saved = core.replica.write_times();
        let wall_ms = core.now.wall_ms + DAY_MS;
        core = Core::on(core.database, saved);
        core.now.wall_ms = wall_ms;
    }
    core.pass(61);
    assert!(!core.has("/t"), "frequent restarts would keep it forever");
}

#[test]
fn a_new_leader_with_another_clock_deletes_no_znode_early() {
    for ahead_ms in [DAY_MS, -DAY_MS] {
        let mut former = Core::new();
        former.create_with_ttl("/t");
        let mut core = Core::on(former.database, None);
        core.now.wall_ms += ahead_ms;
        core.replica.start_serving(false, Epoch(8));
        core.pass(40);
        core.replica.start_serving(true, Epoch(9));
        core.pass(45);
        assert!(core.has("/t"), "its clock is {ahead_ms} ms ahead");
        core.pass(80);
        assert!(!core.has("/t"), "its clock is {ahead_ms} ms ahead");
    }
}

#[test]
fn suspended_time_does_not_count_towards_times_to_live() {
    let mut core = Core::new();
    core.create_with_ttl("/t");
    core.now.monotonic_ms += DAY_MS as u64;
    core.now.wall_ms += DAY_MS;
    core.pass(1);
    assert!(core.has("/t"), "no client could renew it");
}

/// Returns whether a client that has seen transaction `seen` may connect.
fn takes(core: &mut Core, seen: Zxid) -> bool {
    let request = ConnectRequest { last_zxid_seen: seen, ..ConnectRequest::default() };
    core.greet(request).outbox().phase == Phase::Connecting
}

#[test]
fn clients_of_a_lost_ensemble_may_connect() {
    let mut core = Core::learner();
    assert!(takes(&mut core, Zxid::new(Epoch(6), 1_000)));
    assert!(!takes(&mut core, Zxid::new(Epoch(7), 1)), "another member may have applied it");
}

#[test]
fn expired_sessions_with_many_ephemeral_znodes_are_closed_in_several_steps() {
    let mut tree = DataTree::new(1);
    let apply = |tree: &mut DataTree, number: i64, session_id, body| {
        let (zxid, origin) = (Zxid(number), TxnOrigin::default());
        tree.apply(&Txn { zxid, session_id, xid: 0, origin, time_ms: 0, body }, &mut |_| {});
    };
    for session in 1..=3 {
        let session_id = SessionId(session);
        apply(&mut tree, session * 2, session_id, TxnBody::CreateSession { timeout_ms: 10_000 });
        let creates = (0..6000).map(|number| TxnChange::Create {
            path: format!("/{session}-{number}"),
            data: None,
            acl: Acl::open().into(),
            ephemeral_owner: session,
            parent_child_counter: 0,
            with_stat: false,
        });
        apply(&mut tree, session * 2 + 1, session_id, TxnBody::Multi(creates.collect()));
    }
    let mut core = Core::on(Arc::new(Database::new(tree, 1)), None);
    let closed = |core: &mut Core| {
        core.replica.tick(core.now, &mut core.effects);
        std::mem::take(&mut core.effects.append).ends.len()
    };
    let first = (0..20).find_map(|_| {
        core.now.monotonic_ms += 1_000;
        Some(closed(&mut core)).filter(|count| *count > 0)
    });
    assert_eq!(first, Some(2));
    assert!(core.replica.next_due_ms() <= core.now.monotonic_ms);
    assert_eq!(closed(&mut core), 1);
    assert!(core.replica.next_due_ms() > core.now.monotonic_ms);
}
