//! stress-ng: concurrent processes that lock, watch, create, rename, open and touch files.

use znodefs_tests::{World, on_every_backend};

use crate::{LIMIT, rounds};

/// The stressors, and whether they check what they see. `open` cannot: it opens with random flags,
/// some of which ask for sequential and ephemeral znodes here.
const STRESSORS: &[(&str, bool)] = &[
    ("flock", true),
    ("lockf", true),
    ("inotify", true),
    ("dir", true),
    ("dirdeep", true),
    ("dirmany", true),
    ("rename", true),
    ("open", false),
    ("utime", true),
];

/// How long each stressor runs per round, in seconds.
const SECONDS: u64 = 1;

fn many_concurrent_processes_succeed(world: &World) {
    world.sh("mkdir stress").ok();
    for (stressor, verifies) in STRESSORS {
        let seconds = SECONDS * rounds();
        let verify = if *verifies { "--verify" } else { "" };
        let script = format!(
            "cd stress && exec stress-ng --{stressor} 2 --timeout {seconds} {verify} --temp-path . 2>&1"
        );
        let shell = world.mount.shell().time_limit(LIMIT * rounds() as u32);
        let said = shell.sh(&script).ok();
        assert!(said.contains(": 2 "), "{stressor} did not run: {said}");
        for trouble in [" fail: ", " error: "] {
            assert!(!said.contains(trouble), "{stressor}: {said}");
        }
    }
    world.sh("rm -r stress; mkdir after; ls after").ok();
}

on_every_backend!(many_concurrent_processes_succeed);
