//! Members and mounts behind a link that carries less than is sent. Work is delayed, and no lock is
//! lost. `scripts/campaigns/full-links` also runs the long cases, some with Apache ZooKeeper as the
//! control.

mod observers;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Runtime;
use znodefs::client::{Client, ClientOptions, Operations, SessionState};
use znodefs::{Acl, CreateMode};
use znodefs_tests::deadline::pause;
use znodefs_tests::narrow_link::NarrowLink;
use znodefs_tests::network::CLIENTS;
use znodefs_tests::zookeeper::Java;
use znodefs_tests::{
    Deadline, Directory, Ensemble, Feature, Mount, Network, Process, Proxy, WireClient, binary,
    wait_until,
};

use super::frozen_member::write_after_freeze;
use crate::load::{client_of, create};

/// The member behind the link. It has the highest ID, so that it can be made the leader.
const DISTANT: u8 = 3;

/// The length of a long value in bytes.
const VALUE: usize = 1_000_000;

const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The limit for a transfer that takes up to a minute on an idle machine.
const TRANSFER_LIMIT: Duration = Duration::from_secs(240);

/// The timeouts of ZooKeeper's sample file, which bear the pauses of a busy machine.
const TIMEOUTS: &str = "tickTime=2000\ninitLimit=10\nsyncLimit=5\n";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Servers {
    Znoded,
    ZooKeeper,
}

/// An ensemble of three, with a member or the clients behind a link that is still fast.
struct Sites {
    ensemble: Ensemble,
    link: NarrowLink,
    runtime: Runtime,
}

impl Sites {
    fn start(servers: Servers, behind: u8) -> Option<Sites> {
        Sites::start_with(servers, behind, TIMEOUTS)
    }

    fn start_with(servers: Servers, behind: u8, settings: &str) -> Option<Sites> {
        if !Feature::NarrowLinks.is_available() {
            return None;
        }
        let (network, link) = Network::with_narrow_link(&[1, 2, 3], behind);
        network.become_client();
        let mut ensemble = Ensemble::configure_on(Some(network), 3, 0, settings);
        if servers == Servers::ZooKeeper {
            let Java { jars, mut options, .. } = ensemble.network()?.on(1, Java::default);
            options.extend(["-Dzookeeper.admin.enableServer=false".into(), "-cp".into(), jars]);
            options.push("org.apache.zookeeper.server.quorum.QuorumPeerMain".into());
            ensemble.set_program(PathBuf::from("java"), options);
        }
        ensemble.start_all();
        Some(Sites { ensemble, link, runtime: Runtime::new().expect("a runtime") })
    }

    /// Restarts leaders until the distant member has the role.
    fn let_distant_member_lead(&mut self, leads: bool) {
        let ensemble = &mut self.ensemble;
        while (ensemble.leader() == DISTANT) != leads {
            let leader = ensemble.leader();
            ensemble.kill(leader);
            ensemble.leader();
            ensemble.start_member(leader);
            ensemble.ids().into_iter().for_each(|id| ensemble.wait_until_serving(id));
        }
    }

    /// Returns an idle mount at `site` that holds the lock `name`, and is connected to `member`.
    fn holder(&self, site: u8, servers: &str, member: u8, name: &str) -> Mount {
        let network = self.ensemble.network().expect("a network");
        loop {
            let mount = network.on(site, || Mount::of(servers, &[]));
            mount.sh(&format!("mkdir {name}@eph")).ok();
            if self.has_owner_of(member, &format!("/{name}")) {
                return mount;
            }
            mount.sh(&format!("rmdir {name}")).ok();
        }
    }

    /// Returns a `znode lock` beside the distant member that runs its command, and is connected there.
    fn distant_job(&self, directory: &Directory) -> Process {
        let network = self.ensemble.network().expect("a network");
        let mut command = Command::new(binary("znode"));
        command.args(["--servers", &self.ensemble.connect_string(), "lock", "/job", "--"]);
        command.args(["sh", "-c", "echo runs; exec sleep 600"]);
        loop {
            let log = directory.join(format!("job-{}", fastrand::u64(..)));
            let mut job = network.on(DISTANT, || Process::spawn(&mut command, &log));
            wait_until("the job runs", TRANSFER_LIMIT, || job.log_text().contains("runs"));
            let mut client = WireClient::connect(&self.ensemble.address(DISTANT));
            if self.has_owner_of(DISTANT, &format!("/job/{}", client.children("/job")[0])) {
                return job;
            }
            job.terminate(TRANSFER_LIMIT);
        }
    }

