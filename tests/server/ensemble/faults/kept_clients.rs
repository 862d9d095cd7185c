//! Members keep their clients through an election.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use nix::sys::signal::Signal;
use tokio::runtime::Runtime;
use znodefs::acl::digest_id;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{ConnectRequest, EventType, Request, Response};
use znodefs::{Acl, CreateMode, Permissions};
use znodefs_tests::binaries::LastRelease;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Ensemble, Replicas, WireClient, binary, wait_until};

use crate::load::{Load, assert_nothing_is_lost};
use crate::membership::reconfig::znode;

/// Lets clients wait for an election on a busy machine.
const PATIENT: &str = "quorum.holdClients=60000\n";

/// How often a writer repeats its requests without waiting for a reply.
const PIPELINED: usize = 10;

fn start(observers: u8, settings: &str) -> Ensemble {
    let superuser = digest_id("super:secret");
    Ensemble::start_with(3, observers, &format!("superDigest={superuser}\n{settings}"))
}

fn transfer(ensemble: &Ensemble, id: u8) {
    znode(&ensemble.address(id), &["ensemble", "transfer-leader", &id.to_string()]).ok();
}

fn create(path: &str, acl: Vec<Acl>, mode: CreateMode) -> Request<'_> {
    Request::Create(CreateRequest::new(path, None, acl, mode, 0))
}

/// Creates numbered znodes where only its own identity may, and reads and syncs in between. Each
/// reply must show exactly the writes before it.
fn write_until(stop: &AtomicBool, rounds: &AtomicUsize, address: &str, directory: &str) {
    let mut client = WireClient::connect(address);
    client.call(&Request::Auth { scheme: "digest", credential: "a:b".into() }).expect("a login");
    let own = Acl { permissions: Permissions::ALL, scheme: "digest".into(), id: digest_id("a:b") };
    client.call(&create(directory, vec![own], CreateMode::Persistent)).expect("a directory");
    assert!(client.call(&Request::Exists { path: "/end", watch: true }).is_err());
    let prefix = format!("{directory}/");
    let mut requests = Vec::new();
    for _ in 0..PIPELINED {
        requests.push(create(&prefix, Acl::open(), CreateMode::PersistentSequential));
        requests.push(Request::Exists { path: directory, watch: false });
    }
    requests.insert(PIPELINED, Request::Sync { path: "/" });
    let mut count = 0;
    while !stop.load(Relaxed) {
        let answers = client.try_call_all(&requests).expect("the same connection");
        for (request, answer) in requests.iter().zip(answers) {
            match (request, answer.expect("a success")) {
                (Request::Create(_), Response::Path(path) | Response::Created { path, .. }) => {
                    assert_eq!(path, format!("{prefix}{count:010}"));
                    count += 1;
                }
                (_, Response::Stat(stat)) => assert_eq!(stat.num_children, count),
                (request, _) => assert!(matches!(request, Request::Sync { .. })),
            }
        }
        rounds.fetch_add(1, Relaxed);
    }
    let event = client.next_event();
    assert_eq!((event.event_type, &*event.path), (EventType::NodeCreated, "/end"));
}

/// Ends the writers, also after a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Makes `count` changes to the ensemble while a client of each of the `members` writes.
fn with_writers(
    ensemble: &mut Ensemble,
    members: &[u8],
    count: u8,
    change: impl Fn(&mut Ensemble),
) {
    let stop = AtomicBool::new(false);
    let rounds: Vec<AtomicUsize> = members.iter().map(|_| AtomicUsize::new(0)).collect();
    std::thread::scope(|scope| {
        let stop = Stop(&stop);
        for (id, rounds) in members.iter().zip(&rounds) {
            let address = ensemble.address(*id);
            scope.spawn(move || write_until(stop.0, rounds, &address, &format!("/{id}")));
        }
        let let_all_write = || {
            for rounds in &rounds {
                let before = rounds.load(Relaxed);
                wait_until("writes flow", SERVICE_LIMIT, || rounds.load(Relaxed) > before + 1);
            }
        };
        let_all_write();
        for _ in 0..count {
            change(ensemble);
            let_all_write();
        }
        WireClient::connect(&ensemble.address(members[0])).create("/end", None);
    });
}

