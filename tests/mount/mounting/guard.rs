//! The guard protects a mount whose process dies in any way.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use znodefs_tests::deadline::Deadline;
use znodefs_tests::{
    Background, Feature, Mount, Process, Proxy, Server, Shell, WireClient, Znoded, wait_until,
};

use crate::{LIMIT, Place, process, processes, send, wait_until_ended};

/// Kernels differ in the error of a dead mount, so `scripts/campaigns/test-kernels` runs this too.
#[test]
fn a_killed_mount_is_replaced() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    place.sh("echo kept > $MNT/f").ok();
    send(process("znode-mount", &place.mountpoint), Signal::SIGKILL);
    wait_until("every call fails", LIMIT, || place.is_dead());

    place.mount(&[&server.address()]).ok();
    assert_eq!(place.sh("cat $MNT/f").ok(), "kept\n");
    place.sh("umount $MNT").ok();
    assert!(!place.is_mounted(), "no dead mount is left below");
    wait_until_ended("znode-guard", &place.mountpoint);
}

/// After a lost connection the mount expires the names in `d`, for which the kernel needs the lock that
/// the lookup holds.
#[test]
fn a_killed_mount_ends_while_a_notification_waits_for_a_lookup() {
    // Others need fusectl for that.
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mut mount = Mount::of(link.address(), &["-o", "hard"]);
    WireClient::connect(&server.address()).create("/d", None);
    mount.sh("sync -d .; touch d/known").ok();
    link.fall_silent();
    let mut lookup =
        Background::start(Path::new("/"), &format!("exec stat {}/d/unknown", mount.display()));
    let has_thread = |process: u32, lines: &[&str]| {
        let threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
        let mut all =
            threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("status")));
        all.any(|status| lines.iter().all(|line| status.contains(line)))
    };
    let is_asleep = ["Name:\tstat\n", "State:\tS"];
    wait_until("the lookup waits", LIMIT, || has_thread(lookup.process().pid(), &is_asleep));
    link.cut();
    wait_until("the mount waits", LIMIT, || has_thread(mount.process().pid(), &["State:\tD"]));

    mount.restart(Signal::SIGKILL, &[&server.address()]);
    assert_ne!(lookup.code(), 0);
    assert_eq!(mount.sh("ls d").ok(), "known\n");
}

/// Programs continue while the mount process is repeatedly killed and restarted. None of their
/// writes may reach the directory below the mount.
#[test]
fn a_killed_mount_never_exposes_the_directory_below() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let deadline = Deadline::after(6 * LIMIT);
            let names = (0..).map(|number: u32| place.mountpoint.join(number.to_string()));
            let names =
                names.take_while(|_| !stop.load(Ordering::Relaxed) && !deadline.has_passed());
            names.filter(|name| std::fs::create_dir(name).is_ok()).count()
        });
        for _ in 0..5 {
            send(process("znode-mount", &place.mountpoint), Signal::SIGKILL);
            wait_until("every call fails", LIMIT, || place.is_dead());
            place.mount(&[&server.address()]).ok();
            let count = || WireClient::connect(&server.address()).children("/").len();
            let before = count();
            wait_until("the writer continues", LIMIT, || count() > before);
        }
        stop.store(true, Ordering::Relaxed);
        let made = writer.join().unwrap();
        let children = WireClient::connect(&server.address()).children("/").len();
        // ZooKeeper has its own child, and the reply to the last call before a kill is lost.
        assert!((made..=made + 6).contains(&children), "{made} made, {children} there");
    });
    place.sh("umount $MNT").ok();
    assert!(!place.is_mounted(), "no dead mount is left below");
    assert_eq!(std::fs::read_dir(&place.mountpoint).unwrap().count(), 0, "written below");
    wait_until_ended("znode-guard", &place.mountpoint);
}

#[test]
fn watchers_are_notified_when_the_mount_process_was_killed() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    let mut watching = Command::new("inotifywait");
    watching.args(["--event", "unmount"]).arg(&place.mountpoint);
    let mut watching = Process::spawn(&mut watching, &place.directory.join("inotifywait.log"));
    wait_until("it watches", LIMIT, || watching.log_text().contains("established"));
    send(process("znode-mount", &place.mountpoint), Signal::SIGKILL);
    watching.wait(LIMIT).expect("it ends");
    assert!(watching.log_text().contains("UNMOUNT"), "{}", watching.log_text());
    assert!(place.is_dead());
}

