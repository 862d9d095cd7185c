//! Accessing unchanged files sends no requests.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use znodefs_tests::deadline::pause;
use znodefs_tests::{Backend, World, on_every_backend, wait_until};

use crate::{LIMIT, sent_when_quiet, statistic};

on_every_backend!(
    repeated_reads_and_listings_send_no_requests,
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

fn repeated_reads_and_listings_send_no_requests(world: &World) {
    prepare(world);
    // The mount that has created a file looks up its name once more, a second later.
    let reader = world.mount_again(&[]);
    look(&reader);
    look(&reader);
    let before = sent_when_quiet(&reader);
    for _ in 0..50 {
        look(&reader);
        // The loop must outlast the second for which attributes are valid.
        pause(Duration::from_millis(25));
    }
    assert_eq!(statistic(&reader, "requests_sent"), before);
}

#[allow(clippy::disallowed_methods, reason = "tests how long replies are cached")]
fn attributes_are_requested_at_most_once_a_second(world: &World) {
    prepare(world);
    let reader = world.mount_again(&[]);
    let path = reader.join("d/f");
    fs::metadata(&path).unwrap();
    let before = sent_when_quiet(&reader);
    let (start, mut looks) = (Instant::now(), 0);
    while start.elapsed() < Duration::from_secs(3) {
        assert_eq!(fs::metadata(&path).unwrap().len(), 6);
        looks += 1;
    }
    let asked = statistic(&reader, "requests_sent") - before;
    let seconds = start.elapsed().as_secs();
    assert!(asked <= seconds + 1 && looks > 100, "{asked} requests in {seconds} s, {looks} reads");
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
