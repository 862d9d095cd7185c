//! Appends to files that stay open.

use std::fs::File;
use std::io::{Read, Write};

use znodefs_tests::deadline::{Deadline, pause};
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::shell::has_uutils;
use znodefs_tests::{Background, Directory, Server, WireClient, Znoded, wait_until};

use super::{Daemon, QUIET, counter, events_of, everywhere, wait_for_value};
use crate::fixture::{Inotifywait, LIMIT, TwoMounts};

fn tail_follows_a_log_whose_close_is_reported_once(mounts: &mut TwoMounts) {
    let both = [&mounts.here, &mounts.there];
    let watching = both.map(|mount| Inotifywait::of(mount));
    let closes = || {
        let events = [0, 1].map(|side| events_of("log", &watching[side], both[1 - side]));
        events.map(|events| events.iter().filter(|event| *event == "CLOSE_WRITE").count())
    };
    let mut daemon = Daemon::start(&mounts.here, ">> log");
    daemon.say("first\n");
    wait_for_value(&mounts.there, "log", "first\n");
    let mut tails = both.map(|mount| Background::start(mount, "exec tail -f log"));
    // The tail of uutils 0.0.30 prints only whole lines.
    let unfinished = (!has_uutils()).then_some("no end");
    for text in ["second\n", "third\n"].into_iter().chain(unfinished) {
        daemon.say(text);
        for tail in &mut tails {
            wait_until(text, LIMIT, || tail.process().log_ends_with(&format!("\n{text}")));
        }
    }
    assert_eq!(closes(), [0, 0]);
    daemon.end();
    assert_eq!(closes(), [1, 1]);
    let acl = WireClient::connect(&mounts.server.address()).acl("/log");
    assert!(acl.iter().all(|entry| !entry.id.contains("interim")), "{acl:?}");
}

fn a_reader_that_stops_at_the_length_finds_the_next_line_after_its_event(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.there);
    let mut daemon = Daemon::start(&mounts.here, ">> log");
    let mut reader = None;
    for (events, line) in ["1\n", "2\n", "3\n"].into_iter().enumerate() {
        daemon.say(line);
        wait_until("the event", LIMIT, || watching.names_of("MODIFY").len() > events);
        let reader = reader.get_or_insert_with(|| File::open(mounts.there.join("log")).unwrap());
        let mut found = [0; 2];
        reader.read_exact(&mut found).unwrap();
        assert_eq!(found, line.as_bytes());
    }
    // `tail -n0 -f` reads nothing until the file has grown.
    drop(reader);
    let unread = File::open(mounts.there.join("log")).unwrap();
    daemon.say("4\n");
    wait_until("the new length", LIMIT, || unread.metadata().unwrap().len() == 8);
}

fn a_killed_mount_leaves_the_log_and_conceals_no_later_close(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.there);
    let mut daemon = Daemon::start(&mounts.here, ">> log");
    daemon.say("one\n");
    watching.wait_for("MODIFY log");
    mounts.here.process().kill();
    assert_eq!(mounts.there.sh("cat log").ok(), "one\n");
    mounts.znode(&["set", "/log", "two\n"]).ok();
    watching.wait_for("CLOSE_WRITE log");
}

fn blocks_of_two_machines_leave_whole_lines_and_no_close(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.here);
    let lines = |name| (0..1200).map(|number| format!("{name} {number:07}\n")).collect();
    let texts: [String; 2] = ["a", "b"].map(lines);
    let mut daemons = [&mounts.here, &mounts.there].map(|mount| Daemon::start(mount, ">> log"));
    let read = || mounts.here.sh("cat log").ok();
    for (start, end) in [(0, 4096), (4096, 8192), (8192, 12_000)] {
        daemons.iter_mut().zip(&texts).for_each(|(daemon, text)| daemon.say(&text[start..end]));
        wait_until("the whole lines", LIMIT, || read().lines().count() == 2 * (end / 10));
        pause(QUIET);
    }
    let log = read();
    for text in texts {
        let own = log.split_inclusive('\n').filter(|line| line.starts_with(&text[..1]));
        assert_eq!(own.collect::<String>(), text);
    }
    assert!(!events_of("log", &watching, &mounts.there).contains(&"CLOSE_WRITE".into()));
}

