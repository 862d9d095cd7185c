//! `znode demo`: how it starts, refuses to start, and stops.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::ports::free_range;
use znodefs_tests::reaper::Reaper;
use znodefs_tests::{Directory, Process, Ran, Shell, binary, mount_table, wait_until};

/// Longer than the limits of the demo itself, whose messages say more.
pub const LIMIT: Duration = Duration::from_secs(90);
const PORTS: u16 = 9;

/// An empty directory outside the source tree, and the ports for a demo in it.
pub struct Place {
    reapers: [Reaper; 2],
    pub directory: Directory,
    pub port: u16,
}

impl Place {
    pub fn new() -> Place {
        let directory = Directory::new();
        let reapers = ["a", "b"].map(|name| Reaper::of(&directory.join("znodefs-demo").join(name)));
        Place { reapers, directory, port: free_range(PORTS) }
    }

    fn command(&self, znode: &Path) -> Command {
        let mut command = Command::new(znode);
        command.args(["demo", "--port", &self.port.to_string()]).current_dir(&self.directory);
        command
    }

    /// Starts a demo, and waits for its instructions.
    pub fn start(&self) -> Process {
        self.start_with(&[])
    }

    pub fn start_with(&self, arguments: &[&str]) -> Process {
        let log = self.directory.join("output");
        std::fs::write(&log, "").unwrap();
        let mut demo = Process::spawn(self.command(&binary("znode")).args(arguments), &log);
        wait_until("the demo has started", LIMIT, || {
            assert_eq!(demo.exit_status(), None);
            demo.log_text().contains("Ctrl-C")
        });
        demo
    }

    /// Stops a demo, and checks that it leaves nothing running or mounted.
    #[track_caller]
    pub fn stop(&self, mut demo: Process) {
        assert!(demo.terminate(LIMIT).success());
        assert!(!demo.log_text().contains("killing"));
        assert!(self.is_clean());
    }

    /// Runs a demo that is expected to fail.
    fn run(&self, znode: &Path) -> Ran {
        Shell::new(&self.directory).time_limit(LIMIT).run(&mut self.command(znode))
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> Ran {
        Shell::new(&self.directory).sh(script)
    }

    fn is_clean(&self) -> bool {
        let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
        !mount_table::is_anything_mounted_below(&self.directory)
            && (self.port..self.port + PORTS).all(is_free)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if mount_table::is_anything_mounted_below(&self.directory) {
            self.reapers.iter_mut().for_each(Reaper::reap);
        }
    }
}

#[test]
fn the_instructions_work_and_the_data_stays_for_the_next_start() {
    let place = Place::new();
    let demo = place.start();
    let output = demo.log_text();
    let commands: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    // A reader is slower than the replication.
    let printed = place.sh(&commands.join(" && sync -d b && ")).ok();
    assert!(printed.starts_with("hello\n"), "{printed}");
    let steal = "cd znodefs-demo && mkdir a/run/job && sync -d b && rmdir b/run/job";
    place.sh(steal).fails("Operation not permitted");
    assert_eq!(printed.matches(" follower ").count(), 2, "{printed}");

    let as_superuser = ". znodefs-demo/env; env | grep -c ^ZNODE_; stat -c %a admin.*
        for command in verify transfer-leader clients; do
            ZNODE_CONFIG=admin.conf znode ensemble $command >/dev/null || exit
        done";
    assert_eq!(place.sh(as_superuser).ok(), "1\n600\n600\n");

    let second = place.run(&binary("znode"));
    second.says_only(1, &["already running", &format!("'kill {}'", demo.pid())]);

    // A busy mount and a suspended replica do not keep it from stopping.
    let _busy = std::fs::File::open(place.directory.join("znodefs-demo/a")).unwrap();
    place.sh("kill -STOP $(cat znodefs-demo/replica1.pid)").ok();
    place.stop(demo);
    let demo = place.start();
    assert_eq!(place.sh("cat znodefs-demo/b/greeting").ok(), "hello\n");
    place.stop(demo);
}

#[test]
fn nothing_is_left_after_the_demo_or_a_mount_was_killed() {
    let place = Place::new();
    let demo = place.start();
    demo.signal(Signal::SIGKILL);
    wait_until("the replicas and mounts have stopped", LIMIT, || place.is_clean());

    let demo = place.start();
    place.sh("kill -KILL $(cat znodefs-demo/a.pid)").ok();
    wait_until("the demo reports it", LIMIT, || demo.log_text().contains("mount a has exited"));
    place.stop(demo);
}

#[test]
fn a_demo_that_cannot_start_says_why_and_leaves_nothing_running() {
    let place = Place::new();
    let znode = binary("znode");
    place.sh("mkdir znodefs-demo && echo mine > znodefs-demo/env").ok();
    place.run(&znode).says_only(1, &["'znodefs-demo'", "contains other files"]);
    assert_eq!(place.sh("cat znodefs-demo/* && rm -r znodefs-demo").ok(), "mine\n");

    let last = place.port + PORTS - 1;
    let listener = TcpListener::bind(("127.0.0.1", last)).unwrap();
    place.run(&znode).says_only(1, &[&format!("port {last}"), "in use", "--port"]);
    drop(listener);

    // The first mount works by then.
    place.sh("mkdir znodefs-demo/b && touch znodefs-demo/b/file").ok();
    place.run(&znode).says_only(1, &["not empty", "b.log"]);
    assert!(place.is_clean());

    place.sh(&format!("cp {} .", znode.display())).ok();
    place.run(&place.directory.join("znode")).says_only(1, &["znoded not found in"]);
}
