//! What watchers and readers on both mounts end up with while a program keeps a file open.

mod limits;
mod logs;
mod redirections;
mod take_over;

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use znodefs_tests::process::die_with_this_thread;
use znodefs_tests::{Background, Mount, wait_for, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts};

/// How long a test waits for something that must not happen: twice the delay of a timed commit.
const QUIET: Duration = Duration::from_millis(1200);

/// Turns functions of [`TwoMounts`] into tests on both servers and in production.
macro_rules! everywhere {
    ($($name:ident),* $(,)?) => {
        $crate::fixture::on_both_servers![$($name),*];
        znodefs_tests::in_production![|servers| &mut super::TwoMounts::on(servers); $($name),*];
    };
}

use everywhere;

/// A program that copies its input to a file.
struct Daemon(Child);

impl Daemon {
    fn start(mount: &Mount, redirection: &str) -> Daemon {
        let mut command = Command::new("bash");
        // Not cat: that of uutils calls splice(2), which `/proc/PID/io` does not count.
        let copy = "import os\nwhile data := os.read(0, 1 << 17): os.write(1, data)\nos.close(1)";
        command.arg("-c").arg(format!("exec /usr/bin/python3 -BISc '{copy}' {redirection}"));
        command.current_dir(&**mount).stdin(Stdio::piped());
        die_with_this_thread(&mut command);
        Daemon(command.spawn().unwrap())
    }

    /// Returns when the program has written the text.
    fn say(&mut self, text: &str) {
        let before = self.bytes_written();
        self.0.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
        wait_until("the write", LIMIT, || self.bytes_written() >= before + text.len());
    }

    fn bytes_written(&self) -> usize {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", self.0.id())).unwrap();
        counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap()
    }

    fn end(mut self) {
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn wait_for_value(mount: &Mount, name: &str, expected: &str) {
    let read = || std::fs::read_to_string(mount.join(name)).ok();
    wait_for(LIMIT, || read().filter(|found| found == expected));
    assert_eq!(read().as_deref(), Some(expected), "{name}");
}

/// Returns the events of a file that were reported before a later remote change.
fn events_of(name: &str, watching: &Inotifywait, other: &Mount) -> Vec<String> {
    let end = other.sh("name=$(mktemp -u end-XXXXXX); mkdir $name; echo $name").ok();
    let events = watching.wait_for(&format!("CREATE,ISDIR {}", end.trim()));
    let kinds = events.iter().filter_map(|event| event.strip_suffix(name)?.strip_suffix(' '));
    kinds.map(str::to_string).collect()
}

fn counter(mount: &Mount, name: &str) -> usize {
    let stats = std::fs::read_to_string(mount.join("@status/stats")).unwrap();
    stats.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

fn watchers_that_read_at_each_event_end_with_the_newest_value(mounts: &mut TwoMounts) {
    let watchers = [
        "exec inotifywait -m -e modify f > >(while read -r _; do cat f; done)",
        "exec inotifywait -m -e close_write f > >(while read -r _; do cat f; done)",
        "exec node -e \"fs.watch('f', () => process.stdout.write(fs.readFileSync('f')));
                        console.log('Watches established.')\"",
    ];
    let writers = [
        "echo N > f",
        "{ echo N; sleep 0.1; } > f",
        "{ /bin/echo N & } > f; wait",
        "{ echo N; sleep 0.1; } >> f",
    ];
    mounts.here.sh("echo old > f").ok();
    wait_for_value(&mounts.there, "f", "old\n");
    for watcher in watchers {
        let both = [&mounts.here, &mounts.there].map(|mount| Background::start(mount, watcher));
        for watcher in &both {
            watcher.wait_for("Watches established.");
        }
        for (number, writer) in writers.repeat(5).iter().enumerate() {
            mounts.here.shell().sh(&writer.replace('N', &number.to_string())).ok();
            for watcher in &both {
                watcher.wait_for(&number.to_string());
            }
        }
    }
}

fn only_a_write_that_was_looked_at_too_early_gets_another_event(mounts: &mut TwoMounts) {
    for (name, look, expected) in [("a", "true", 1), ("b", "cat", 2), ("c", "stat", 2)] {
        mounts.here.sh(&format!("echo old > {name}")).ok();
        let watching = Inotifywait::of(&mounts.here);
        let mut writer = Daemon::start(&mounts.here, &format!("1<> {name}"));
        writer.say("new\n");
        watching.wait_for(&format!("MODIFY {name}"));
        mounts.here.sh(&format!("{look} {name}")).ok();
        writer.end();
        let mut events = events_of(name, &watching, &mounts.there);
        events.sort();
        assert_eq!(events, ["CLOSE_WRITE", "MODIFY", "MODIFY"][..=expected], "{look}");
    }
}

fn a_locked_pid_file_is_seen_while_its_daemon_runs(mounts: &mut TwoMounts) {
    let openings = [
        "f = open('pid', 'w'); fcntl.flock(f, fcntl.LOCK_EX)",
        "f = open('pid', 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); f.read(); f.seek(0); f.truncate()",
        "f = open('pid', 'a+'); fcntl.flock(f, fcntl.LOCK_EX); f.truncate(0)",
        "os.remove('pid'); f = open('pid@fd', 'w')",
    ];
    for opening in openings {
        let script = format!(
            "exec python3 -c \"import fcntl, os, signal; {opening}; \
             f.write(str(os.getpid())); f.flush(); signal.pause()\""
        );
        let mut daemon = Background::start(&mounts.here, &script);
        let pid = daemon.process().pid().to_string();
        wait_for_value(&mounts.there, "pid", &pid);
        wait_for_value(&mounts.here, "pid", &pid);
    }
}

everywhere![
    watchers_that_read_at_each_event_end_with_the_newest_value,
    only_a_write_that_was_looked_at_too_early_gets_another_event,
    a_locked_pid_file_is_seen_while_its_daemon_runs,
];

#[test]
fn a_slow_redirection_stays_one_value_and_is_logged_once() {
    let server = znodefs_tests::Znoded::start();
    let TwoMounts { mut here, there, .. } = TwoMounts::on(&server);
    here.sh("echo old > f").ok();
    let mut writer = Daemon::start(&here, "> f");
    writer.say("one\n");
    let mut warnings = || here.process().log_text().matches("write a log with >>").count();
    wait_until("the warning", 2 * LIMIT, || warnings() > 0);
    writer.say("two\n");
    znodefs_tests::deadline::pause(QUIET);
    assert_eq!(there.sh("cat f").ok(), "old\n");
    writer.end();
    wait_for_value(&there, "f", "one\ntwo\n");
    assert_eq!(warnings(), 1);
}

#[test]
fn only_the_last_close_of_a_shell_descriptor_is_reported() {
    let server = znodefs_tests::Znoded::start();
    let TwoMounts { here, there, .. } = TwoMounts::on(&server);
    here.sh("echo old > f").ok();
    let watching = Inotifywait::of(&there);
    let script = "exec 3> f; echo a >&3; mkdir first; until [ -e go ]; do sleep 0.1; done
        echo b >&3; exec 3>&-; mkdir last; exec sleep 1000";
    let _writer = znodefs_tests::Background::start(&here, script);
    watching.wait_for("CREATE,ISDIR first");
    assert_eq!((watching.names_of("CLOSE_WRITE").len(), &*there.sh("cat f").ok()), (0, "a\n"));
    there.sh("mkdir go").ok();
    watching.wait_for("CREATE,ISDIR last");
    assert_eq!(watching.names_of("CLOSE_WRITE"), ["f"]);
    assert_eq!(there.sh("cat f").ok(), "a\nb\n");
}
