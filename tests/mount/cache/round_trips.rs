//! How often programs wait for servers: changes send the minimum number of requests, and entries of
//! a directory are requested together.

use std::cell::RefCell;
use std::fs;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, mkdirat};
use znodefs_tests::server::write_private;
use znodefs_tests::{
    Backend, Directory, Mount, Proxy, Server, WireClient, World, Znoded, binary, on_every_backend,
};

use crate::sent_when_quiet;

on_every_backend!(steady; changes_send_the_minimum_number_of_requests);

/// Checks the maximum number of requests for each change.
fn changes_send_the_minimum_number_of_requests(world: &World) {
    const ROUNDS: u64 = 40;
    world.sh("mkdir d; echo x > d/rewritten; cat d/rewritten").ok();
    let path = |name: &str| world.path(&format!("d/{name}"));
    // ZooKeeper checks no conditions, so the mount compares first: a sync, and a read of each znode.
    let is_zookeeper = world.backend == Some(Backend::ZooKeeper);
    let check = |what: &str, [on_znoded, on_zookeeper]: [u64; 2], act: &dyn Fn(u64)| {
        let each = if is_zookeeper { on_zookeeper } else { on_znoded };
        let before = sent_when_quiet(&world.mount);
        (0..ROUNDS).for_each(act);
        let sent = sent_when_quiet(&world.mount) - before;
        assert!(sent <= each * ROUNDS + ROUNDS / 4, "{what}: {sent} requests for {ROUNDS}");
    };
    check("mkdir and rmdir", [2, 7], &|_| {
        fs::create_dir(path("lock")).unwrap();
        fs::remove_dir(path("lock")).unwrap();
    });
    let parent = RefCell::new(fs::File::open(path("")).unwrap().into());
    check("a directory in a new one", [1, 3], &|_| {
        parent.replace_with(|parent: &mut OwnedFd| {
            mkdirat(&parent, "n", Mode::S_IRWXU).unwrap();
            openat(&parent, "n", OFlag::O_PATH, Mode::empty()).unwrap()
        });
    });
    check("a new file", [2, 6], &|number| {
        drop(fs::File::create(path(&number.to_string())).unwrap())
    });
    // The kernel looks up names again after a second.
    check("removing it", [2, 5], &|number| fs::remove_file(path(&number.to_string())).unwrap());
    check("a new file with data", [3, 6], &|number| {
        fs::write(path(&format!("w{number}")), "x").unwrap()
    });
    check("a file published by rename", [5, 13], &|_| {
        fs::write(path("temporary"), "x").unwrap();
        fs::rename(path("temporary"), path("rewritten")).unwrap();
    });
    check("reading them back", [1, 1], &|number| {
        assert_eq!(fs::read(path(&format!("w{number}"))).unwrap(), b"x");
    });
}

#[test]
#[allow(clippy::disallowed_methods, reason = "tests how long a program waits")]
fn accessing_every_entry_of_a_directory_waits_for_few_replies() {
    const FILES: u32 = 400;
    let server = Znoded::start();
    let there = Mount::of(&server.address(), &[]);
    there.sh(&format!("mkdir d; for n in $(seq {FILES}); do : > d/$n; done")).ok();
    let proxy = Proxy::of(&server.address());
    let here = Mount::of(proxy.address(), &[]);
    // So long that the round trips outweigh the delays of a busy machine.
    let latency = Duration::from_millis(100);
    proxy.delay(latency);
    let start = Instant::now();
    let listed = here.sh("ls -l d | wc -l").ok();
    let taken = start.elapsed();
    println!("{taken:?} for {FILES} entries");
    assert_eq!(listed.trim(), (FILES + 1).to_string());
    assert!(taken < latency * FILES / 2, "{taken:?}: requests were not pipelined");
}

#[test]
fn a_new_file_loses_its_mark_together_with_a_commit_that_succeeds() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let proxy = Proxy::of(&server.address());
    let local = Directory::new();
    let credentials = local.join("credentials");
    write_private(&credentials, "digest:ann:a good password\n");
    let options = format!("timeout=40,credentials={}", credentials.display());
    let mount = Mount::of(proxy.address(), &["-o", &options]);
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let znode = format!("{znode} --credentials {}", credentials.display());
    let source = local.join("source").display().to_string();
    mount
        .sh(&format!("mkdir r a full {source}; for n in $(seq 20); do echo x > {source}/$n; done"))
        .ok();
    mount.sh(&format!("touch -d @1000 {source}/*")).ok();
    proxy.delay(Duration::from_millis(100));
    for (option, each) in [("r", 2), ("a", 3)] {
        let before = proxy.round_trips();
        mount.sh(&format!("cp -{option} {source}/* {option}")).ok();
        let taken = proxy.round_trips() - before;
        assert!(taken < 20 * (each + 1), "cp -{option}: {taken} round trips");
    }
    let is_marked = |path| {
        let acl = WireClient::connect(&server.address()).acl(path);
        acl.iter().any(|entry| entry.id.contains("created="))
    };
    assert!(!is_marked("/r/20") && !is_marked("/a/20"));
    assert_eq!(
        server.mount(&[]).sh("stat -c '%Y %a' a/20").ok(),
        "1000 444\n",
        "as a guest sees it"
    );
    mount.sh(&format!("{znode} quota set /full --hard-bytes 1 && ! cp {source}/1 full")).ok();
    assert!(is_marked("/full/1"));
}
