//! The order of system calls: a client gets its reply only after the record is synced, and each
//! name that leads to it.

use std::path::Path;
use std::time::Duration;

use znodefs_tests::{
    Directory, Feature, Process, WireClient, Znoded, free_port, server, wait_until,
};

use crate::SEGMENTS;
use crate::trace::{Call, Unsynced, calls, traced};

const LIMIT: Duration = Duration::from_secs(60);
const WRITES: usize = 12;

fn is_reply(call: &Call) -> bool {
    matches!(call, Call::Write(to, data) if to.is_relative() && data.contains("/marked"))
}

/// Traces a new replica while a client fills several segments.
fn trace_writes(directories: &str) -> Vec<Call> {
    let (home, port) = (Directory::new(), free_port());
    let settings = format!("clientPort={port}\nclientPortAddress=127.0.0.1\n{SEGMENTS}");
    std::fs::write(home.join("zoo.cfg"), settings + directories).unwrap();
    let trace = home.join("trace");
    let mut command = traced(&Znoded::command(&home, port), &trace);
    let _process = Process::spawn(&mut command, &home.join("znoded.log"));
    wait_until("the replica serves", LIMIT, || server::is_serving(port));

    let mut client = WireClient::connect(&format!("127.0.0.1:{port}"));
    for number in 0..WRITES {
        client.create(&format!("/marked-{number}"), Some(&[b'x'; 20_000]));
    }
    let replies = || calls(&trace).into_iter().filter(is_reply).count();
    wait_until("the trace is written", LIMIT, || replies() == WRITES);
    calls(&trace)
}

fn check_replies(disk: &Path, calls: &[Call]) {
    let (mut unsynced, mut segments, mut replies) = (Unsynced::default(), Vec::new(), 0);
    for call in calls {
        match call {
            // It frees the unused space of a finished segment.
            Call::Truncate(_) => continue,
            _ if is_reply(call) => {
                replies += 1;
                assert_eq!(segments.len(), replies, "each reply follows its record");
                unsynced.assert_durable(disk, "a reply");
            }
            Call::Write(segment, data) if data.contains("/marked") => segments.push(segment),
            _ => {}
        }
        unsynced.apply(call);
    }

    segments.dedup();
    assert!(segments.len() > 1 && segments[0].starts_with(disk), "{segments:?}");
}

#[test]
fn the_log_is_synced_before_the_reply_is_sent() {
    if !Feature::Tracing.is_available() {
        return;
    }
    for directories in ["dataDir=@/new/data\n", "dataDir=@/data\ndataLogDir=@/new/log\n"] {
        let directory = Directory::new();
        let disk = directory.canonicalize().unwrap();
        check_replies(&disk, &trace_writes(&directories.replace('@', disk.to_str().unwrap())));
    }
}
