//! Take-overs of mounts whose open files hold much data.

use std::fs::{self, File};
use std::io::Read;

use znodefs_tests::{LastRelease, Mount, Server, WireClient, Znoded};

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
fn shared_values_outlast_an_upgrade_and_a_rollback() {
    let Some(release) = LastRelease::for_take_over() else { return };
    let server = Znoded::start();
    let source = server.address();
    let mut mount = release.mount(&source, &[]);
    let files = readers(&server, &mount, 3);
    mount.take_over(&[&source]);
    mount.take_over_by(&release.binary("znode-mount"), &[&source]);
    files.iter().for_each(reads_the_old_value);
}
