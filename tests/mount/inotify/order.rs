//! Names that come and go faster than the mount can ask about them, and recursive watchers.

use std::os::unix::fs::MetadataExt;

use crate::fixture::{Inotifywait, TwoMounts, on_both_servers};

fn every_creation_and_deletion_is_reported_in_order(mounts: &mut TwoMounts) {
    let (watching, mut expected) = (Inotifywait::without_subdirectories(&mounts.here), Vec::new());
    for name in (0..300).map(|round| if round < 150 { "same".into() } else { round.to_string() }) {
        std::fs::create_dir(mounts.there.join(&name)).unwrap();
        std::fs::remove_dir(mounts.there.join(&name)).unwrap();
        expected.extend(["CREATE", "DELETE"].map(|event| format!("{event},ISDIR {name}")));
    }
    watching.expect(&expected.iter().map(String::as_str).collect::<Vec<_>>());
}

fn a_recursive_watcher_watches_every_new_directory(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.here);
    mounts.there.sh("for n in $(seq 30); do mkdir -p $n/a/b/c; echo 1 > $n/a/b/c/f; done").ok();
    for path in (1..=30).flat_map(|n| ["", "/a", "/a/b", "/a/b/c"].map(|it| format!("{n}{it}"))) {
        // Directories have the same number on every mount, and this one must not be looked up here.
        watching.wait_for_watch(mounts.there.join(&path).metadata().unwrap().ino(), &path);
    }
}

on_both_servers![
    every_creation_and_deletion_is_reported_in_order,
    a_recursive_watcher_watches_every_new_directory,
];
