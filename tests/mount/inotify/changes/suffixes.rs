//! A watch on a name with a suffix gets the events of its znode, whoever holds or changes that.

use znodefs_tests::{Background, Mount};

use crate::fixture::{TwoMounts, on_both_servers};

/// Watches a name as a script does that waits for a lock, so `$$` is not the holder.
fn watch(mount: &Mount, name: &str) -> Background {
    let events = "modify,close_write,attrib,move_self,delete_self";
    let script = format!("sync -d .; exec inotifywait -m -e {events} --format %e {name}");
    let watcher = Background::start(mount, &script);
    watcher.wait_for("Watches established.");
    watcher
}

fn hold(mount: &Mount, command: &str, name: &str) -> Background {
    let script = format!("sync -d .; {command} {name} && echo held; exec sleep 1000");
    let holder = Background::start(mount, &script);
    holder.wait_for("held");
    holder
}

fn a_waiter_wakes_when_the_lock_ends(mounts: &mut TwoMounts) {
    let TwoMounts { here, there, .. } = &*mounts;
    for (command, name, end) in [
        ("mkdir", "l@pid=$$", Some("rmdir l")),
        ("mkdir", "l@pid=$$", None),
        ("mkdir", "l@pid=$$,container", None),
        ("mkdir", "l@eph", Some("rmdir l@eph")),
        ("mkdir", "l@eph,container", Some("rm -r l@eph,container")),
        ("touch", "l@pid=$$", Some("rm l")),
        ("touch", "l@eph", Some("rm l@eph")),
        ("touch", "l@eph", Some("rm l")),
        ("exec 9>", "l@fd", None),
    ] {
        println!("{command} {name}; {end:?}");
        let holder = hold(there, command, name);
        let watchers = [here, there].map(|mount| watch(mount, name));
        match end {
            Some(end) => drop(there.sh(end).ok()),
            None => drop(holder),
        }
        for watcher in &watchers {
            watcher.wait_for("DELETE_SELF");
        }
    }
}

#[test]
fn a_waiter_on_the_holders_machine_wakes_when_the_lock_is_broken_or_replaced() {
    let server = znodefs_tests::Znoded::start();
    let TwoMounts { here, there, .. } = &TwoMounts::on(&server);
    // Only the holder's host can rename an ephemeral file.
    for (mount, rename) in [(here, None), (there, Some("mv l m; rm m"))] {
        for end in ["rm l", "touch new; mv new l; rm l"].into_iter().chain(rename) {
            println!("{end}");
            let _holder = hold(there, "touch", "l@eph");
            let watcher = watch(there, "l@eph");
            mount.sh(&format!("sync -d .; {end}")).ok();
            watcher.wait_for("DELETE_SELF");
        }
    }
}

#[test]
fn a_waiter_wakes_when_the_last_user_of_a_removed_lock_is_gone() {
    let server = znodefs_tests::Znoded::start();
    let TwoMounts { here, there, .. } = &TwoMounts::on(&server);
    let _holder = hold(there, "touch", "l@eph next@eph");
    let users = [here, there].map(|mount| hold(mount, "exec 9<", "l@eph"));
    let [watchers, later] =
        ["l@eph", "next@eph"].map(|name| [here, there].map(|mount| watch(mount, name)));
    there.sh("rm l next").ok();
    // The first removal is complete when the second is reported.
    for watcher in &later {
        watcher.wait_for("DELETE_SELF");
    }
    drop(users);
    for watcher in &watchers {
        watcher.wait_for("DELETE_SELF");
    }
}

fn a_waiter_hears_of_a_new_value(mounts: &mut TwoMounts) {
    let _holder = hold(&mounts.there, "touch", "l@pid=$$");
    let watchers = [&mounts.here, &mounts.there].map(|mount| watch(mount, "l@pid=$$"));
    mounts.there.sh("echo value > l").ok();
    for watcher in watchers {
        watcher.wait_for("MODIFY");
        watcher.wait_for("CLOSE_WRITE,CLOSE");
    }
}

#[test]
fn a_waiter_hears_of_a_new_mode_and_of_a_rename() {
    let server = znodefs_tests::Znoded::start();
    let TwoMounts { here, there, .. } = &TwoMounts::on(&server);
    for (command, attrib) in [("touch", "ATTRIB"), ("mkdir", "ATTRIB,ISDIR")] {
        let _holder = hold(there, command, "l@pid=$$");
        let watchers = [here, there].map(|mount| watch(mount, "l@pid=$$"));
        for (script, event) in
            [("chmod 700 l", attrib), ("mv l m", "MOVE_SELF"), ("rm -d m", "DELETE_SELF")]
        {
            there.sh(script).ok();
            for watcher in &watchers {
                watcher.wait_for(event);
            }
        }
    }
}

on_both_servers![a_waiter_wakes_when_the_lock_ends, a_waiter_hears_of_a_new_value];