fn a_failed_commit_reaches_the_writer_at_its_next_call(mounts: &mut TwoMounts) {
    let mut log = File::options().create(true).append(true).open(mounts.here.join("log")).unwrap();
    mounts.there.sh("setfattr -n user.znode.acl -v world:anyone:ra log").ok();
    log.write_all(b"refused\n").unwrap();
    let process = mounts.here.process();
    wait_until("the failure", LIMIT, || process.log_text().contains("cannot commit an open file"));
    for _ in 0..2 {
        assert_eq!(log.write(b"refused\n").unwrap_err().raw_os_error(), Some(libc::EACCES));
    }
    // Without ADMIN, the mount cannot mark the value.
    mounts.there.sh("setfattr -n user.znode.acl -v world:anyone:rw log").ok();
    log.write_all(b"one\n").unwrap();
    log.write_all(b"two\n").unwrap();
    wait_for_value(&mounts.there, "log", "one\ntwo\n");
    let warning = "cannot mark a file as open";
    assert_eq!(process.wait_for_log(warning).matches(warning).count(), 1);
}

/// Lets a daemon write a line, and then runs logrotate(8) on the other mount.
fn rotate(mounts: &TwoMounts, method: &str) -> Daemon {
    let mut daemon = Daemon::start(&mounts.here, ">> log");
    daemon.say("before\n");
    wait_for_value(&mounts.there, "log", "before\n");
    let local = Directory::new();
    let rules = format!("{}/log {{\nrotate 1\n{method}\n}}\n", mounts.there.display());
    std::fs::write(local.join("rules"), rules).unwrap();
    let local = local.display();
    mounts.there.sh(&format!("cd {local}; /usr/sbin/logrotate --force --state state rules")).ok();
    daemon
}

fn logrotate_with_copytruncate_works_on_another_machine(mounts: &mut TwoMounts) {
    let mut daemon = rotate(mounts, "copytruncate");
    daemon.say("after\n");
    wait_for_value(&mounts.there, "log", "after\n");
    wait_for_value(&mounts.there, "log.1", "before\n");
    daemon.end();
}

fn logrotate_with_create_works_on_another_machine(mounts: &mut TwoMounts) {
    let mut daemon = rotate(mounts, "create");
    let version = four_letter_word_to(&mounts.server.address(), "srvr");
    if version.is_some_and(|text| text.contains("version: 3.8.")) {
        // Its events do not show a rename.
        let input = daemon.0.stdin.as_mut().unwrap();
        wait_until("the daemon has failed", LIMIT, || input.write(b"after\n").is_err());
    } else {
        daemon.say("after\n");
        wait_for_value(&mounts.there, "log.1", "before\nafter\n");
        daemon.end();
    }
    Daemon::start(&mounts.here, ">> log").say("reopened\n");
    wait_for_value(&mounts.there, "log", "reopened\n");
}

fn tail_from_the_end_notices_that_the_log_starts_again(mounts: &mut TwoMounts) {
    for (name, restart) in [("emptied", ": > emptied"), ("replaced", ": > t; mv t replaced")] {
        mounts.there.sh(&format!("seq 1000 > {name}")).ok();
        let script = format!("sync -d .; exec tail -c +3894 -F --sleep-interval=0.1 {name}");
        let mut tail = Background::start(&mounts.here, &script);
        let pid = tail.process().pid();
        wait_until("tail is at the end", LIMIT, || {
            let files = std::fs::read_dir(format!("/proc/{pid}/fdinfo")).unwrap().flatten();
            files
                .flat_map(|it| std::fs::read_to_string(it.path()))
                .any(|it| it.contains("\t3893\n"))
        });
        mounts.there.sh(&format!("{restart}; echo first >> {name}; echo second >> {name}")).ok();
        tail.wait_for("first");
        tail.wait_for("second");
    }
}