    /// Returns whether the session of an ephemeral znode is connected to `member`.
    fn has_owner_of(&self, member: u8, path: &str) -> bool {
        let connections = self.ensemble.word(member, "cons").unwrap_or_default();
        let stat = WireClient::connect(&self.ensemble.address(member)).stat(path);
        stat.is_some_and(|stat| connections.contains(&format!("sid={}", stat.ephemeral_owner)))
    }

    /// Connects to one member, with a timeout of ten seconds.
    fn client(&self, member: u8) -> Client {
        let servers = self.ensemble.address(member).parse().expect("an address");
        let options =
            ClientOptions { session_timeout: Duration::from_secs(10), ..Default::default() };
        self.runtime.block_on(Client::connect(&servers, options)).expect("a session")
    }

    /// Writes `count` long values through a member, one every `interval`, without waiting for replies.
    /// The task returns how many were acknowledged.
    fn write(
        &self,
        member: u8,
        count: usize,
        interval: Duration,
    ) -> tokio::task::JoinHandle<usize> {
        let client = self.runtime.block_on(client_of(&self.ensemble.address(member)));
        self.runtime.block_on(create(&client, "/value", b"")).expect("a znode");
        self.runtime.spawn(async move {
            let (mut writes, mut ticks) =
                (tokio::task::JoinSet::new(), tokio::time::interval(interval));
            for number in 0..count {
                ticks.tick().await;
                let (client, data) = (client.clone(), Bytes::from(vec![number as u8; VALUE]));
                writes.spawn(async move { client.set_data("/value", Some(data), None).await });
            }
            writes.join_all().await.iter().flatten().count()
        })
    }

    fn exists(&self, client: &Client, path: &str) -> bool {
        self.runtime.block_on(client.exists(path, false)).expect("a connection").is_some()
    }

