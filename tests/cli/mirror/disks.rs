//! Full disks, entries that a disk refuses, and the syncs that a power cut needs.

use std::fs;

use znodefs_tests::{Feature, SmallDisk, Znoded, wait_until};

use crate::world::{LIMIT, World, wait_for_text};

#[test]
fn a_full_disk_keeps_the_old_files_and_the_old_release() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = SmallDisk::mount(&world.directory.join("disk"), 1);
    world.sh("ln -s disk/copy copy; mkdir disk/copy").ok();
    world.copy = world.directory.join("disk/copy");
    world.write("mkdir v1; echo old | tee f v1/f; ln -s v1 current; touch key");
    let mirror = world.mirror("");
    disk.fill();
    world.write(
        "mkdir v2; seq 9999 | tee f v2/f; ln -s v2 next; mv -T next current; rm -r v1 key; touch new",
    );
    mirror.wait_for_log("copy/f': No space left on device");
    let goes_on = || !world.copy.join("key").exists() && world.copy.join("new").exists();
    wait_until("the other changes arrive", LIMIT, goes_on);
    assert_eq!(world.sh("cat copy/f copy/current/f").ok(), "old\nold\n");
    disk.free();
    world.wait_until_equal();
    mirror.wait_for_log("the copy is up to date");
}

#[test]
#[ignore = "waits half a minute"]
fn a_disk_that_hangs_is_reported() {
    if !Feature::FrozenDisks.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = SmallDisk::freezable(&world.directory.join("disk"), 16);
    world.sh("ln -s disk/copy copy; mkdir disk/copy").ok();
    world.copy = world.directory.join("disk/copy");
    let mirror = world.mirror("");
    world.catch_up();
    let frozen = disk.freeze();
    world.write("echo one > f");
    let is_listed = || world.sh("znode ensemble mounts").stdout.contains("disk does not answer");
    wait_until("it is listed as behind", 3 * LIMIT, is_listed);
    drop(frozen);
    mirror.wait_for_log("the copy is up to date");
    world.wait_until_equal();
}

#[test]
fn entries_that_the_disk_refuses_stop_no_others() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("ln -s old link");
    world.sh("znode mirror --once /app copy").ok();
    world.sh(r"printf 'a\0b' | znode set /app/link -").ok();
    world
        .sh("znode create -p /app$(printf '/%0250d' $(seq 20)) deep; znode create /app/z last")
        .ok();
    let once = world.sh("znode mirror --once /app copy");
    assert!(once.stderr.contains("File name too long"), "{once:?}");
    once.fails("link': Invalid argument");
    assert_eq!(world.sh("readlink copy/link; cat copy/z").ok(), "old\nlast");
    let _mirror = world.start("");
    world.sh("znode rm -r /app/$(printf %0250d 1); printf z | znode set /app/link -").ok();
    wait_for_text(&world.copy.join("link"), "last");
    world.wait_until_equal();
}

#[test]
fn data_is_durable_before_its_name_and_a_large_batch_shares_its_syncs() {
    if !Feature::Tracing.is_available() {
        return;
    }
    let server = Znoded::start();
    let world = World::of(&server);
    world.sh("znode mirror --once /app copy").ok();
    let calls = || {
        let trace = "strace -f -y -o trace -e trace=fsync,syncfs,rename,renameat,renameat2";
        world.sh(&format!("{trace} znode mirror --once /app copy")).ok();
        let trace = fs::read_to_string(world.directory.join("trace")).unwrap();
        let letter = |line: &str| match line.split_whitespace().nth(1)? {
            call if call.starts_with("rename") => Some('r'),
            call if call.starts_with("syncfs") => Some('S'),
            call if call.starts_with("fsync") && call.contains("staging") => Some('f'),
            call => call.starts_with("fsync").then_some('d'),
        };
        trace.lines().filter_map(letter).collect::<String>()
    };
    world.write("echo 1 | tee a b");
    assert_eq!(calls(), "ffrrd");
    world.write("echo 1 | tee $(seq 50)");
    assert_eq!(calls(), format!("S{}d", "r".repeat(50)));
    assert_eq!(calls(), "");
}
