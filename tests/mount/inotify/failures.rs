//! Processes that are killed, and servers that fail, during changes.

use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use znodefs_tests::{Mount, Server, Shell, Znoded, on_znoded, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts};

/// Returns the helper of a mount process.
fn helper_of(mount: &mut Mount) -> Option<Pid> {
    let parent = mount.process().pid().to_string();
    let mut command = Command::new("pgrep");
    command.args(["-P", &parent, "-x", "znode-replay"]);
    let found = Shell::new(Path::new("/")).run(&mut command);
    found.stdout.trim().parse().ok().map(Pid::from_raw)
}

fn a_killed_helper_is_restarted_without_missing_changes(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.here);
    for round in 0..5 {
        let helper = helper_of(&mut mounts.here).expect("a helper");
        std::thread::scope(|scope| {
            let there = &mounts.there;
            let script = format!("for n in $(seq 1 60); do : > f{round}-$n; done");
            let writer = scope.spawn(move || there.sh(&script).ok());
            std::thread::sleep(Duration::from_millis(60));
            kill(helper, Signal::SIGKILL).expect("a helper to kill");
            writer.join().expect("the writer");
        });
        watching.wait_for(&format!("CREATE f{round}-60"));
        wait_until("the helper is restarted", LIMIT, || {
            helper_of(&mut mounts.here).is_some_and(|found| found != helper)
        });
    }
    let listed = || mounts.here.sh("ls | grep -c ^f").ok();
    wait_until("every file is listed", LIMIT, || listed().trim() == "300");
    let reported =
        || watching.events().iter().filter(|event| event.starts_with("CREATE f")).count();
    wait_until("all creations", LIMIT, || reported() >= 300);
}

fn watchers_of_a_deleted_znode_are_woken_although_it_has_a_successor(mounts: &mut TwoMounts) {
    let helper = helper_of(&mut mounts.here).expect("a helper");
    for (name, create, successor_is_local) in
        [("a", "mkdir", false), ("b", "mkdir", true), ("c", "touch", false), ("d", "touch", true)]
    {
        mounts.here.sh(&format!("{create} {name}")).ok();
        let watching = Inotifywait::without_subdirectories(&mounts.here.join(name));
        kill(helper, Signal::SIGSTOP).expect("a helper to stop");
        mounts.there.sh(&format!("sync -d .; rm -r {name}")).ok();
        let gone = format!("sync -d .; while test -e {name}; do sleep 0.01; done");
        mounts.here.sh(&gone).ok();
        let creator = if successor_is_local { &mounts.here } else { &mounts.there };
        creator.sh(&format!("{create} {name}")).ok();
        mounts.here.sh(&format!("sync -d .; stat {name}")).ok();
        kill(helper, Signal::SIGCONT).expect("a helper to continue");
        wait_until("the deletion is reported", LIMIT, || {
            watching.events().iter().any(|event| event.starts_with("DELETE_SELF"))
        });
        mounts.here.sh(&format!("test -e {name}")).ok();
    }
}

#[test]
fn killing_a_mount_during_replay_blocks_no_process() {
    let server = Znoded::start();
    let there = Mount::of(&server.address(), &[]);
    for _ in 0..4 {
        let mut here = Mount::of(&server.address(), &[]);
        let watching = Inotifywait::of(&here);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| there.sh("for n in $(seq 1 150); do : > n; rm n; done"));
            watching.wait_for("CREATE n");
            let helper = helper_of(&mut here).expect("a helper");
            here.process().kill();
            let gone = || !Path::new(&format!("/proc/{helper}")).exists();
            wait_until("the helper is gone", LIMIT, gone);
            writer.join().expect("the writer").ok();
        });
        let error = std::fs::metadata(&*here).expect_err("a dead mount");
        assert_eq!(error.raw_os_error(), Some(libc::ENOTCONN), "{error}");
    }
}

fn the_directory_below_the_mount_is_never_changed(mounts: &mut TwoMounts) {
    let underneath = mounts.here.to_path_buf();
    let watching = Inotifywait::of(&mounts.here);
    mounts.there.sh("touch precious; mkdir directory").ok();
    watching.wait_for("CREATE,ISDIR directory");
    // The open root keeps the detached mount alive.
    let root = std::fs::File::open(&underneath).expect("the root of the mount");
    let detached = format!("/proc/{}/fd/{}", std::process::id(), root.as_raw_fd());
    let lazily = format!("umount -l {}", underneath.display());
    Shell::new(Path::new("/")).sh(&lazily).ok();
    std::fs::write(underneath.join("precious"), "data").expect("a file underneath");
    std::fs::create_dir(underneath.join("directory")).expect("a directory underneath");
    mounts.there.sh("rm precious; rmdir directory; touch new").ok();
    let stats = format!("sync -d {detached}/. && cat {detached}/@status/stats");
    wait_until("the changes are replayed", LIMIT, || {
        Shell::new(Path::new("/")).sh(&stats).ok().contains("queued_changes 0\n")
    });
    let names = Shell::new(&underneath).sh("ls; cat precious").ok();
    assert_eq!(names, "directory\nprecious\ndata");
    std::fs::remove_file(underneath.join("precious")).expect("it is still there");
    std::fs::remove_dir(underneath.join("directory")).expect("it is still there");
}

on_znoded![|server| &mut super::TwoMounts::on(server);
    a_killed_helper_is_restarted_without_missing_changes,
    the_directory_below_the_mount_is_never_changed,
    watchers_of_a_deleted_znode_are_woken_although_it_has_a_successor,
];
