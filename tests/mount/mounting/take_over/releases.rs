//! Programs keep everything when a mount is taken over, also by another release.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::{
    Background, LastRelease, Mount, Proxy, Server, WireClient, Znoded, binary, wait_until,
};

use super::{contenders, read};
use crate::LIMIT;

/// Starts a script that takes a lock, and tries to write at SIGUSR1.
fn hold(mount: &Mount, lock: &str) -> Background {
    let script = format!(
        "{lock}; trap 'echo x > value && echo written || echo refused' USR1; echo held
        while :; do sleep 0.05 9<&-; done"
    );
    let holder = Background::start(mount, &script);
    holder.wait_for("held");
    holder
}

#[track_caller]
fn write_is(holder: &mut Background, outcome: &str) {
    holder.process().signal(Signal::SIGUSR1);
    holder.wait_for(outcome);
}

fn programs_keep_everything(predecessor: &Path, take_over: impl FnOnce(&mut Mount, &str)) {
    let server = Znoded::start();
    let source = server.address();
    let mut mount = Mount::of_build(predecessor, &source, &[]);
    let other = Mount::of(&source, &[]);
    let mut client = WireClient::connect(&source);
    mount.sh("mkdir watched member@eph; echo first | tee half log f value").ok();
    let session = read(&mount, "@status/session");
    let watcher = Background::start(&mount, "exec inotifywait -m --format '%e %f' watched");
    watcher.wait_for("Watches established.");
    let mut fenced = hold(&mount, "mkdir lost@pid=$$");
    let mut holders = ["mkdir kept@pid=$$", "exec 9< f; flock 9"].map(|lock| hold(&mount, lock));
    let mut waiter = Background::start(&mount, "exec flock f true");
    wait_until("it waits", LIMIT, || contenders(&mut client, "f") == 2);
    client.delete("/lost").unwrap();
    wait_until("the loss is known", LIMIT, || !mount.join("lost").exists());
    let mut half = File::open(mount.join("half")).unwrap();
    half.read_exact(&mut [0; 2]).unwrap();
    let mut replaced = File::create(mount.join("half")).unwrap();
    replaced.write_all(b"one ").unwrap();
    let mut log = File::options().append(true).open(mount.join("log")).unwrap();
    log.write_all(b"second\n").unwrap();

    take_over(&mut mount, &source);

    assert_eq!(read(&mount, "@status/session"), session);
    assert_eq!(client.data("/half").unwrap(), "first\n");
    assert_eq!(std::io::read_to_string(half).unwrap(), "rst\n");
    replaced.write_all(b"two").unwrap();
    log.write_all(b"third\n").unwrap();
    drop([replaced, log]);
    assert_eq!(client.data("/half").unwrap(), "one two");
    assert_eq!(client.data("/log").unwrap(), "first\nsecond\nthird\n");
    other.sh("test -d member -a -d kept && ! flock --nonblock f true && echo x > watched/new").ok();
    watcher.wait_for("CREATE new");
    write_is(&mut fenced, "refused");
    for holder in &mut holders {
        write_is(holder, "written");
    }
    drop(holders);
    assert_eq!(waiter.code(), 0);
    wait_until("the lock has ended with its holder", LIMIT, || client.stat("/kept").is_none());
}

#[test]
fn a_take_over_keeps_locks_fences_files_and_watchers() {
    programs_keep_everything(&binary("znode-mount"), |mount, source| mount.take_over(&[source]));
}

#[test]
fn an_upgrade_from_the_last_release_keeps_everything() {
    let Some(release) = LastRelease::find() else { return };
    programs_keep_everything(&release.binary("znode-mount"), |mount, source| {
        mount.take_over(&[source]);
    });
}

#[test]
fn a_rollback_to_the_last_release_keeps_everything() {
    let Some(release) = LastRelease::find() else { return };
    programs_keep_everything(&binary("znode-mount"), |mount, source| {
        mount.take_over_by(&release.binary("znode-mount"), &[source]);
    });
}

#[test]
fn a_take_over_keeps_a_watch_below_forgotten_directories() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mut mount = Mount::of(link.address(), &[]);
    mount.sh("mkdir -p a/b/c").ok();
    let watcher = Background::start(&mount, "exec inotifywait -m -e create --format %f a/b/c");
    watcher.wait_for("Watches established.");
    mount.free_names();
    link.delay(Duration::from_millis(200));
    mount.take_over(&[link.address()]);
    WireClient::connect(&server.address()).create("/a/b/c/new", None);
    watcher.wait_for("new");
}
