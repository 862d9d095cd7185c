//! Take-overs of mounts whose open files hold much data.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

use znodefs_tests::{Feature, LastRelease, Mount, Server, Shell, WireClient, Znoded, binary};

const LENGTH: usize = 1_000_000;

/// Opens a file several times, reads its first byte through each descriptor, and then replaces it.
fn readers(server: &Znoded, mount: &Mount, count: usize) -> Vec<File> {
    fs::write(mount.join("f"), vec![b'x'; LENGTH]).unwrap();
    let open = |_| {
        let mut file = File::open(mount.join("f")).unwrap();
        file.read_exact(&mut [0]).unwrap();
        file
    };
    let files = (0..count).map(open).collect();
    WireClient::connect(&server.address()).set("/f", Some(b"new"));
    files
}

#[track_caller]
fn reads_the_old_value(file: &File) {
    assert!(std::io::read_to_string(file).unwrap() == "x".repeat(LENGTH - 1));
}

/// Creates files, and writes to each without committing.
fn writers(mount: &Mount, count: usize) -> Vec<File> {
    let create = |number: usize| {
        let mut file = File::create(mount.join(format!("new{number}"))).unwrap();
        file.write_all(&vec![200; LENGTH]).unwrap();
        file
    };
    (0..count).map(create).collect()
}

/// Checks that the first of the writers still has its data, and drops that of the others.
#[track_caller]
fn commits_the_first(server: &Znoded, files: Vec<File>) {
    files[1..].iter().for_each(|file| file.set_len(0).unwrap());
    drop(files);
    assert!(WireClient::connect(&server.address()).data("/new0").unwrap() == vec![200; LENGTH]);
}

#[test]
fn a_value_that_many_descriptors_hold_is_handed_over_once() {
    let server = Znoded::start();
    let mut mount = server.mount(&[]);
    let files = readers(&server, &mount, 300);
    mount.take_over(&[&server.address()]);
    let peak = format!("awk '/^VmHWM/ {{ print $2 }}' /proc/{}/status", mount.process().pid());
    let peak_kib: usize = mount.sh(&peak).ok().trim().parse().unwrap();
    assert!(peak_kib < 150_000, "the successor has needed {peak_kib} KiB");
    files.iter().step_by(100).for_each(reads_the_old_value);
}

#[test]
fn shared_values_and_buffers_outlast_an_upgrade_and_a_rollback() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let source = server.address();
    let mut mount = release.mount(&source, &[]);
    let files = readers(&server, &mount, 3);
    let mut written = File::create(mount.join("new")).unwrap();
    written.write_all(&[200; 1000]).unwrap();
    mount.take_over(&[&source]);
    mount.take_over_by(&release.binary("znode-mount"), &[&source]);
    files.iter().for_each(reads_the_old_value);
    drop(written);
    assert_eq!(fs::read(mount.join("new")).unwrap(), [200; 1000]);
}

#[test]
fn a_hundred_large_buffers_are_handed_over() {
    let server = Znoded::start();
    let mut mount = server.mount(&["-o", "timeout=20"]);
    let files = writers(&mount, 100);
    mount.take_over(&["-o", "timeout=20", &server.address()]);
    commits_the_first(&server, files);
}

/// The successor reads steadily, but would need several session timeouts.
#[test]
fn a_transfer_that_takes_too_long_is_abandoned_and_the_session_lives() {
    if !Feature::Tracing.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut mount = server.mount(&["-o", "timeout=4"]);
    mount.sh("mkdir member@eph").ok();
    let files = writers(&mount, 20);
    let script = format!(
        "strace -f -o /dev/null -e inject=recvfrom:delay_enter=100ms {} -f --take-over {} {}",
        binary("znode-mount").display(),
        server.address(),
        mount.display()
    );
    let successor = Shell::new(Path::new("/")).sh(&script);
    assert!(WireClient::connect(&server.address()).stat("/member").is_some());
    successor.fails("has not sent the whole state");
    mount.process().wait_for_log("would endanger the session");
    commits_the_first(&server, files);
}
