//! The order in which changes arrive.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use znodefs_tests::deadline::pause;
use znodefs_tests::{DebianZooKeeper, Server, WireClient, Znoded, wait_until};

use crate::world::{Events, LIMIT, OWN, World, wait_for_text};

#[test]
fn changes_of_an_outage_arrive_in_the_order_of_their_writes_and_deletions_last() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("mkdir v1 v2; echo 0 | tee a b c old v1/f; ln -s v1 current");
    let mirror = world.mirror("");
    let events = Events::of(&world.copy, &["", "v2"]);
    world.proxy.cut();
    mirror.wait_for_log("no server");
    world.write(
        "rm old; echo 1 > c; echo 1 > v2/f; echo 1 > v2/edited; echo 1 > a
        ln -s v2 next; mv -T next current; echo 1 > b; echo 2 > v2/edited",
    );
    world.proxy.mend();
    assert_eq!(events.until("-old"), ["+c", "+v2/f", "+a", "+v2/edited", "+current", "+b", "-old"]);
}

/// Publishes releases as the guide says, while two files change without a pause.
fn releases_are_whole(server: &dyn Server) {
    const RELEASES: &str = "for n in $(seq 12); do
        mkdir v$n; for f in 1 2 3 4 5; do echo $n > v$n/$f; done
        ln -s v$n next; mv -T next current; done";
    let world = World::of(server);
    world.write("echo 0 | tee hot1 hot2");
    let _mirror = world.mirror("");
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for path in ["/app/hot1", "/app/hot2"] {
            let mut client = WireClient::connect(&server.address());
            scope.spawn(move || {
                for count in (0u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    client.set(path, Some(count.to_string().as_bytes()));
                }
            });
        }
        let reader = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                if let Ok(release) = fs::canonicalize(world.copy.join("current")) {
                    assert_eq!(fs::read_dir(release).unwrap().count(), 5);
                } else {
                    let dangles = fs::read_link(world.copy.join("current"));
                    assert!(dangles.is_err() || world.copy.join("current").exists());
                }
                pause(Duration::from_micros(100));
            }
        });
        let _end = SetOnDrop(is_over);
        world.write(RELEASES);
        wait_for_text(&world.copy.join("current/5"), "12\n");
        assert!(!reader.is_finished());
    });
    world.wait_until_equal();
}

/// Publishes release `$n` with six files, and removes the others.
pub const RELEASE: &str = "mkdir -p v$n/deep; echo $n | tee v$n/{1,2,3} v$n/deep/{4,5,6}
    ln -s v$n next; mv -T next current; for v in v*; do [ $v = v$n ] || rm -r $v; done";

/// Checks that a link leads to all files of a [`RELEASE`], unless it moves meanwhile.
pub fn check_release(link: &Path) {
    let Ok(release) = fs::read_link(link) else { return };
    let files = ["1", "2", "3", "deep/4", "deep/5", "deep/6"];
    let missing = files.iter().find(|file| !link.join(file).exists());
    assert!(
        missing.is_none() || fs::read_link(link).unwrap() != release,
        "{release:?} lacks {missing:?}"
    );
}

#[test]
fn a_release_that_is_removed_during_a_comparison_gets_no_link() {
    replace_release_during_comparison(|world, _, n| {
        world.write(&format!("n={}; {RELEASE}", n + 10));
    });
}

#[test]
fn a_release_that_an_import_prunes_during_a_comparison_gets_no_link() {
    replace_release_during_comparison(|world, server, n| {
        let znode = format!("znode -s {}", server.address());
        world
            .sh(&format!("{znode} export /app | sed s/v{n}/v1{n}/ | {znode} import --prune /app"))
            .ok();
    });
}

fn replace_release_during_comparison(replace: impl Fn(&World, &dyn Server, u32)) {
    let server = Znoded::start();
    let world = World::of(&server);
    world.proxy.delay(Duration::from_millis(100));
    for n in [1, 3] {
        world.write(&format!("n={n}; {RELEASE}"));
        let mut once = world.start("--once");
        let staged = || fs::read_dir(world.copy.join(OWN).join("staging")).into_iter().flatten();
        let has_link = || staged().flatten().any(|it| it.path().is_symlink());
        wait_until("it has fetched the link", LIMIT, || has_link() || once.exit_status().is_some());
        world.proxy.fall_silent();
        replace(&world, &server, n);
        world.proxy.speak();
        while once.exit_status().is_none() {
            check_release(&world.copy.join("current"));
            pause(Duration::from_micros(100));
        }
        assert!(once.exit_status().unwrap().success(), "{}", once.log_text());
        assert!(world.copy.join("current/deep/6").exists());
    }
}

/// Ends other threads, also if this one panics.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_link_leads_to_a_whole_release_and_busy_files_hold_up_nothing_on_znoded() {
    releases_are_whole(&Znoded::start());
}

#[test]
fn a_link_leads_to_a_whole_release_and_busy_files_hold_up_nothing_on_zookeeper() {
    releases_are_whole(&DebianZooKeeper::start());
}