everywhere![
    tail_from_the_end_notices_that_the_log_starts_again,
    tail_follows_a_log_whose_close_is_reported_once,
    a_reader_that_stops_at_the_length_finds_the_next_line_after_its_event,
    a_killed_mount_leaves_the_log_and_conceals_no_later_close,
    blocks_of_two_machines_leave_whole_lines_and_no_close,
    a_failed_commit_reaches_the_writer_at_its_next_call,
    logrotate_with_copytruncate_works_on_another_machine,
    logrotate_with_create_works_on_another_machine,
];

#[test]
fn a_busy_log_costs_two_commits_a_second_and_an_idle_one_no_request() {
    let server = Znoded::start();
    let TwoMounts { here, there, .. } = TwoMounts::on(&server);
    let deadline = Deadline::after(3 * LIMIT);
    let mut daemon = Daemon::start(&here, ">> log");
    let mut lines = 0;
    while counter(&here, "commits") < 4 && !deadline.has_passed() {
        daemon.say("line\n");
        lines += 1;
    }
    let elapsed = 3 * LIMIT - deadline.remaining();
    assert!(elapsed.as_millis() >= 1900 && !deadline.has_passed(), "{elapsed:?}");
    wait_for_value(&there, "log", &"line\n".repeat(lines));
    let requests = counter(&here, "requests_sent");
    pause(QUIET);
    assert_eq!(counter(&here, "requests_sent"), requests);
}

#[test]
fn with_nostream_appends_wait_for_the_close() {
    let server = Znoded::start();
    let mount = server.mount(&["-o", "nostream"]);
    let mut daemon = Daemon::start(&mount, ">> log");
    daemon.say("line\n");
    pause(QUIET);
    assert_eq!(mount.sh("cat log").ok(), "");
    daemon.end();
    assert_eq!(mount.sh("cat log").ok(), "line\n");
}

#[test]
fn a_log_that_another_host_compresses_fails_no_call_of_its_writer() {
    let server = Znoded::start();
    // No line is committed while gzip reads the file.
    let [mut here, there] = [&["-o", "nostream"][..], &[]].map(|options| server.mount(options));
    let script = format!(
        "import logging, logging.handlers, os, subprocess
logging.raiseExceptions = True
handler = logging.handlers.WatchedFileHandler('log')
logging.basicConfig(handlers=[handler], format='%(message)s')
daemon = os.open('log', os.O_WRONLY | os.O_APPEND)
for round in range(3):
    logging.error('before')
    os.fsync(handler.stream.fileno())
    logging.error('buffered')
    subprocess.run('sync -d .; mv log log.1; gzip -f log.1', shell=True, check=True, cwd='{}')
    subprocess.run(['sync', '.'], check=True)
    logging.error('after')
    os.write(daemon, b'nowhere')
os.close(daemon)",
        there.display()
    );
    let ran = here.shell().variable("SCRIPT", script).sh("python3 -c \"$SCRIPT\" 2>&1; cat log");
    assert_eq!(ran.ok(), "after\n");
    assert!(there.sh("zcat log.1.gz").ok().starts_with("after\nbefore\n"));
    here.process().wait_for_log("has removed an open log");
}

#[test]
fn a_large_and_busy_log_is_a_problem_and_not_downloaded_for_each_line() {
    let server = Znoded::start();
    let mut writer = server.mount(&[]);
    let reader = server.mount(&["-o", "stale=1h"]);
    writer.sh("head -c 500000 /dev/zero > log").ok();
    reader.sh("sync -d .; cat log > /dev/null").ok();
    assert_eq!(writer.sh("cat @status/problems").ok(), "");
    for _ in 0..6 {
        writer.sh("echo line >> log").ok();
        reader.sh("sync -d .").ok();
        wait_until("it is refreshed", LIMIT, || counter(&reader, "stale_refreshes") == 0);
    }
    let problem = "appends to /log are expensive";
    assert!(writer.sh("cat @status/problems").ok().contains(problem));
    assert_eq!(writer.process().wait_for_log(problem).matches(problem).count(), 1);
    assert!(counter(&reader, "stale_bytes") < 100_000, "it has fetched the last value");
    assert_eq!(reader.sh("tail -c 5 log; wc -c < log").ok(), "line\n500030\n");
}
