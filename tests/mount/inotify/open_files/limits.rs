//! Writes beyond the largest value.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};

use znodefs_tests::{Mount, Server, Znoded};

use super::{events_of, everywhere, wait_for_value};
use crate::fixture::{Inotifywait, TwoMounts};

/// Appends as much as the mount accepts, and returns that length.
fn fill(file: &mut File) -> usize {
    let mut length = 0;
    for part in (0..16).rev().map(|power| vec![b'\n'; 1 << power]) {
        length += std::iter::from_fn(|| file.write(&part).ok()).sum::<usize>();
    }
    assert_eq!(file.write(b"x").unwrap_err().raw_os_error(), Some(libc::EFBIG));
    length
}

fn a_value_that_is_too_large_leaves_the_old_one(mounts: &mut TwoMounts) {
    let big = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&big, "123456789\n".repeat(160_000)).unwrap();
    let watching = Inotifywait::of(&mounts.here);
    // The cp of uutils copies the mode before the data.
    mounts.there.sh(&format!("chmod 644 {}; echo good > config", big.path().display())).ok();
    let before = events_of("config", &watching, &mounts.there);
    for command in [
        "cp $BIG config",
        "cp -p $BIG config",
        "echo \"$(< $BIG)\" > config",
        "{ echo head; cat $BIG; echo tail; } > config",
        "dd if=$BIG of=config bs=64k conv=notrunc",
        "dd if=$BIG of=config bs=2M",
        "python3 -c 'open(\"config\", \"w\").truncate(2 << 20)'",
        "cat $BIG > new",
    ] {
        let shell = mounts.there.shell().variable("BIG", big.path().display());
        shell.sh(command).fails("File too large");
        assert_eq!(mounts.there.sh("cat config").ok(), "good\n", "{command}");
    }
    assert_eq!(events_of("config", &watching, &mounts.there), before);
    assert_eq!(events_of("new", &watching, &mounts.there), ["CREATE"]);
}

/// BusyBox's `cat` uses sendfile(2) and no fstat(2), so it relies on the kernel's length.
fn sendfile_copies_the_old_value_during_and_after_an_uncommitted_truncation(
    mounts: &mut TwoMounts,
) {
    let cat =
        "exec python3 -c 'import os; os.sendfile(1, os.open(\"f\", os.O_RDONLY), 0, 100)' | cat";
    for at_open in [true, false] {
        mounts.here.sh("echo the old value > f; cat f").ok();
        let path = mounts.here.join("f");
        let mut file = File::options().write(true).truncate(at_open).open(path).unwrap();
        if !at_open {
            file.set_len(0).unwrap();
        }
        file.write_all(b"new").unwrap();
        assert_eq!(mounts.here.sh(cat).ok(), "the old value\n");
        assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), 3);
        file.write_all(&vec![0; 2 << 20]).unwrap_err();
        drop(file);
        assert_eq!(mounts.here.sh(cat).ok(), "the old value\n");
    }
}

fn what_write_accepts_at_a_long_path_is_committed(mounts: &mut TwoMounts) {
    let directory = format!("/{}", "d".repeat(174)).repeat(4);
    mounts.here.sh(&format!("mkdir -p .{directory}{directory}")).ok();
    mounts.there.sh("sync -d .").ok();
    let below = Mount::of(&format!("{}{directory}", mounts.server.address()), &[]);
    let path = below.join(format!(".{directory}/f"));
    let mut file = File::options().create(true).append(true).open(&path).unwrap();
    let length = fill(&mut file);
    file.sync_all().unwrap();
    assert_eq!(std::fs::read(path).unwrap().len(), length);
}

fn a_full_log_goes_on_after_a_truncation(mounts: &mut TwoMounts) {
    let mut log = File::options().create(true).append(true).open(mounts.here.join("log")).unwrap();
    let length = fill(&mut log);
    wait_for_value(&mounts.there, "log", &"\n".repeat(length));
    mounts.there.sh(": > log").ok();
    mounts.here.sh("sync -d .").ok();
    log.write_all(b"more\n").unwrap();
    wait_for_value(&mounts.there, "log", "more\n");
}

fn a_full_log_can_be_renamed(mounts: &mut TwoMounts) {
    mounts.here.sh("mkdir -p var/log/application; umask 027; : > var/log/application/old").ok();
    let path = |name| mounts.here.join("var/log/application").join(name);
    let mut log = File::options().create(true).append(true).open(path("error.log")).unwrap();
    let length = fill(&mut log);
    log.set_modified(std::time::UNIX_EPOCH).unwrap();
    drop(log);
    std::fs::rename(path("error.log"), path("error.log.1")).unwrap();
    std::fs::rename(path("error.log.1"), path("old")).unwrap();
    assert_eq!(std::fs::read(path("old")).unwrap().len(), length);
}

#[test]
fn with_a_raised_limit_a_larger_log_can_be_renamed() {
    let server = Znoded::configured("jute.maxbuffer=2097152", "");
    let mount = Mount::of(&server.address(), &["-o", "jute_maxbuffer=2M"]);
    let mut log = File::options().create(true).append(true).open(mount.join("log")).unwrap();
    let length = fill(&mut log);
    std::fs::rename(mount.join("log"), mount.join("log.1")).unwrap();
    assert!(length > 2_000_000 && std::fs::read(mount.join("log.1")).unwrap().len() == length);
}

everywhere![
    a_full_log_can_be_renamed,
    a_value_that_is_too_large_leaves_the_old_one,
    sendfile_copies_the_old_value_during_and_after_an_uncommitted_truncation,
    what_write_accepts_at_a_long_path_is_committed,
    a_full_log_goes_on_after_a_truncation,
];