#[test]
fn no_client_notices_a_transfer_of_the_leadership() {
    let mut ensemble = start(1, &format!("{PATIENT}audit.enable=true"));
    with_writers(&mut ensemble, &[1, 2, 3, 4], 4, |ensemble| {
        transfer(ensemble, ensemble.leader() % 3 + 1);
    });
    for id in ensemble.ids() {
        assert!(!ensemble.log_text(id).contains(r#""result":"unknown""#), "member {id}");
    }
}

#[test]
fn local_sessions_are_kept_too() {
    let mut ensemble = start(0, &format!("{PATIENT}localSessionsEnabled=true"));
    with_writers(&mut ensemble, &[1, 2, 3], 2, |ensemble| {
        transfer(ensemble, ensemble.leader() % 3 + 1);
    });
}

#[test]
fn the_clients_of_other_members_do_not_notice_the_end_of_the_leader() {
    for signal in [Signal::SIGKILL, Signal::SIGTERM, Signal::SIGSTOP] {
        let mut ensemble = start(1, &format!("{PATIENT}quorum.peerTimeout=3000"));
        let leader = ensemble.leader();
        let others: Vec<u8> = ensemble.ids().into_iter().filter(|id| *id != leader).collect();
        with_writers(&mut ensemble, &others, 1, |ensemble| ensemble.process(leader).signal(signal));
    }
}

#[test]
fn a_setting_disconnects_clients_at_an_election() {
    let ensemble = start(0, "quorum.holdClients=0");
    let mut clients = [1, 2, 3].map(|id| WireClient::connect(&ensemble.address(id)));
    transfer(&ensemble, ensemble.follower());
    assert!(clients.iter_mut().all(|client| client.is_closed_within(SERVICE_LIMIT)));
}

#[test]
fn a_leader_that_serves_no_clients_does_not_keep_them() {
    let mut ensemble = start(0, &format!("{PATIENT}leaderServes=no"));
    let (leader, follower) = (ensemble.leader(), ensemble.follower());
    let mut client = WireClient::connect(&ensemble.address(follower));
    let mut other = WireClient::connect(&ensemble.address(6 - leader - follower));
    ensemble.kill(leader);
    let is_first = ensemble.leader() == follower;
    assert_eq!(client.try_call(&Request::Ping).is_err(), is_first);
    assert_eq!(other.try_call(&Request::Ping).is_ok(), is_first);
}

#[test]
fn a_member_without_a_quorum_answers_no_ping_and_gives_its_clients_up() {
    let mut ensemble = start(0, PATIENT);
    let request = ConnectRequest { timeout_ms: 6_000, ..ConnectRequest::default() };
    let mut client = WireClient::connect_with(&ensemble.address(1), &request).expect("a session");
    ensemble.kill_at_once(&[2, 3]);
    wait_until("it stops serving", SERVICE_LIMIT, || !ensemble.is_serving(1));
    assert!(client.try_call(&Request::Ping).is_err());
    wait_until("it says why", SERVICE_LIMIT, || ensemble.log_text(1).contains("no leader in time"));
}

#[test]
fn a_write_that_its_client_has_given_up_is_not_sent_again() {
    let mut ensemble = start(0, PATIENT);
    let (leader, former) = (ensemble.leader(), ensemble.follower());
    let next = 6 - leader - former;
    let mut old = WireClient::connect(&ensemble.address(former));
    old.create("/a", Some(b"before"));
    ensemble.process(former).signal(Signal::SIGSTOP);
    let data = Some(Bytes::from_static(b"given up"));
    old.send(&[&Request::SetData { path: "/a", data, version: -1 }]).expect("an open socket");
    let request = ConnectRequest {
        timeout_ms: old.timeout_ms,
        session_id: old.session_id,
        password: Some(old.password.clone()),
        ..ConnectRequest::default()
    };
    let mut new = WireClient::connect_with(&ensemble.address(next), &request).expect("a move");
    // The next leader has never heard of the new connection.
    ensemble.kill(leader);
    ensemble.process(former).signal(Signal::SIGCONT);
    assert!(old.is_closed_within(SERVICE_LIMIT));
    new.call(&Request::Sync { path: "/a" }).expect("a sync on the same connection");
    assert_eq!(new.data("/a").as_deref(), Some(&b"before"[..]));
    new.set("/a", None);
}

#[test]
fn members_change_to_the_last_release_and_back_one_at_a_time() {
    let Some(release) = LastRelease::find() else { return };
    let mut ensemble = start(0, "");
    let runtime = Runtime::new().expect("a runtime");
    let load = Load::start(&runtime, &ensemble, 6);
    for program in [release.binary("znoded"), binary("znoded")] {
        ensemble.set_program(program, Vec::new());
        for id in ensemble.ids() {
            ensemble.stop(id);
            ensemble.start_again(id);
            load.wait_for(30);
            // Each version leads the other.
            transfer(&ensemble, id);
            ensemble.ids().into_iter().for_each(|id| ensemble.wait_until_serving(id));
            load.wait_for(30);
        }
    }
    let report = load.stop(&runtime);
    assert_nothing_is_lost(&runtime, &ensemble, &report);
    znode(&ensemble.connect_string(), &["ensemble", "verify"]).ok();
}
