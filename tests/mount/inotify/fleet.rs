//! Mounts with filtered watches: what a change costs the others, and that they miss nothing.

use std::fs;
use std::time::Duration;

use znodefs_tests::deadline::pause;
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::{DebianZooKeeper, Mount, Proxy, Server, Znoded, wait_for, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts, on_steady_znoded};

/// What a mount has exchanged with its server, without pings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Traffic {
    events: i64,
    requests: i64,
}

const NONE: Traffic = Traffic { events: 0, requests: 0 };

fn status(mount: &Mount, file: &str) -> String {
    fs::read_to_string(mount.join("@status").join(file)).unwrap()
}

/// Returns the word after `key`.
fn value<'a>(text: &'a str, key: &str) -> &'a str {
    let (_, rest) = text.split_once(key).unwrap_or_else(|| panic!("{key} in {text}"));
    rest.split([',', '\n', ')']).next().unwrap()
}

struct Fleet {
    mounts: Vec<Mount>,
    server: Znoded,
}

impl Fleet {
    fn start(script: &str) -> Fleet {
        let server = Znoded::configured("", "");
        let mounts: Vec<_> = (0..3).map(|_| Mount::of(&server.address(), &[])).collect();
        mounts[0].sh(&format!("mkdir hosts; {script}")).ok();
        for (number, mount) in mounts.iter().enumerate() {
            mount
                .sh(&format!("sync -d .; mkdir hosts/{number}; echo up > hosts/{number}/status"))
                .ok();
        }
        Fleet { mounts, server }
    }

    fn traffic(&self) -> Vec<Traffic> {
        let connections = four_letter_word_to(&self.server.address(), "cons").unwrap();
        let of = |mount: &Mount| {
            let session = format!("sid={},", value(&status(mount, "session"), "id "));
            let line = connections.lines().find(|line| line.contains(&session)).unwrap();
            let [sent, received] = ["sent=", "recved="].map(|key| value(line, key).parse::<i64>());
            let requests = value(&status(mount, "stats"), "requests_sent ").parse().unwrap();
            Traffic { events: sent.unwrap() - received.unwrap(), requests }
        };
        self.mounts.iter().map(of).collect()
    }

    /// Returns the traffic once every mount has got its events and is idle.
    fn settled(&self) -> Vec<Traffic> {
        let quiet = wait_for(LIMIT, || {
            let before = self.traffic();
            pause(Duration::from_millis(300));
            (self.traffic() == before).then_some(before)
        });
        quiet.expect("the mounts become idle")
    }

    /// Returns what a script on the first mount costs each mount.
    fn cost(&self, script: &str) -> Vec<Traffic> {
        self.cost_of(|| drop(self.mounts[0].sh(script).ok()))
    }

    fn cost_of(&self, work: impl FnOnce()) -> Vec<Traffic> {
        let before = self.settled();
        work();
        let difference = |(after, before): (Traffic, Traffic)| Traffic {
            events: after.events - before.events,
            requests: after.requests - before.requests,
        };
        self.settled().into_iter().zip(before).map(difference).collect()
    }
}

#[test]
fn changes_in_a_private_directory_cost_other_mounts_nothing() {
    let fleet = Fleet::start("mkdir private; mkdir private/first@eph");
    // A listing shows the directories without accessing them.
    fleet.mounts[1].sh("ls -f . hosts").ok();
    let cost = fleet.cost("mkdir private/l@eph; rmdir private/l@eph");
    assert!(cost[0].events + cost[0].requests <= 12, "{cost:?}");
    assert_eq!(cost[1..], [NONE; 2]);
    let cost = fleet.cost(
        "cd hosts/0; echo a > status; echo b > new; mv new status; mkdir d; rmdir d; rm status; \
         echo c > status",
    );
    assert_eq!(cost[1..], [NONE; 2]);
    assert_eq!(fleet.mounts[1].sh("cat hosts/0/status").ok(), "c\n");
}

#[test]
fn a_change_in_a_shared_directory_costs_each_mount_one_event() {
    let fleet = Fleet::start("echo 0 > hosts/shared");
    fleet.mounts[1].sh("cat hosts/shared").ok();
    let watching = Inotifywait::without_subdirectories(&fleet.mounts[1].join("hosts"));
    let one = [Traffic { events: 1, requests: 0 }; 2];
    assert_eq!(fleet.cost("echo 1 > hosts/shared")[1..], one);
    watching.expect(&["MODIFY shared", "CLOSE_WRITE shared"]);
    assert_eq!(fleet.cost("mkdir hosts/member@eph")[1..], one);
    watching.wait_for("CREATE,ISDIR member");
    assert_eq!(fleet.cost("rmdir hosts/member@eph")[1..], one);
    watching.wait_for("DELETE,ISDIR member");
    assert_eq!(fleet.mounts[1].sh("cat hosts/shared").ok(), "1\n");
}

#[test]
fn the_names_in_a_directory_cost_no_request_each() {
    let fleet = Fleet::start("mkdir members");
    let mut client = znodefs_tests::WireClient::connect(&fleet.server.address());
    for number in 0..200 {
        client
            .create(&format!("/members/{number}"), [None, Some(&b""[..]), Some(b"x")][number % 3]);
    }
    let cost = fleet.cost("mkdir members/new@eph; test $(ls -f members | wc -l) = 203");
    assert!(cost[0].requests <= 20, "{cost:?}");
    assert_eq!(cost[1..], [NONE; 2]);
    let directories = "find members -mindepth 1 -maxdepth 1 -type d | wc -l";
    assert_eq!(fleet.mounts[0].sh(directories).ok(), "68\n");
}

