//! Mounts that are bound into a container, or whose mountpoint moves.

use std::path::Path;

use nix::sys::signal::Signal;
use znodefs_tests::reaper::Reaper;
use znodefs_tests::{
    Background, Directory, Feature, Mount, Server, Shell, WireClient, Znoded, wait_until,
};

use crate::{LIMIT, Place, process, send, wait_until_ended};

const WATCH: &str = "inotifywait --monitor --event create,delete --format '%e %f'";

/// Binds `source` to `volume` in a mount namespace without other mounts of znodefs, and watches it.
fn container(directory: &Directory, source: &Path, options: &str) -> Background {
    let source = source.display();
    let script = format!(
        r#"mkdir volume; exec unshare --mount --propagation private sh -c "
        mount --bind -o {options} {source} volume
        findmnt --list --noheadings --output TARGET --types fuse.znodefs | grep -v '/volume$' |
            xargs umount --lazy --no-canonicalize --internal-only
        exec {WATCH} volume""#
    );
    let container = Background::start(directory, &script);
    container.wait_for("Watches established.");
    container
}

/// Also removes the mountpoint, which detaches the copies in the mount namespaces of other tests.
/// The replay helper would use those.
fn unmount(mount: &Mount) {
    let shell = Shell::new(Path::new("/")).variable("MNT", mount.display());
    wait_until("it is unmounted", LIMIT, || shell.sh("umount $MNT").code == 0);
    shell.sh("rmdir $MNT").ok();
}

#[test]
fn a_bind_mount_does_not_delay_the_stop() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    // A mount that waits for this timeout does not stop within the limit of the test.
    let mut mount = Mount::of(&server.address(), &["-o", "timeout=40"]);
    mount.sh("mkdir d member@eph").ok();
    let directory = Directory::new();
    let _container = container(&directory, &mount.join("d"), "rw");
    assert!(mount.stop(Signal::SIGTERM).success());
    assert!(WireClient::connect(&server.address()).stat("/member").is_none());
    let log = mount.process().log_text();
    assert!(log.contains("bound elsewhere"), "{log}");
}

#[test]
fn a_container_gets_events_after_the_host_has_unmounted() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mount = Mount::of(&server.address(), &[]);
    mount.sh("mkdir d").ok();
    let directory = Directory::new();
    let container = container(&directory, &mount.join("d"), "rw");
    unmount(&mount);
    let mut client = WireClient::connect(&server.address());
    client.create("/d/f", Some(b"x"));
    container.wait_for("CREATE f");
    client.delete("/d/f").unwrap();
    container.wait_for("DELETE f");
}

#[test]
fn the_end_of_events_is_logged_and_shown() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &[]);
    let directory = Directory::new();
    let mut container = container(&directory, &mount, "ro");
    let volume = format!("/proc/{}/cwd/volume", container.process().pid());
    let read = |name| std::fs::read_to_string(format!("{volume}/{name}")).unwrap_or_default();
    unmount(&mount);
    WireClient::connect(&server.address()).create("/f", Some(b"x"));
    wait_until("it is shown", LIMIT, || read("@status/events").contains("was unmounted"));
    wait_until("it is logged", LIMIT, || mount.process().log_text().contains("was unmounted"));
    assert_eq!(read("f"), "x");
}

#[test]
fn a_mount_whose_parent_is_renamed_reports_events_and_unmounts() {
    let server = Znoded::start();
    let mut place = Place::new();
    place.sh("mkdir --parents old/mnt").ok();
    let made_at = place.directory.join("old/mnt");
    place.mountpoint = made_at.clone();
    place.reaper = Reaper::of(&made_at);
    place.mount(&[&server.address()]).ok();
    place.mountpoint = place.directory.join("new/mnt");
    place.reaper = Reaper::of(&place.mountpoint);
    let watcher = Background::start(&place.directory, &format!("exec {WATCH} old/mnt"));
    watcher.wait_for("Watches established.");
    place.sh("mv old new").ok();
    WireClient::connect(&server.address()).create("/f", Some(b"x"));
    watcher.wait_for("CREATE f");
    assert_eq!(place.sh("cat $MNT/@status/events").ok(), "all\n");
    send(process("znode-mount", &made_at), Signal::SIGTERM);
    wait_until_ended("znode-mount", &made_at);
    assert!(!place.is_mounted());
}