#[test]
fn a_process_blocked_on_a_killed_mount_gets_an_error() {
    if !Feature::WaitChannel.is_available() {
        return;
    }
    let mut server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &["-o", "timeout=60"]);
    mount.sh("echo x > f").ok();
    server.process().signal(Signal::SIGSTOP);
    let shell = Shell::new(Path::new("/")).time_limit(LIMIT);
    let script = format!("ls {}", mount.display());
    let ran = std::thread::scope(|scope| {
        let blocked = scope.spawn(|| shell.sh(&script));
        wait_until("the reader waits in the kernel", LIMIT, || is_anybody_waiting(&script));
        mount.process().signal(Signal::SIGKILL);
        blocked.join().unwrap()
    });
    assert_ne!(ran.code, 0, "{ran:#?}");
    mount.process().kill();
}

/// Returns whether the last command of `script` is blocked on the mount.
fn is_anybody_waiting(script: &str) -> bool {
    let wanted: Vec<_> = script.split(' ').collect();
    let entries = std::fs::read_dir("/proc").expect("a process table").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()).any(|pid| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let waits = std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
        line.trim_end_matches('\0').split('\0').eq(wanted.iter().copied())
            && waits.contains("request_wait")
    })
}

#[test]
fn the_guard_does_not_touch_other_mounts() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    let first = process("znode-mount", &place.mountpoint);
    // A stopped process does not notice the end of its mount, so it cannot tell its guard.
    send(first, Signal::SIGSTOP);
    place.sh("umount --lazy $MNT").ok();
    place.mount(&[&server.address()]).ok();
    let guards = processes("znode-guard", &place.mountpoint).len();
    assert_eq!(guards, 2, "the first mount's guard still waits");
    send(first, Signal::SIGKILL);
    wait_until("the first guard has ended", LIMIT, || {
        processes("znode-guard", &place.mountpoint).len() == 1
    });
    assert_eq!(place.sh("echo x > $MNT/f; cat $MNT/f").ok(), "x\n");
    place.sh("umount $MNT").ok();
    wait_until_ended("znode-mount", &place.mountpoint);
}

#[test]
fn the_guard_ignores_terminal_signals_and_holds_no_device() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    let guard = process("znode-guard", &place.mountpoint);
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT] {
        send(guard, signal);
    }
    let descriptors = std::fs::read_dir(format!("/proc/{guard}/fd")).unwrap().flatten();
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let device: Vec<_> = targets.filter(|target| target.ends_with("fuse")).collect();
    assert!(device.is_empty(), "{device:?}");
    send(process("znode-mount", &place.mountpoint), Signal::SIGKILL);
    wait_until("every call fails", LIMIT, || place.is_dead());
}

#[test]
fn a_killed_guard_is_restarted() {
    let server = Znoded::start();
    let place = Place::new();
    place.mount(&[&server.address()]).ok();
    let first = process("znode-guard", &place.mountpoint);
    send(first, Signal::SIGKILL);
    wait_until("the guard is restarted", LIMIT, || {
        processes("znode-guard", &place.mountpoint).iter().any(|guard| *guard != first)
    });
    // The new guard may not know the mount yet. This access waits for it.
    assert_eq!(place.sh("echo x > $MNT/f; cat $MNT/f").ok(), "x\n");
    place.sh("umount $MNT").ok();
    wait_until_ended("znode-mount", &place.mountpoint);
    wait_until_ended("znode-guard", &place.mountpoint);
}

#[test]
fn dead_mounts_are_replaced_unless_they_belong_to_another_program() {
    let server = Znoded::start();
    let place = Place::new();
    let die = || {
        // A stopped mount process cannot restart its guard.
        send(process("znode-mount", &place.mountpoint), Signal::SIGSTOP);
        send(process("znode-guard", &place.mountpoint), Signal::SIGKILL);
        send(process("znode-mount", &place.mountpoint), Signal::SIGKILL);
        wait_until_ended("znode-mount", &place.mountpoint);
    };
    place.mount(&[&server.address()]).ok();
    die();
    place
        .mount(&["-o", "subtype=other", &server.address()])
        .says_only(1, &["stale mount", "fusermount3 -u"]);
    place.mount(&[&server.address()]).ok();
    die();
    place.sh("fusermount3 -u $MNT").ok();
    place.mount(&[&server.address()]).ok();
    place.sh("umount $MNT").ok();
}
