//! Bursts of ten thousand changes: watchers see the final state, memory is bounded, and nothing
//! hangs.

use std::path::Path;
use std::time::Duration;

use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, ErrorCode};
use znodefs_tests::deadline::pause;
use znodefs_tests::{Mount, WireClient, on_znoded, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts};

const CHANGES: usize = 10_000;

/// The maximum number of pending requests.
const WINDOW: usize = 500;

/// The maximum increase of memory during a burst in KiB, without optimization.
const MEMORY_MAX_KIB: u64 = 200 << 10;

/// Sends the requests, many at a time. If a member of an ensemble closes the connection, the next
/// one gets those again whose outcome is unknown.
fn send_all(servers: &str, requests: &[Request<'_>]) {
    let mut members = servers.split(',').cycle();
    let mut client = None;
    for window in requests.chunks(WINDOW) {
        let mut is_repeated = false;
        wait_until("a server answers the requests", 4 * LIMIT, || {
            let connect = || WireClient::try_connect(members.next().expect("a cycle"));
            let connected = client.take().map_or_else(connect, Ok);
            match connected.and_then(|connected| send_window(connected, window, is_repeated)) {
                Ok(connected) => client = Some(connected),
                Err(error) => assert!(servers.contains(','), "{error}"),
            }
            is_repeated = true;
            client.is_some()
        });
    }
}

fn send_window(
    mut client: WireClient,
    window: &[Request<'_>],
    is_repeated: bool,
) -> std::io::Result<WireClient> {
    for answer in client.try_call_all(window)? {
        match answer {
            Err(ErrorCode::NodeExists | ErrorCode::NoNode) if is_repeated => {}
            answer => drop(answer.expect("a change")),
        }
    }
    Ok(client)
}

/// Waits until `count` reaches [`CHANGES`], for as long as it grows.
#[track_caller]
fn wait_for_all(what: &str, count: impl Fn() -> usize) {
    let mut seen = 0;
    while seen < CHANGES {
        wait_until(&format!("more than {seen} {what}"), 4 * LIMIT, || {
            // Counting takes CPU from the mount.
            pause(Duration::from_millis(200));
            count() > seen
        });
        seen = count();
    }
}

fn create<'a>(path: &'a str) -> Request<'a> {
    let data = Some(b"x".as_slice().into());
    Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
}

/// Returns the peak memory of the process in KiB.
fn memory_peak(mount: &mut Mount) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", mount.process().pid()));
    let status = status.expect("the process");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("its peak");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

/// Checks that the mount releases the memory after a burst.
fn check_afterwards(mounts: &mut TwoMounts) {
    // Its server may have been restarted a moment ago.
    let is_connected = || mounts.here.sh("cat @status/state").ok() == "connected\n";
    wait_until("the mount is connected", LIMIT, is_connected);
    let peak = memory_peak(&mut mounts.here);
    assert!(peak < MEMORY_MAX_KIB, "{peak} KiB");
}

fn count(events: &[String], start: &str) -> usize {
    events.iter().filter(|event| event.starts_with(start)).count()
}

fn the_last_of_ten_thousand_values_of_a_file_is_reported(mounts: &mut TwoMounts) {
    WireClient::connect(&mounts.server.address()).create("/f", Some(b"first"));
    let watching = Inotifywait::of(&mounts.here);
    let values: Vec<_> = (1..=CHANGES).map(|number| number.to_string()).collect();
    let set = |value: &String| Request::SetData {
        path: "/f",
        data: Some(value.clone().into()),
        version: -1,
    };
    send_all(&mounts.server.address(), &values.iter().map(set).collect::<Vec<_>>());
    let seen = || std::fs::read_to_string(mounts.here.join("f")).expect("the file");
    let last = CHANGES.to_string();
    wait_until("the last value is read", LIMIT, || seen() == last);
    // A program that reads after the last event gets the last value.
    mounts.there.sh("touch last").ok();
    let events = watching.wait_for("CREATE last");
    assert!(count(&events, "MODIFY f") > 0, "{events:?}");
    check_afterwards(mounts);
}

fn ten_thousand_new_files_are_each_reported_once(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir d").ok();
    let watching = Inotifywait::of(&mounts.here.join("d"));
    let paths: Vec<_> = (0..CHANGES).map(|number| format!("/d/f{number:05}")).collect();
    send_all(&mounts.server.address(), &paths.iter().map(|path| create(path)).collect::<Vec<_>>());
    let reported = || count(&watching.events(), "CREATE f");
    wait_for_all("creations", reported);
    let names = std::fs::read_dir(mounts.here.join("d")).expect("the directory").count();
    assert_eq!((reported(), names), (CHANGES, CHANGES));
    let delete = |path: &String| -> Request<'static> {
        Request::Delete { path: path.clone().leak(), version: -1 }
    };
    send_all(&mounts.server.address(), &paths.iter().map(delete).collect::<Vec<_>>());
    wait_for_all("deletions", || count(&watching.events(), "DELETE f"));
    assert_eq!(std::fs::read_dir(mounts.here.join("d")).expect("the directory").count(), 0);
    check_afterwards(mounts);
}

fn a_file_recreated_five_thousand_times_exists_at_the_end(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir d").ok();
    let watching = Inotifywait::of(&mounts.here.join("d"));
    let pair = || [create("/d/n"), Request::Delete { path: "/d/n", version: -1 }];
    let mut requests: Vec<_> = (0..CHANGES / 2).flat_map(|_| pair()).collect();
    requests.push(create("/d/n"));
    send_all(&mounts.server.address(), &requests);
    mounts.there.sh("touch d/last").ok();
    let events = watching.wait_for("CREATE last");
    let last = events.iter().rfind(|event| event.starts_with("CREATE n") || *event == "DELETE n");
    assert_eq!(last.map(String::as_str), Some("CREATE n"), "{events:?}");
    assert_eq!(mounts.here.sh("cat d/n; ls d").ok(), "xlast\nn\n");
    WireClient::connect(&mounts.server.address()).delete("/d/n").expect("it is there");
    watching.wait_for("DELETE n");
    let is_gone = |path: &Path| !path.exists();
    wait_until("it is gone", LIMIT, || is_gone(&mounts.here.join("d/n")));
    check_afterwards(mounts);
}

on_znoded![|server| &mut super::TwoMounts::on(server);
    the_last_of_ten_thousand_values_of_a_file_is_reported,
    ten_thousand_new_files_are_each_reported_once,
    a_file_recreated_five_thousand_times_exists_at_the_end,
];
