//! Accessing unchanged files sends no requests.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use znodefs_tests::deadline::pause;
use znodefs_tests::{Backend, World, on_every_backend, wait_for, wait_until};

use crate::{LIMIT, sent_when_quiet, statistic};

on_every_backend!(steady;
    repeated_reads_and_listings_send_no_requests,
    a_listing_that_the_kernel_no_longer_caches_sends_no_requests,
    attributes_are_requested_at_most_once_a_second,
    changes_by_another_mount_invalidate_the_cache,
    modes_follow_a_changed_acl,
);

fn prepare(world: &World) {
    world.sh("mkdir d; echo value > d/f; for n in $(seq 1 100); do : > d/g$n; done").ok();
}

fn look(root: &Path) {
    assert_eq!(fs::read_to_string(root.join("d/f")).unwrap(), "value\n");
    assert_eq!(fs::read_dir(root.join("d")).unwrap().count(), 101);
    for absent in ["d/absent", "absent", "d/f@data"] {
        let error = fs::File::open(root.join(absent)).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{absent}");
    }
}

/// Checks that 60 accesses, spread over more than a second, send at most `per_second` requests a
/// second. Measures again until the mount's one-time requests are over: it lists accessed
/// directories in the background, and the kernel looks up a new name again after a second.
#[track_caller]
#[allow(clippy::disallowed_methods, reason = "tests how long replies are cached")]
fn assert_request_rate(mount: &Path, per_second: u64, access: impl Fn()) {
    let mut counts = Vec::new();
    let reached = wait_for(LIMIT, || {
        let (start, before) = (Instant::now(), statistic(mount, "requests_sent"));
        for _ in 0..60 {
            access();
            pause(Duration::from_millis(25));
        }
        let sent = statistic(mount, "requests_sent") - before;
        counts.push(sent);
        (sent <= per_second * (start.elapsed().as_secs() + 1)).then_some(())
    });
    assert!(reached.is_some(), "requests in each round: {counts:?}");
}

fn repeated_reads_and_listings_send_no_requests(world: &World) {
    prepare(world);
    assert_request_rate(&world.mount, 0, || look(&world.mount));
}

/// The kernel gives up on a directory that changes after a program has read only a part of it.
fn a_listing_that_the_kernel_no_longer_caches_sends_no_requests(world: &World) {
    world.sh("mkdir d; for n in $(seq -f %0250.0f 1 200); do : > d/$n; done").ok();
    let list = || fs::read_dir(world.path("d")).unwrap();
    list().next().unwrap().unwrap();
    world.sh(": > d/new").ok();
    assert_request_rate(&world.mount, 0, || assert_eq!(list().count(), 201));
    world.mount_again(&[]).sh("rm d/new").ok();
    wait_until("the removal is seen", LIMIT, || list().count() == 200);
}

fn attributes_are_requested_at_most_once_a_second(world: &World) {
    prepare(world);
    let path = world.path("d/f");
    assert_request_rate(&world.mount, 1, || assert_eq!(fs::metadata(&path).unwrap().len(), 6));
}

fn changes_by_another_mount_invalidate_the_cache(world: &World) {
    prepare(world);
    let there = world.mount_again(&[]);
    look(&world.mount);
    there.sh("echo other > d/f; rm d/g1; touch d/absent; mkdir absent").ok();
    let is_seen = || {
        fs::read_to_string(world.path("d/f")).unwrap() == "other\n"
            && !world.path("d/g1").exists()
            && world.path("d/absent").exists()
            && world.path("absent@dir").exists()
            && fs::read_dir(world.path("d")).unwrap().count() == 101
    };
    wait_until("the changes are seen", LIMIT, is_seen);
}

fn modes_follow_a_changed_acl(world: &World) {
    prepare(world);
    let there = world.mount_again(&[]);
    let mode = || world.sh("stat --format=%A d/f").ok();
    assert_eq!(mode(), "-rw-r--r--\n");
    there.sh("setfattr -n user.znode.acl -v world:anyone:ra d/f").ok();
    wait_until("the mode is shown", LIMIT, || mode() == "-r--r--r--\n");
}

#[test]
fn without_caching_every_access_asks_the_server() {
    let world = World::with_options(Backend::Znoded, &["-o", "nocache"]);
    prepare(&world);
    look(&world.mount);
    let before = sent_when_quiet(&world.mount);
    for _ in 0..10 {
        look(&world.mount);
    }
    assert!(statistic(&world.mount, "requests_sent") > before + 50);
    assert_eq!(statistic(&world.mount, "cached_value_bytes"), 0);
}

#[test]
fn the_size_of_cached_values_is_limited() {
    let world = World::with_options(Backend::Znoded, &["-o", "cache_size=100K"]);
    world.sh("for n in $(seq 1 40); do head -c 10000 /dev/zero > f$n; done").ok();
    for _ in 0..3 {
        for number in 1..=40 {
            assert_eq!(fs::read(world.path(&format!("f{number}"))).unwrap().len(), 10_000);
        }
        let kept = statistic(&world.mount, "cached_value_bytes");
        assert!((50_000..=102_400).contains(&kept), "{kept} bytes");
    }
}