    fn metric(&self, member: u8, name: &str) -> u64 {
        self.ensemble.monitored(member, name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }
}

/// One client of a follower sends its values at once, and the leader has to pass them on twice.
fn load_behind_a_distant_leader(values: usize) {
    // Chance decides how TCP shares the link, so one follower can lag behind the other for most of the
    // transfer. That limit is the subject of `voter_behind_a_full_link`. Silence counts as it does there.
    let settings = "tickTime=2000\ninitLimit=10\nsyncLimit=30\nquorum.peerTimeout=10000\n";
    let Some(mut sites) = Sites::start_with(Servers::Znoded, DISTANT, settings) else { return };
    sites.let_distant_member_lead(true);
    let holder = sites.holder(CLIENTS, &sites.ensemble.address(1), 1, "lock");
    let observer = sites.client(2);
    sites.link.narrow(5.0, ROUND_TRIP);
    let writes = sites.write(1, values, Duration::from_millis(1));
    let mut backlog = 0;
    wait_until("the values are written", TRANSFER_LIMIT, || {
        backlog = backlog.max(sites.metric(1, "zk_backlog_bytes_3"));
        writes.is_finished()
    });
    sites.runtime.block_on(observer.sync("/")).expect("a session that has lasted");
    assert!(sites.exists(&observer, "/lock"), "{}", sites.ensemble.log_text(DISTANT));
    holder.sh("rmdir lock").ok();
    assert_eq!(sites.runtime.block_on(writes).expect("a task"), values);
    assert!(backlog > VALUE as u64, "the metric has shown {backlog} bytes");
}

#[test]
fn the_load_of_one_client_ends_no_other_session() {
    load_behind_a_distant_leader(6);
}

#[test]
#[ignore = "takes a minute"]
fn a_long_load_of_one_client_ends_no_other_session() {
    load_behind_a_distant_leader(12);
}

/// The main site writes three times what the link to the third voter carries.
fn voter_behind_a_full_link(servers: Servers) {
    let Some(mut sites) = Sites::start(servers, DISTANT) else { return };
    sites.let_distant_member_lead(false);
    let holder = sites.holder(DISTANT, &sites.ensemble.connect_string(), DISTANT, "lock");
    let directory = Directory::new();
    let mut job = (servers == Servers::Znoded).then(|| sites.distant_job(&directory));
    // It knows no other member, and so may lose its session, but must not believe in it then.
    let bound = sites.client(DISTANT);
    let created = bound.create("/bound", None, Acl::open(), CreateMode::Ephemeral);
    sites.runtime.block_on(created).expect("a znode");
    let leader = sites.ensemble.leader();
    let observer = sites.client(leader);
    sites.link.narrow(5.0, ROUND_TRIP);
    let writes = sites.write(leader, 35, Duration::from_millis(500));
    let end = Deadline::after(Duration::from_secs(80));
    while !end.has_passed() {
        assert!(sites.exists(&observer, "/lock"), "{}", sites.ensemble.log_text(leader));
        let is_misled =
            !sites.exists(&observer, "/bound") && bound.state() == SessionState::Connected;
        assert!(
            !is_misled || servers == Servers::ZooKeeper,
            "{}",
            sites.ensemble.log_text(DISTANT)
        );
        pause(Duration::from_millis(100));
    }
    assert_eq!(sites.runtime.block_on(writes).expect("a task"), 35);
    sites.ensemble.wait_until_serving(DISTANT);
    holder.sh("rmdir lock").ok();
    if let Some(job) = &mut job {
        assert_eq!(job.exit_status(), None, "{}", job.log_text());
        let log = sites.ensemble.log_text(leader);
        assert!(log.contains("lagged behind the quorum"), "{log}");
        assert!(sites.ensemble.log_text(DISTANT).contains("lost quorum connection"));
    }
}

#[test]
#[ignore = "takes two minutes"]
fn the_clients_of_a_voter_behind_a_full_link_keep_their_locks() {
    voter_behind_a_full_link(Servers::Znoded);
}

#[test]
#[ignore = "the control"]
fn the_clients_of_a_voter_behind_a_full_link_keep_their_locks_on_zookeeper() {
    voter_behind_a_full_link(Servers::ZooKeeper);
}

/// A tree of 230 MB crosses 100 Mbit/s, of which writes use `percent`.
fn wiped_follower(percent: u64) {
    let Some(mut sites) = Sites::start(Servers::Znoded, DISTANT) else { return };
    sites.ensemble.kill(DISTANT);
    sites.ensemble.wipe(DISTANT);
    let leader = sites.ensemble.leader();
    let mut client = WireClient::connect(&sites.ensemble.address(leader));
    (0..230).for_each(|number| client.create(&format!("/{number}"), Some(&vec![1; VALUE])));
    sites.link.narrow(100.0, Duration::from_millis(2));
    let writes = sites.write(leader, usize::MAX, Duration::from_micros(8_000_000 / percent));
    let snapshots = sites.metric(leader, "zk_snap_count");
    sites.ensemble.start_member(DISTANT);
    let mut backlog = 0;
    wait_until("it serves", TRANSFER_LIMIT, || {
        if !sites.ensemble.log_text(DISTANT).contains("installed snapshot") {
            backlog = backlog.max(sites.metric(leader, "zk_backlog_bytes_3"));
        }
        assert!(sites.metric(leader, "zk_snap_count") <= snapshots + 1, "a second snapshot");
        sites.ensemble.is_serving(DISTANT)
    });
    // Longer than `syncLimit`, after which a follower that lags is dropped.
    pause(Duration::from_secs(15));
    writes.abort();
    let log = sites.ensemble.log_text(DISTANT);
    let joining = log.rsplit_once("receiving snapshot").expect("a snapshot").1;
    assert!(!joining.contains("role changed"), "{joining}");
    assert!((1..8 << 20).contains(&backlog), "{backlog} bytes were queued");
}

#[test]
#[ignore = "takes a minute"]
fn a_wiped_follower_joins_at_its_first_attempt() {
    wiped_follower(40);
}

#[test]
#[ignore = "takes two minutes"]
fn a_wiped_follower_joins_although_more_is_written_meanwhile_than_a_queue_holds() {
    wiped_follower(70);
}

/// A mount with three addresses copies a long value there and back.
fn mount_behind(servers: Servers, megabits_per_second: f64, reads: usize) {
    let Some(sites) = Sites::start(servers, CLIENTS) else { return };
    let mount = || {
        // ZooKeeper renews a session only when a request is complete.
        let timeout = if servers == Servers::ZooKeeper { "timeout=13" } else { "timeout=10" };
        let mount = Mount::of(&sites.ensemble.connect_string(), &["-o", timeout]);
        mount.with_shell(|shell| shell.time_limit(TRANSFER_LIMIT))
    };
    let mut writer = mount();
    writer.sh("mkdir lock@eph").ok();
    sites.link.narrow(megabits_per_second, ROUND_TRIP);
    writer.sh(&format!("head -c {VALUE} /dev/zero | cp /dev/stdin value")).ok();
    for _ in 0..reads {
        let length = mount().sh("cat value | wc -c").ok();
        assert_eq!(length.trim(), VALUE.to_string());
    }
    writer.sh("rmdir lock").ok();
    let log = writer.process().log_text();
    assert!(!log.contains("jute") && !log.contains("expired"), "{log}");
}

#[test]
#[ignore = "takes two minutes"]
fn a_mount_behind_a_slow_link_writes_and_reads_long_values() {
    mount_behind(Servers::Znoded, 1.0, 9);
}

#[test]
#[ignore = "the control"]
fn a_mount_behind_a_slow_link_writes_and_reads_long_values_on_zookeeper() {
    mount_behind(Servers::ZooKeeper, 1.0, 3);
}

#[test]
#[ignore = "takes half a minute"]
fn an_upload_waits_two_thirds_of_the_timeout_for_its_route() {
    let Some(sites) = Sites::start(Servers::Znoded, CLIENTS) else { return };
    let directory = Directory::new();
    std::fs::write(directory.join("value"), vec![0; VALUE]).expect("a file");
    // Distance makes the upload slow. After a lost packet, TCP would retransmit and not probe.
    sites.link.narrow(1000.0, Duration::from_secs(1));
    let mut command = Command::new(binary("znode"));
    command.args([
        "--servers",
        &sites.ensemble.address(1),
        "--timeout",
        "30s",
        "set",
        "/",
        "--file",
    ]);
    let upload = Process::spawn(command.arg(directory.join("value")), &directory.join("log"));
    // The server sends nothing more, and silence alone would end the connection 20 s after its
    // reply to the ping, which takes three round trips.
    pause(Duration::from_millis(6_500));
    let server = sites.ensemble.network().expect("a network").address(1);
    let cut = Command::new("ip").args(["route", "add", "unreachable", &server]).status();
    assert!(cut.expect("iproute2").success());
    pause(Duration::from_millis(18_500));
    let sockets = Command::new("ss").args(["-Htn", "state", "established"]).output();
    let sockets = String::from_utf8(sockets.expect("iproute2").stdout).expect("text");
    assert!(sockets.contains(&sites.ensemble.address(1)), "{}", upload.log_text());
}

#[test]
#[ignore = "takes two minutes"]
fn a_transfer_may_take_longer_than_the_session_timeout() {
    mount_behind(Servers::Znoded, 0.25, 1);
}

#[test]
#[ignore = "takes a minute"]
fn a_mount_behind_a_slow_link_leaves_a_frozen_member_in_time() {
    let Some(sites) = Sites::start(Servers::Znoded, CLIENTS) else { return };
    let network = sites.ensemble.network().expect("a network");
    sites.link.narrow(1.0, ROUND_TRIP);
    for seconds in [1, 3, 5] {
        let balancer = network.on(1, || Proxy::beside(&sites.ensemble.address(1)));
        write_after_freeze(&balancer, Duration::from_secs(seconds), VALUE);
    }
}
