//! `znode watch`: lines, JSON, commands, and changes during an outage.

mod restore;

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::deadline::pause;
use znodefs_tests::{DebianZooKeeper, Proxy, on_znoded, wait_until};

use crate::world::{Background, SOON, Service};

/// Returns the lines of a file without zxids, which vary.
fn printed(service: &Service, name: &str) -> Vec<String> {
    let text = service.read(name);
    let columns = |line: &str| {
        let columns: Vec<_> = line.split('\t').collect();
        assert_eq!(columns.len(), 3, "{line}");
        assert!(columns[2] == "-" || columns[2].starts_with("0x"), "{line}");
        format!("{} {}", columns[0], columns[1])
    };
    text.lines().map(columns).collect()
}

#[track_caller]
fn wait_until_printed(service: &Service, name: &str, expected: &[&str]) {
    wait_until(&format!("{expected:?} in {name}, not {:?}", printed(service, name)), SOON, || {
        printed(service, name) == expected
    });
}

/// Starts to watch `/a`, and waits until the watch is set.
fn watch(service: &Service, address: &str, arguments: &str) -> Background {
    let script = format!("exec znode --timeout 4s watch --initial {arguments} > reported");
    let process = service.start_to(address, &script);
    wait_until("it watches", SOON, || service.read("reported").contains("ready\t"));
    process
}

fn a_znode_is_followed_from_its_creation_to_its_deletion(service: &mut Service) {
    let _watch = watch(service, &service.server.address(), "/a");
    service.sh("znode create /a x; znode set /a y; znode create /a/b x; znode set /a/b y").ok();
    service.sh("znode rm -r /a").ok();
    wait_until_printed(
        service,
        "reported",
        &["ready /a", "created /a", "changed /a", "children /a", "children /a", "deleted /a"],
    );
}

fn changes_of_a_subtree_are_printed_as_lines_or_json(service: &mut Service) {
    service.sh("znode create -p '/a/b c' x").ok();
    let _watch = watch(service, &service.server.address(), "--recursive /a");
    let json = service.start("exec znode watch --initial --recursive --json /a > json");
    wait_until("it watches", SOON, || service.read("json").contains("ready"));
    service
        .sh("znode create /a/d x; znode create /a/d/e x; znode set '/a/b c' y; znode rm -r /a/d")
        .ok();
    wait_until_printed(
        service,
        "reported",
        &[
            "present /a",
            "present /a/b c",
            "ready /a",
            "created /a/d",
            "created /a/d/e",
            "changed /a/b c",
            "deleted /a/d/e",
            "deleted /a/d",
        ],
    );
    wait_until("the same as JSON", SOON, || service.read("json").lines().count() == 8);
    let stat = service.client().stat("/a/b c").expect("it is there");
    let line = format!(r#"{{"type":"changed","path":"/a/b c","zxid":"0x{:x}"}}"#, stat.mzxid.0);
    assert!(service.read("json").lines().any(|found| found == line), "{}", service.read("json"));
    drop(json);
}

fn changes_during_an_outage_are_found(service: &Service, is_expired: bool) {
    let proxy = Proxy::of(&service.server.address());
    service
        .sh("znode create -p /a/kept x; znode create -p /a/gone/deep x; znode create /a/new x")
        .ok();
    let watch = watch(service, proxy.address(), "--recursive /a");
    service.sh("znode create /a/before x").ok();
    wait_until("the last event", SOON, || service.read("reported").contains("before"));
    let before = printed(service, "reported").len();
    // If the server's event contains no zxid, it is requested after the event.
    pause(Duration::from_millis(500));
    proxy.fall_silent();
    service
        .sh("znode set /a/kept y; znode rm -r /a/gone; znode create /a/in x; znode rm /a/new; \
                znode create /a/new y")
        .ok();
    // The message appears when the watcher notices the loss. A session of 4 s expires within 8 s.
    let is_lost = || {
        let log = watch.log_text();
        log.matches("connection lost").count() > log.matches("reconnected after").count()
    };
    wait_until("it notices", SOON, is_lost);
    if is_expired {
        pause(Duration::from_secs(9));
    }
    proxy.speak();
    wait_until("it has compared", SOON, || !is_lost());
    wait_until("it prints the changes", SOON, || printed(service, "reported").len() >= before + 6);
    let mut found = printed(service, "reported").split_off(before);
    found.sort();
    assert_eq!(
        found,
        [
            "changed /a/kept",
            "created /a/in",
            "created /a/new",
            "deleted /a/gone",
            "deleted /a/gone/deep",
            "deleted /a/new",
        ]
    );
    let log = watch.log_text();
    assert!(log.contains("6 changes during the outage"), "{log}");
    assert_eq!(log.contains("new session"), is_expired, "{log}");
    service.sh("znode create /a/after x").ok();
    wait_until("events resume", SOON, || service.read("reported").contains("after"));
}

fn changes_during_a_short_outage_are_found(service: &mut Service) {
    changes_during_an_outage_are_found(service, false);
}

fn changes_while_the_session_expired_are_found(service: &mut Service) {
    changes_during_an_outage_are_found(service, true);
}

#[test]
fn changes_during_an_outage_of_zookeeper_are_found() {
    changes_during_an_outage_are_found(&Service::of(&mut DebianZooKeeper::start()), true);
}

fn a_restart_of_the_replica_is_an_outage(service: &mut Service) {
    let watch = watch(service, &service.server.address(), "/a");
    service.server.start_again();
    service.sh("znode create /a x").ok();
    wait_until_printed(service, "reported", &["ready /a", "created /a"]);
    wait_until("the reconnect is logged", SOON, || watch.log_text().contains("reconnected after"));
}

fn watch_exits_quietly_when_its_output_is_closed(service: &mut Service) {
    let ran = service.sh("set -o pipefail; znode watch --initial / | head -n 1");
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""), "{ran:?}");
}

