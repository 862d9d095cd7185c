//! Open files across take-overs, and beside mounts of the last release.

use znodefs_tests::{Background, LastRelease, Server, Znoded};

use super::{Daemon, counter, events_of, wait_for_value};
use crate::fixture::Inotifywait;

#[test]
fn what_the_last_release_has_buffered_is_seen_after_a_take_over() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let address = server.address();
    let mut mount = release.mount(&address, &[]);
    let older = release.mount(&address, &[]);
    let newer = server.mount(&[]);
    mount.sh("echo old > f").ok();
    let watching = Inotifywait::of(&newer);
    let script = "exec inotifywait -m -e modify f > >(while read -r _; do cat f; done)";
    let reader = Background::start(&mount, script);
    reader.wait_for("Watches established.");
    let mut daemon = Daemon::start(&mount, ">> log");
    let mut writer = Daemon::start(&mount, "> f");
    daemon.say("one\n");
    writer.say("new\n");
    reader.wait_for("old");
    mount.take_over(&[&address]);
    wait_for_value(&older, "log", "one\n");
    let tail = Background::start(&older, "exec tail -f log");
    daemon.say("two\n");
    mount.take_over(&[&address]);
    tail.wait_for("two");
    mount.take_over(&[&address]);
    assert_eq!(newer.sh("cat f log").ok(), "old\none\ntwo\n");
    assert!(!events_of("log", &watching, &mount).contains(&"CLOSE_WRITE".into()));
    daemon.end();
    watching.wait_for("CLOSE_WRITE log");
    writer.end();
    reader.wait_for("new");
}

#[test]
fn quick_writers_cost_one_commit_and_no_more_requests_than_in_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let mounts = [release.mount(&server.address(), &[]), server.mount(&[])];
    for script in ["echo a > f", "echo a >> f", "{ echo a; echo b; } >> f"] {
        // A run takes more requests if a cache has expired.
        let [old, new] = mounts.each_ref().map(|mount| {
            let counters = || ["commits", "requests_sent"].map(|name| counter(mount, name));
            let cost = |_| {
                let before = counters();
                mount.shell().sh(script).ok();
                let after = counters();
                (after[0] - before[0], after[1] - before[1])
            };
            (0..10).map(cost).min().unwrap()
        });
        assert!(new.0 == 1 && new.1 <= old.1, "{script}: {new:?} after {old:?}");
    }
}
