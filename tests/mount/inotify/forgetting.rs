//! An idle watch gets its events after the kernel has freed unused names, as any busy machine does.

use znodefs_tests::{Mount, wait_until};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts, on_both_servers, on_steady_znoded};

pub fn count(mount: &Mount, name: &str) -> usize {
    let stats = std::fs::read_to_string(mount.join("@status/stats")).unwrap();
    let line = stats.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap().parse().unwrap()
}

fn idle_watches_outlast_the_directories_above_them(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p app/conf etc/app; echo 1 > etc/app/file").ok();
    let directory = Inotifywait::of(&mounts.here.join("app/conf"));
    let file = Inotifywait::of(&mounts.here.join("etc/app/file"));
    mounts.here.free_names();
    mounts.there.sh("echo 1 > app/conf/new; echo 2 > etc/app/file").ok();
    directory.expect(&["CREATE new", "MODIFY new", "CLOSE_WRITE new"]);
    file.expect(&["MODIFY .", "CLOSE_WRITE ."]);
    mounts.here.free_names();
    mounts.there.sh("rm -r app etc").ok();
    directory.wait_for("DELETE new");
    directory.wait_for("DELETE_SELF ");
    file.wait_for("DELETE_SELF .");
    wait_until("only the root is left", LIMIT, || count(&mounts.here, "inodes") == 1);
}

fn an_idle_watch_follows_the_rename_of_a_forgotten_directory(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p a/b/c elsewhere").ok();
    let watching = Inotifywait::of(&mounts.here.join("a/b/c"));
    for (rename, directory) in [("a moved", "moved/b/c"), ("moved/b elsewhere", "elsewhere/b/c")] {
        mounts.here.free_names();
        let name = directory.replace('/', "-");
        mounts.there.sh(&format!("mv {rename}; mkdir {directory}/{name}")).ok();
        watching.wait_for(&format!("CREATE,ISDIR {name}"));
    }
}

fn a_directory_that_is_forgotten_during_its_replay_is_still_renamed(mounts: &mut TwoMounts) {
    const COUNT: usize = 100;
    mounts.there.sh(&format!("mkdir $(seq {COUNT})")).ok();
    let watching = Inotifywait::without_subdirectories(&mounts.here);
    for number in 1..=COUNT {
        let [from, to] = [format!("{number}"), format!("{number}.new")];
        let held = std::fs::File::open(mounts.here.join(&from)).unwrap();
        std::fs::rename(mounts.there.join(&from), mounts.there.join(&to)).unwrap();
        drop(held);
        for _ in 0..20 {
            mounts.here.free_names();
        }
        watching.wait_for(&format!("MOVED_TO,ISDIR {to}"));
    }
}

on_both_servers![idle_watches_outlast_the_directories_above_them];

mod renames {
    use super::*;

    on_steady_znoded![
        a_directory_that_is_forgotten_during_its_replay_is_still_renamed,
        an_idle_watch_follows_the_rename_of_a_forgotten_directory
    ];
}