fn a_command_runs_after_each_burst_of_changes(service: &mut Service) {
    let script = "exec znode watch --recursive --initial /a --exec sh -c 'echo run >> reported; \
                  echo \"$ZNODE_WATCH_EVENTS\" | cut -f1,2 >> reported; \
                  echo $ZNODE_WATCH_COUNT $ZNODE_WATCH_PATH >> reported; \
                  znode wait /go-on-$(grep -c run reported) --exists'";
    let mut watch = service.start(script);
    wait_until("the first run", SOON, || service.read("reported").ends_with("0 /a\n"));
    service.sh("znode create /a x; for n in 1 2 3 4 5; do znode set /a $n; done").ok();
    service.sh("znode create /a/b x; znode create /go-on-1 x").ok();
    wait_until("the second run", SOON, || service.read("reported").ends_with("7 /a\n"));
    service.sh("znode rm /a/b; znode create /go-on-2 x").ok();
    wait_until("the third run", SOON, || service.read("reported").ends_with("1 /a\n"));
    let expected = "run\n\n0 /a\nrun\nchanged\t/a\ncreated\t/a/b\n7 /a\nrun\ndeleted\t/a/b\n1 /a\n";
    assert_eq!(service.read("reported"), expected);
    // A signal ends the command and the watch.
    watch.signal(Signal::SIGTERM);
    assert!(watch.wait(SOON).is_some());
}

fn a_failed_command_is_reported_and_the_watch_continues(service: &mut Service) {
    let watch = service
        .start("exec znode watch -i /a --no-retry --exec sh -c 'echo run >> reported; exit 4'");
    wait_until("the first run", SOON, || watch.log_text().contains("failed with exit status 4\n"));
    service.sh("znode create /a x").ok();
    wait_until("the second run", SOON, || service.read("reported") == "run\nrun\n");
    service.sh("znode watch -i /a --exec no-such-program").says_only(69, &["no-such-program"]);
}

fn a_failed_command_runs_again_with_its_changes(service: &mut Service) {
    let script = "exec znode watch -ri /a --exec sh -c 'test ! -e broken && \
                  echo run $(echo \"$ZNODE_WATCH_EVENTS\" | cut -f2) >> reported'";
    let watch = service.start(script);
    service.wait_for_line("reported", "run");
    service.sh("touch broken; znode create /a x").ok();
    watch.wait_for_log("failed with exit status 1; retrying in 1 s");
    service.sh("znode create /a/b x").ok();
    watch.wait_for_log("retrying in 4 s");

    service.sh("rm broken").ok();
    service.wait_for_line("reported", "run /a /a/b");
    service.sh("znode create /a/c x").ok();
    service.wait_for_line("reported", "run /a/c");
    assert_eq!(service.sh("znode watch --retry /a").code, 2);
}

#[test]
fn the_markers_of_mounts_are_not_changes_of_the_tree() {
    let mut server = znodefs_tests::Znoded::start();
    let service = Service::of(&mut server);
    service.sh("znode create /zookeeper/znodefs-1-1 x").ok();
    let _watch = watch(&service, &service.server.address(), "--recursive /");
    service.sh("znode set /zookeeper/znodefs-1-1 y; znode create /znodefs-1-1 x").ok();
    wait_until("the change", SOON, || service.read("reported").contains("created\t/znodefs-1-1"));
    assert!(!service.read("reported").contains("/zookeeper/znodefs-"));
}

on_znoded![|server| &mut super::Service::of(server);
    a_znode_is_followed_from_its_creation_to_its_deletion,
    changes_of_a_subtree_are_printed_as_lines_or_json,
    a_restart_of_the_replica_is_an_outage,
    watch_exits_quietly_when_its_output_is_closed,
    a_command_runs_after_each_burst_of_changes,
    a_failed_command_is_reported_and_the_watch_continues,
    a_failed_command_runs_again_with_its_changes,
    changes_during_a_short_outage_are_found,
    changes_while_the_session_expired_are_found,
];
