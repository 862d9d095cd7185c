//! A slow disk delays writes, and ends no session. Most disks here hang until the test ends, so
//! whatever waits for one fails. The simulator checks how long the rest takes.

use std::time::Duration;

use bytes::Bytes;
use nix::sys::signal::Signal;
use tokio::runtime::Runtime;
use znodefs::wire::{ConnectRequest, Request, Response, xid};
use znodefs_tests::deadline::pause;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Ensemble, Replicas, SlowDisks, WireClient, wait_until};

use crate::load::{Load, names_at};

const HANGS: Duration = Duration::from_secs(600);

/// No timeout ends the wait for a disk.
const PATIENT: &str = "syncLimit=100\ninitLimit=100\nquorum.holdClients=60000\n";

fn start(voters: u8) -> (SlowDisks, Ensemble) {
    let disks = SlowDisks::build();
    let ensemble = disks.start_ensemble(voters, PATIENT);
    (disks, ensemble)
}

fn set(value: &'static str) -> Request<'static> {
    Request::SetData { path: "/a", data: Some(Bytes::from(value)), version: -1 }
}

/// Connects to a member, and creates `/a`.
fn writer(ensemble: &Ensemble, id: u8) -> WireClient {
    let mut client = WireClient::connect(&ensemble.address(id));
    client.create("/a", Some(b"old"));
    client
}

fn metric(ensemble: &Ensemble, id: u8, key: &str) -> usize {
    ensemble.monitored(id, key).and_then(|text| text.parse().ok()).expect("a number")
}

/// Sends a write, and waits until the leader has proposed it.
fn propose(ensemble: &Ensemble, client: &mut WireClient, write: &Request<'_>) {
    let leader = ensemble.leader();
    let proposals = || metric(ensemble, leader, "zk_proposal_count");
    let before = proposals();
    client.send(&[write]).expect("an open socket");
    wait_until("the write is proposed", SERVICE_LIMIT, || proposals() > before);
}

#[test]
fn a_session_moves_without_a_disk_and_its_reads_wait_for_the_write_that_it_gave_up() {
    let (disks, ensemble) = start(3);
    let mut old = writer(&ensemble, ensemble.leader());
    disks.slow_down_all(HANGS);
    propose(&ensemble, &mut old, &set("given up"));
    let request = ConnectRequest {
        timeout_ms: old.timeout_ms,
        session_id: old.session_id,
        password: Some(old.password.clone()),
        ..ConnectRequest::default()
    };
    let address = ensemble.address(ensemble.follower());
    let mut new = WireClient::connect_with(&address, &request).expect("a move");
    let read = Request::GetData { path: "/a", watch: false };
    new.send(&[&read, &Request::Ping]).expect("an open socket");
    assert_eq!(new.receive_record().expect("a reply").0.xid, xid::PING);
    disks.mend_all();
    let answer = new.receive(&read).expect("the same connection");
    assert!(
        matches!(&answer, Ok(Response::Data { data: Some(data), .. }) if data == "given up"),
        "{answer:?}"
    );
}

#[test]
fn pings_and_the_syncs_of_other_clients_overtake_a_write_that_waits_for_the_disks() {
    let (disks, ensemble) = start(3);
    let mut others = [1, 2, 3].map(|id| WireClient::connect(&ensemble.address(id)));
    let mut client = writer(&ensemble, ensemble.follower());
    disks.slow_down_all(HANGS);
    propose(&ensemble, &mut client, &set("new"));
    for other in &mut others {
        other.call(&Request::Sync { path: "/" }).expect("a sync");
        assert_eq!(other.data("/a").as_deref(), Some(&b"old"[..]));
    }
    // A ping that follows a write at once keeps its place.
    pause(Duration::from_millis(600));
    client.send(&[&Request::Ping]).expect("an open socket");
    assert_eq!(client.receive_record().expect("a reply").0.xid, xid::PING);
}

#[test]
fn a_client_that_keeps_writing_and_never_pings_hears_from_its_member() {
    let (disks, ensemble) = start(3);
    let _creator = writer(&ensemble, ensemble.leader());
    let request = ConnectRequest { timeout_ms: 9000, ..ConnectRequest::default() };
    let address = ensemble.address(ensemble.follower());
    let mut client = WireClient::connect_with(&address, &request).expect("a session");
    disks.slow_down_all(HANGS);
    for _ in 0..5 {
        pause(Duration::from_millis(client.timeout_ms as u64 / 12));
        propose(&ensemble, &mut client, &set("new"));
    }
    assert_eq!(client.receive_record().expect("a reply").0.xid, xid::PING);
    disks.mend_all();
}

#[test]
fn a_member_whose_disk_falls_behind_leaves_until_it_has_caught_up() {
    let (disks, mut ensemble) = start(3);
    let steady = ensemble.follower();
    let (slow, mut client) = (ensemble.leader(), writer(&ensemble, steady));
    for (role, megabytes) in [("leader", 34), ("follower", 135)] {
        disks.slow_down(ensemble.process(slow), HANGS);
        (0..megabytes).for_each(|_| client.set("/a", Some(&vec![0; 1_000_000])));
        wait_until(&format!("the {role} leaves"), SERVICE_LIMIT, || {
            client.set("/a", Some(role.as_bytes()));
            ensemble.word(slow, "mntr").is_some_and(|it| it.contains("too slow"))
        });
        assert_ne!(ensemble.leader(), slow);
        disks.mend_all();
        ensemble.wait_until_serving(slow);
        assert_eq!(WireClient::connect(&ensemble.address(slow)).data("/a"), Some(role.into()));
    }
}

#[test]
fn a_member_whose_disk_hangs_serves_new_values_and_writes() {
    let (disks, mut ensemble) = start(3);
    let members = [ensemble.leader(), ensemble.follower()];
    let mut other = writer(&ensemble, 6 - members[0] - members[1]);
    for id in members {
        let mut client = WireClient::connect(&ensemble.address(id));
        disks.slow_down(ensemble.process(id), HANGS);
        other.set("/a", Some(&[id]));
        wait_until("it has the value", SERVICE_LIMIT, || {
            client.data("/a").as_deref() == Some(&[id])
        });
        client.set("/a", None);
        disks.mend_all();
    }
}

#[test]
fn a_follower_whose_disk_hangs_does_not_keep_the_others_from_electing_a_leader() {
    for signal in [Signal::SIGKILL, Signal::SIGTERM] {
        let (disks, mut ensemble) = start(5);
        let leader = ensemble.leader();
        // Among equal histories, the highest ID has the best vote.
        let others = Vec::from_iter((1..=5).filter(|id| *id != leader));
        let mut client = writer(&ensemble, others[0]);
        disks.slow_down(ensemble.process(others[3]), HANGS);
        ensemble.process(leader).signal(signal);
        ensemble.process(leader).wait(SERVICE_LIMIT).expect("the leader ends");
        client.set("/a", None);
        disks.mend_all();
        ensemble.wait_until_serving(others[3]);
    }
}

#[test]
fn a_planned_stop_applies_no_write_that_fails() {
    let (disks, mut ensemble) = start(3);
    let runtime = Runtime::new().expect("a runtime");
    // So nearly every writer has a write under way.
    disks.slow_down_all(Duration::from_millis(20));
    let load = Load::start(&runtime, &ensemble, 6);
    for id in ensemble.ids() {
        load.wait_for(30);
        ensemble.stop(id);
        ensemble.start_again(id);
    }
    let report = load.stop(&runtime);
    let applied = runtime.block_on(names_at(&ensemble.connect_string()));
    assert_eq!(applied.symmetric_difference(&report.acknowledged).count(), 0);
}

#[test]
fn the_write_of_a_held_client_that_has_closed_its_socket_is_dropped() {
    let mut ensemble = Ensemble::start_with(2, 0, &format!("{PATIENT}localSessionsEnabled=true"));
    let (leader, follower) = (ensemble.leader(), ensemble.follower());
    let mut leaving = writer(&ensemble, follower);
    let mut staying = WireClient::connect(&ensemble.address(follower));
    ensemble.process(leader).signal(Signal::SIGSTOP);
    wait_until("the leader stands still", SERVICE_LIMIT, || {
        ensemble.process(leader).is_suspended()
    });
    leaving.send(&[&set("forwarded")]).expect("an open socket");
    wait_until("it is read", SERVICE_LIMIT, || {
        metric(&ensemble, follower, "zk_outstanding_requests") > 0
    });
    ensemble.kill(leader);
    wait_until("clients are held", SERVICE_LIMIT, || !ensemble.is_serving(follower));
    leaving.send(&[&set("unread")]).expect("an open socket");
    leaving.abandon();
    ensemble.start_again(leader);
    staying.create("/later", None);
    assert_eq!(staying.data("/a").as_deref(), Some(&b"old"[..]));
}

/// The replica records its last commit once a second, which falls between these writes.
#[test]
fn all_writes_that_arrive_during_a_sync_share_the_next_one() {
    let (disks, ensemble) = start(3);
    let leader = ensemble.leader();
    let mut client = writer(&ensemble, leader);
    let syncs = || metric(&ensemble, leader, "zk_cnt_fsynctime");
    let write = set("new");
    client.set("/a", None);
    disks.slow_down_all(HANGS);
    let before = syncs();
    for _ in 0..8 {
        propose(&ensemble, &mut client, &write);
        pause(Duration::from_millis(200));
    }
    disks.mend_all();
    (0..8).for_each(|_| assert!(client.receive(&write).expect("a reply").is_ok()));
    assert!(syncs() - before <= 2, "{} syncs", syncs() - before);
}

#[test]
#[ignore = "the writers must answer within milliseconds, which needs an idle machine"]
fn each_of_eight_writers_waits_for_at_most_one_and_a_half_syncs() {
    let (disks, ensemble) = start(3);
    let (runtime, leader) = (Runtime::new().expect("a runtime"), ensemble.leader());
    let load = Load::start(&runtime, &ensemble, 8);
    disks.slow_down_all(Duration::from_millis(100));
    let counts = [80, 800].map(|writes| {
        load.wait_for(writes);
        (metric(&ensemble, leader, "zk_cnt_fsynctime"), load.count())
    });
    let (syncs, writes) = (counts[1].0 - counts[0].0, counts[1].1 - counts[0].1);
    println!("{syncs} syncs for {writes} writes");
    assert!(8 * syncs <= writes * 3 / 2);
}