#[test]
fn waiters_for_a_lock_are_not_notified_of_each_other() {
    let fleet = Fleet::start("touch lock");
    fleet.mounts.iter().for_each(|mount| drop(mount.sh("flock lock true").ok()));
    assert_eq!(fleet.cost("flock lock true")[1..], [NONE; 2]);
}

fn a_listed_file_that_gets_a_child_becomes_a_directory(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir d; echo x > d/f; : > d/e").ok();
    let watching = Inotifywait::without_subdirectories(&mounts.here.join("d"));
    let is_directory = |name: &str| {
        let mut entries = fs::read_dir(mounts.here.join("d")).unwrap().flatten();
        entries.any(|it| it.file_name() == name && it.file_type().unwrap().is_dir())
    };
    for name in ["f", "e"] {
        assert!(!is_directory(name));
        mounts.znode(&["create", &format!("/d/{name}/child")]).ok();
        watching.wait_for(&format!("CREATE,ISDIR {name}"));
        assert!(is_directory(name));
    }
}

fn a_name_that_was_absent_appears_in_a_recreated_directory(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir d").ok();
    mounts.here.sh("sync -d .; ! test -e d/f").ok();
    let watching = Inotifywait::without_subdirectories(&mounts.here);
    mounts.there.sh("rmdir d; mkdir d; echo x > d/f; mkdir end").ok();
    watching.wait_for("CREATE,ISDIR end");
    assert_eq!(mounts.here.sh("cat d/f").ok(), "x\n");
}

fn a_directory_that_changes_unseen_has_a_recent_time(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir d").ok();
    pause(Duration::from_millis(1500));
    let before = mounts.there.sh("echo $((${EPOCHREALTIME/./} / 1000)); mkdir d/new").ok();
    let seen = mounts.here.sh("sync -d .; stat --format=%.3Y d | tr -d .").ok();
    let [before, seen] = [before, seen].map(|time| time.trim().parse::<i64>().unwrap());
    assert!(seen >= before - 10, "{seen} for a change after {before}");
}

on_steady_znoded![
    a_listed_file_that_gets_a_child_becomes_a_directory,
    a_name_that_was_absent_appears_in_a_recreated_directory,
    a_directory_that_changes_unseen_has_a_recent_time,
];

#[test]
fn a_mount_moves_between_servers_with_and_without_filters() {
    let server = Znoded::start();
    let proxy = Proxy::without_filters(&server.address());
    let (here, there) = (Mount::of(proxy.address(), &[]), Mount::of(&server.address(), &[]));
    there.sh("mkdir -p a/b; echo 0 > a/b/f").ok();
    let watching = Inotifywait::of(&here.join("a/b"));
    for (round, kind) in ["filtered\n", "unfiltered\n", "filtered\n"].into_iter().enumerate() {
        proxy.allow_filters(kind == "filtered\n");
        proxy.cut();
        wait_until("the connection is lost", LIMIT, || status(&here, "watch") == "none\n");
        there.sh(&format!("mkdir a/b/missed{round}")).ok();
        proxy.mend();
        watching.wait_for(&format!("CREATE,ISDIR missed{round}"));
        assert_eq!(status(&here, "watch"), kind);
        here.sh("cat a/b/f").ok();
        there.sh(&format!("echo {round}. > a/b/f; mkdir a/b/{round}; rmdir a/b/{round}")).ok();
        watching.wait_for(&format!("DELETE,ISDIR {round}"));
        assert_eq!(here.sh("cat a/b/f").ok(), format!("{round}.\n"));
    }
}

#[test]
fn changes_that_a_mount_has_heard_cost_nothing_after_an_outage() {
    const DIRECTORIES: i64 = 30;
    let server = Znoded::configured("", "");
    let proxy = Proxy::of(&server.address());
    let mut client = znodefs_tests::WireClient::connect(&server.address());
    (1..=DIRECTORIES).for_each(|number| client.create(&format!("/{number}"), None));
    let fleet = Fleet { mounts: vec![Mount::of(proxy.address(), &[])], server };
    let here = &fleet.mounts[0];
    let watching = Inotifywait::of(here);
    fleet.settled();
    for number in 1..=DIRECTORIES {
        client.create(&format!("/{number}/heard"), Some(b"x"));
        watching.wait_for(&format!("CLOSE_WRITE {number}/heard"));
    }
    let cost = fleet.cost_of(|| {
        proxy.cut();
        wait_until("the connection is lost", LIMIT, || status(here, "watch") == "none\n");
        client.create("/1/missed", Some(b"x"));
        proxy.mend();
        watching.wait_for("CLOSE_WRITE 1/missed");
    });
    assert!(cost[0].requests < DIRECTORIES / 2, "{cost:?}");
}

#[test]
fn a_mount_that_follows_too_many_directories_gets_every_change() {
    let server = Znoded::configured("maxWatchesPerAddress=60", "");
    let here = Mount::of(&server.address(), &[]);
    let mut client = znodefs_tests::WireClient::connect(&server.address());
    (0..40).for_each(|number| client.create(&format!("/{number}"), None));
    assert_eq!(status(&here, "watch"), "filtered\n");
    let watching = Inotifywait::of(&here);
    assert_eq!(status(&here, "watch"), "unfiltered\n");
    for number in 0..40 {
        client.create(&format!("/{number}/f"), Some(b"x"));
        watching.wait_for(&format!("CLOSE_WRITE {number}/f"));
    }
    server.mount(&[]).sh("chmod 600 7/f").ok();
    watching.wait_for("ATTRIB 7/f");
    here.sh("flock 0/f true").ok();
}

#[test]
fn zookeeper_reports_every_change() {
    let server = DebianZooKeeper::start();
    assert_eq!(status(&Mount::of(&server.address(), &[]), "watch"), "unfiltered\n");
}
