//! Full disks, entries that a disk refuses, and the syncs that a power cut needs.

use std::fs;

use znodefs_tests::{DebianZooKeeper, Feature, Server, SmallDisk, Znoded, wait_until};

use crate::world::{Events, LIMIT, Service, World, wait_for_text};

#[test]
fn a_full_disk_keeps_the_old_files_and_the_old_release() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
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
fn a_rename_needs_no_room() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
    world.write("mkdir d; for f in 10-name new old d/f; do echo $f > $f; done; cp d/f d/g");
    world.sh("znode mirror --once /app copy").ok();
    for change in ["mv 10-name 20-name", "mv new old", "mv d e"] {
        disk.fill();
        world.write(change);
        world.sh("znode mirror --once /app copy").ok();
        world.wait_until_equal();
    }
    let _mirror = world.start("");
    let events = Events::of(&world.copy, &[""]);
    world.write("mv 20-name 30-name");
    assert!(!events.until("+30-name").contains(&"-20-name".into()));
}

#[test]
fn a_backup_gives_its_room_to_the_new_file() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    for (renames, name, expected) in [
        ("mv d/f d/f.1; mv d/g d/g.1", "d/f", "new\nnext/f\n"),
        ("mv d d.old; mkdir d", "d/f", "new\nnext/f\n"),
        ("echo other >> d/f; mv d/f d/f.1", "d/f", "new\nnext/f\n"),
        ("mv -b next/f d/f", "next/f", "next/f\nnew\n"),
    ] {
        let server = Znoded::start();
        let mut world = World::of(&server);
        let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
        world.write("mkdir d next; for f in d/f d/g next/f; do echo $f > $f; done; touch flag");
        let _mirror = world.mirror("");
        world.catch_up();
        disk.fill();
        // A mirror that lagged would see only a changed file.
        world.write(&format!("{renames}; rm flag"));
        wait_until("the renames arrive", LIMIT, || !world.copy.join("flag").exists());
        world.write(&format!("echo new > {name}"));
        wait_until(renames, LIMIT, || world.sh("cat copy/d/f copy/next/f").stdout == expected);
        disk.free();
        world.wait_until_equal();
    }
}

#[test]
fn a_smaller_old_backup_does_not_cost_the_new_file_its_room() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    for renames in ["mv f f.1", "mv f.1 f.2; mv f f.1"] {
        let server = Znoded::start();
        let mut world = World::of(&server);
        let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
        world.write("seq 1500 > f; echo older > f.1; touch flag");
        let _mirror = world.mirror("");
        world.catch_up();
        disk.fill();
        world.write(&format!("{renames}; rm flag"));
        wait_until("the renames arrive", LIMIT, || !world.copy.join("flag").exists());
        let value = "x".repeat(6000);
        world.sh(&format!("znode create /app/f {value}")).ok();
        wait_for_text(&world.copy.join("f"), &value);
        disk.free();
        world.wait_until_equal();
    }
}

#[test]
fn the_next_temporary_file_does_not_displace_a_published_one() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
    world.write("echo old > f; echo new > t");
    let mirror = world.mirror("");
    world.catch_up();
    disk.fill();
    world.write("mv -b t f");
    wait_for_text(&world.copy.join("f"), "new\n");
    world.sh(&format!("znode create /app/t {}", "x".repeat(6000))).ok();
    mirror.wait_for_log("copy/t': No space left on device");
    assert_eq!(world.sh("cat copy/f").ok(), "new\n");
}

#[test]
fn a_backup_gives_its_inode_to_a_larger_file() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let _disk = world.use_disk(|path| SmallDisk::with_inodes(path, 40));
    world.write("echo old > f");
    let _mirror = world.mirror("");
    world.catch_up();
    world.sh("cd disk; for n in $(seq 40); do touch $n 2>/dev/null || :; done").ok();
    world.write("mv f f.1");
    wait_for_text(&world.copy.join("f.1"), "old\n");
    let value = "x".repeat(9000);
    world.sh(&format!("znode create /app/f {value}")).ok();
    wait_for_text(&world.copy.join("f"), &value);
}

#[test]
fn a_link_follows_a_rename_on_a_full_disk() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
    world.write("echo value > a; ln -s a current");
    let mirror = world.mirror("");
    world.catch_up();
    disk.fill();
    world.write("mv a b; ln -sfn b current");
    world.wait_until_equal();
    world.write("echo next > a");
    mirror.wait_for_log("copy/a': No space left on device");
    assert_eq!(world.sh("cat copy/current").ok(), "value\n");
}

#[test]
fn a_directory_that_does_not_fit_twice_is_renamed() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let _disk = world.use_disk(|path| SmallDisk::with_inodes(path, 24));
    world.write("mkdir -p d/deep; for n in $(seq 12); do echo $n > d/deep/$n; done");
    world.sh("znode mirror --once /app copy").ok();
    world.write("mv d e");
    world.sh("znode mirror --once /app copy").ok();
    world.wait_until_equal();
}

