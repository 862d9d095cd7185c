//! Local changes are reported once, as on other file systems.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use znodefs_tests::{Mount, Proxy, Server, Znoded, on_znoded, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts};

fn own_changes_are_reported_once(mounts: &mut TwoMounts) {
    let watching = Inotifywait::of(&mounts.here);
    mounts.here.sh("mkdir d; rmdir d; touch f; echo x > f; mv f g; rm g").ok();
    // Remote changes follow.
    mounts.there.sh("mkdir last").ok();
    let events = watching.wait_for("CREATE,ISDIR last");
    for (event, count) in [
        ("CREATE,ISDIR d", 1),
        ("DELETE,ISDIR d", 1),
        ("CREATE f", 1),
        ("MOVED_FROM f", 1),
        ("MOVED_TO g", 1),
        ("DELETE f", 0),
        ("CREATE g", 0),
        ("DELETE g", 1),
    ] {
        assert_eq!(events.iter().filter(|known| *known == event).count(), count, "{events:#?}");
    }
    // inotify merges the events of O_TRUNC and the write if the first one was not read.
    let modified = events.iter().filter(|known| *known == "MODIFY f").count();
    assert!((1..=2).contains(&modified), "{events:#?}");
}

fn a_file_created_with_a_suffix_is_reported_by_its_real_name(mounts: &mut TwoMounts) {
    mounts.here.sh("mkdir q").ok();
    let watching = Inotifywait::of(&mounts.here.join("q"));
    mounts.here.sh("cd q; exec 9<>n-@seq; read -r name <&9; echo x >&9; cat $name").ok();
    watching.wait_for("CREATE n-0000000000");
    mounts.here.sh("mkdir q/d@eph").ok();
    watching.wait_for("CREATE,ISDIR d");
    assert_eq!(mounts.here.sh("ls q; cat q/n-0000000000").ok(), "d\nn-0000000000\nx\n");
    mounts.here.sh("rm q/n-0000000000; rmdir q/d").ok();
    let events = watching.wait_for("DELETE,ISDIR d");
    for event in ["CREATE n-0000000000", "DELETE n-0000000000", "CREATE,ISDIR d"] {
        assert_eq!(events.iter().filter(|known| *known == event).count(), 1, "{events:#?}");
    }
}

fn concurrent_writers_on_two_mounts_converge(mounts: &mut TwoMounts) {
    let script = "for n in $(seq 1 100); do echo $0-$n > f; done";
    mounts.here.sh(": > f").ok();
    let watching = Inotifywait::of(&mounts.here);
    std::thread::scope(|scope| {
        let here = scope.spawn(|| mounts.here.shell().sh(&script.replace("$0", "here")).ok());
        mounts.there.sh(&script.replace("$0", "there")).ok();
        here.join().expect("the writer here");
    });
    mounts.there.sh("mkdir last").ok();
    watching.wait_for("CREATE,ISDIR last");
    assert_eq!(mounts.here.sh("cat f").ok(), mounts.there.sh("cat f").ok());
    assert_eq!(mounts.here.sh("stat -c %s f").ok(), mounts.there.sh("stat -c %s f").ok());
}

on_znoded![|server| &mut super::TwoMounts::on(server);
    own_changes_are_reported_once,
    a_file_created_with_a_suffix_is_reported_by_its_real_name,
    concurrent_writers_on_two_mounts_converge,
];

/// Returns the names that a directory has after these events.
fn copy_of(events: &[String]) -> Vec<&str> {
    let mut names = BTreeSet::new();
    for (kind, name) in events.iter().filter_map(|event| event.split_once(' ')) {
        match kind.trim_end_matches(",ISDIR") {
            "CREATE" | "MOVED_TO" => names.insert(name),
            "DELETE" | "MOVED_FROM" => names.remove(name),
            _ => continue,
        };
    }
    Vec::from_iter(names)
}

#[test]
fn a_file_that_is_removed_before_its_event_does_not_come_back() {
    const FILES: usize = 150;
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let (here, there) = (Mount::of(proxy.address(), &[]), Mount::of(&server.address(), &[]));
    there.sh("mkdir in staging").ok();
    let watching = Inotifywait::without_subdirectories(&here.join("in"));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0..FILES {
                let name = there.join(format!("in/{number}"));
                let written = if number % 2 == 0 { there.join("staging/t") } else { name.clone() };
                std::os::unix::fs::symlink("job", &written).unwrap();
                let _ = fs::rename(written, name);
            }
        });
        for number in 0..FILES {
            let deadline = znodefs_tests::deadline::Deadline::after(LIMIT);
            while fs::remove_file(here.join(format!("in/{number}"))).is_err() {
                assert!(!deadline.has_passed(), "file {number} did not arrive");
            }
        }
    });
    there.sh("mkdir in/before").ok();
    watching.wait_for("CREATE,ISDIR before");
    proxy.cut();
    there.sh("mkdir in/missed").ok();
    proxy.mend();
    let events = watching.wait_for("CREATE,ISDIR missed");
    assert_eq!(copy_of(&events), ["before", "missed"], "{events:#?}");
    assert_eq!(watching.names_of("DELETE").len(), FILES, "{events:#?}");
}

#[test]
fn each_removal_of_a_directory_that_is_created_again_at_once_is_reported() {
    const ROUNDS: usize = 50;
    let server = Znoded::start();
    let TwoMounts { here, there, .. } = &TwoMounts::on(&server);
    here.sh("mkdir -p top/d away").ok();
    let watching = Inotifywait::without_subdirectories(&here.join("top"));
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let deadline = znodefs_tests::deadline::Deadline::after(3 * LIMIT);
            while !is_over.load(Ordering::Relaxed) && !deadline.has_passed() {
                let _ = fs::create_dir(here.join("top/d"));
            }
        });
        let directory = there.join("top/d");
        for round in 0..ROUNDS {
            wait_until("it is removed", LIMIT, || match round % 2 {
                0 => fs::remove_dir(&directory).is_ok(),
                _ => fs::rename(&directory, there.join(format!("away/{round}"))).is_ok(),
            });
        }
        wait_until("it is back", LIMIT, || directory.exists());
        is_over.store(true, Ordering::Relaxed);
    });
    there.sh("mkdir top/end").ok();
    let events = watching.wait_for("CREATE,ISDIR end");
    let removals = ["DELETE,ISDIR", "MOVED_FROM,ISDIR"].map(|kind| watching.names_of(kind).len());
    assert_eq!(removals[0] + removals[1], ROUNDS, "{events:#?}");
    assert_eq!(copy_of(&events), ["d", "end"], "{events:#?}");
}