#[test]
fn an_old_name_stays_until_the_new_one_has_room_and_other_removals_arrive() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let _disk = world.use_disk(|path| SmallDisk::with_inodes(path, 40));
    world.write(
        "mkdir d; for f in a d/f d/g; do echo $f > $f; done; touch flag; cp d/f key; cp d/f f",
    );
    let mut mirror = world.mirror("");
    world.catch_up();
    // No inode is free, and none becomes free.
    world.sh("cd disk; for n in $(seq 40); do touch $n 2>/dev/null || :; done").ok();
    let _open =
        ["flag", "key", "f", "count", "d/g"].map(|it| fs::File::open(world.copy.join(it)).unwrap());
    let gone = |name: &str| wait_until(name, LIMIT, || !world.copy.join(name).exists());
    world.proxy.fall_silent();
    world.write("mv a b; echo more >> b; mv d e; touch e/empty; rm flag key");
    world.sh(&format!("znode -s {} acl set /app/f world:anyone:w", server.address())).ok();
    world.proxy.speak();
    ["flag", "key", "f"].into_iter().for_each(gone);
    world.write("rm e/g");
    gone("d/g");
    assert_eq!(world.sh("cat copy/a copy/d/f").ok(), "a\nd/f\n");
    mirror.kill();
    world.write("rm count");
    world.sh("znode rm /app/f; znode mirror --once /app copy").fails("No space left");
    assert_eq!(world.sh("test ! -e copy/count; cat copy/d/f").ok(), "d/f\n");
    world.sh("rm disk/[0-9]*; znode mirror --once /app copy").ok();
    world.wait_until_equal();
}

#[test]
fn a_deletion_that_only_resembles_a_rename_does_not_wait_for_room() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
    world.write(
        "mkdir keys backup ../new; for f in a b key keys/old ../new/new; do echo $f > $f; done",
    );
    let mirror = world.mirror("");
    world.catch_up();
    disk.fill();
    // No block becomes free.
    let _open = ["key", "keys/old"].map(|it| fs::File::open(world.copy.join(it)).unwrap());
    let gone = |name: &str| wait_until(name, LIMIT, || !world.copy.join(name).exists());
    world.sh("znode export /new | znode import --prune /app/keys").ok();
    gone("keys/old");
    // The mirror fetches the last value of `a`, but not that of `b`.
    world.write("echo more >> a");
    mirror.wait_for_log("copy/a': No space left on device");
    world.proxy.fall_silent();
    world.write("mv a c; echo more >> b; mv b d; install -m 600 key backup/; rm key");
    world.proxy.speak();
    gone("key");
    world.write("rm count");
    gone("count");
    assert_eq!(world.sh("cat copy/a copy/b").ok(), "a\nb\n");
}

fn removes_files_whose_copies_have_no_room(server: &dyn Server) {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let mut world = World::of(server);
    let disk = world.use_disk(|path| SmallDisk::mount(path, 1));
    world.write("mkdir v1; for f in key v1/key; do echo $f > $f; done; ln -s v1 current");
    world.write("mkdir -p d/child; echo own > d/@data; touch flag");
    let mirror = world.mirror("");
    world.catch_up();
    disk.fill();
    // No block becomes free.
    let files = ["key", "d/@data", "v1/key"];
    let _open = files.map(|it| fs::File::open(world.copy.join(it)).unwrap());
    let gone = |name: &str| wait_until(name, LIMIT, || !world.copy.join(name).exists());
    world.write("mkdir v2; install -m 600 v1/key v2; ln -sfn v2 current; rm -r v1");
    mirror.wait_for_log("stays for");
    world.write("install -m 600 key key.old; install -m 600 d/@data data.old; rm flag");
    gone("flag");
    for (removal, file) in ["rm key", ": > d/@data", "rm current"].into_iter().zip(files) {
        world.write(removal);
        gone(file);
    }
}

#[test]
fn a_removal_does_not_wait_for_an_earlier_copy_on_znoded() {
    removes_files_whose_copies_have_no_room(&Znoded::start());
}

#[test]
fn a_removal_does_not_wait_for_an_earlier_copy_on_zookeeper() {
    removes_files_whose_copies_have_no_room(&DebianZooKeeper::start());
}

#[test]
fn a_first_copy_without_room_is_not_ready_and_runs_no_command() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let _disk = world.use_disk(|path| SmallDisk::mount(path, 1));
    world.sh("head --bytes=900000 /dev/zero > disk/other").ok();
    // The disk never accepts the last name.
    world.write("echo 1 > allow.conf; seq 50000 > deny.conf; touch .znode-mirror");
    let service = Service::of(&world);
    let start = || service.start("--debounce 1ms --exec sh -c 'ls copy/ >> runs'");
    let mut mirror = start();
    let mut sent = service.until("cannot update all files");
    world.catch_up();
    mirror.kill();
    let _mirror = start();
    sent += &service.until("cannot update all files");
    assert!(!sent.contains("READY"), "{sent}");
    world.sh("rm disk/other").ok();
    service.until("READY=1");
    assert!(world.copy.join("deny.conf").exists());
    let has_run = || world.sh("cat runs").stdout.starts_with("allow.conf\ncount\ndeny.conf\n");
    wait_until("the command sees all files", LIMIT, has_run);
}

#[test]
#[ignore = "waits half a minute"]
fn a_disk_that_hangs_is_reported() {
    if !Feature::FrozenDisks.is_available() {
        return;
    }
    let server = Znoded::start();
    let mut world = World::of(&server);
    let disk = world.use_disk(|path| SmallDisk::freezable(path, 16));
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
