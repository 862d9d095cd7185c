//! A file lock follows its file to new names, and frees those that the file has lost.

use std::time::Duration;

use znodefs_tests::{
    Background, Mount, Proxy, Server, WireClient, Znoded, on_every_server, on_znoded, wait_until,
};

use crate::areas::{hold, mount};

const SOON: Duration = Duration::from_secs(30);

/// Returns the names whose queues have a holder.
fn locked(mount: &Mount) -> String {
    mount.sh("znode locks | awk 'NR > 1 { print $1 }' | sort -u | xargs").ok().trim().into()
}

fn a_new_file_takes_the_place_of_the_locked_one_that_it_replaces(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    let replace = "exec {new}> db.new; flock -n $new; mv db.new db; exec {old}>&-; old=$new";
    let holder = hold(&here, &format!("exec {{old}}> db; flock $old; {replace}; {replace}"));
    assert_eq!(there.sh("sync -d .; flock -n db true").code, 1);
    assert_eq!(locked(&there), "/db");
    drop(holder);
    there.sh("flock db true").ok();

    // The old file's lock goes on if the new one ends first.
    let _holder = hold(&here, "exec 9< db; flock 9; flock db.new mv db.new db");
    assert_eq!(there.sh("sync -d .; flock -n db true").code, 1);
}

fn the_lock_of_another_process_on_the_target_frees_no_name(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    let _backup = hold(&here, "exec 9> f.bak; flock 9");
    let _holder = hold(&here, "echo 1 > f; exec 9< f; flock 9; sed -i.bak s/1/2/ f");
    assert_eq!(there.sh("sync -d .; flock -n f true").code, 1);
}

fn a_reader_of_a_renamed_file_still_excludes_another_readers_upgrade(server: &mut dyn Server) {
    let take = "touch db new; exec 7< db 8< new 9< new; for n in 7 8 9; do flock -s $n; done";
    let upgrade = "mv new db; flock -u 7; flock -n 8 || echo refused";
    assert_eq!(mount(server).sh(&format!("{take}; {upgrade}")).ok(), "refused\n");
}

fn a_name_that_the_file_has_lost_is_free(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    let _holder = hold(&here, "for f in a b c; do exec {file}> $f; flock $file; mv $f $f.1; done");
    assert_eq!(locked(&there), "/a /a.1 /b /b.1 /c /c.1");
    here.sh("mv a.1 a.2; touch new; mv new b.1; rm c.1").ok();
    assert_eq!(locked(&there), "/a /a.2 /b /c");
    there.sh("sync -d .; flock -n a.1 true; flock -n b.1 true").ok();
}

fn a_later_name_is_free_after_another_host_has_replaced_the_file(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    let _holder = hold(&here, "exec 9> log; flock 9; mv log log.1");
    there.sh("sync -d .; touch new; mv new log.1; flock log.1 true").ok();
}

fn a_waiter_goes_on_waiting_while_its_file_is_renamed(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    let holder = hold(&here, "exec 9> log; flock 9; mv log log.1");
    let script = "sync -d .; exec 9< log.1; flock 9; echo got; exec sleep 1000";
    let waiter = Background::in_shell(&there.shell(), script);
    let contenders = "znode ls /znodefs/locks/%2Flog.1 | wc -l";
    wait_until("the waiter is queued", SOON, || here.sh(contenders).stdout == "2\n");
    here.sh("mv log.1 log.2").ok();
    assert_eq!(here.sh(contenders).ok(), "2\n");
    drop(holder);
    waiter.wait_for("got");
}

fn a_lock_follows_the_rename_of_another_host_or_of_its_directory(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    let take = "mkdir d; for f in removed d/below remote; do
        echo $f > $f; exec {file}< $f; flock $file; done";
    let _holder = hold(&here, take);
    here.sh("rm removed && mv d e").ok();
    there.sh("sync -d . && mv remote b").ok();
    let all = "/b /d/below /e/below /remote /removed";
    wait_until("the new names are covered", SOON, || locked(&there) == all);
    assert_eq!(there.sh("flock -n b true").code, 1);
    assert_eq!(here.sh("cat @status/problems").ok(), "");
}

fn a_lock_that_comes_too_late_is_listed_while_it_lasts(server: &mut dyn Server) {
    let [mut here, there] = [mount(server), mount(server)];
    let holder = hold(&here, "echo a > a; exec 9< a; flock 9");
    let _other = hold(&there, "sync -d .; exec 9> b; flock 9; rm b; mv a b");
    here.process().wait_for_log("lock a separate file");
    let problems = || here.sh("cat @status/problems").ok();
    wait_until("it is listed", SOON, || problems().contains("renamed to /b, but its lock"));
    drop(holder);
    wait_until("it has ended", SOON, || problems().is_empty());
}

#[track_caller]
fn wait_for_contenders(server: &dyn Server, path: &str, count: i32) {
    let mut client = WireClient::connect(&server.address());
    let queue = format!("/znodefs/locks/{}", path.replace('/', "%2F"));
    wait_until(&format!("{path} has {count} contenders"), SOON, || {
        client.stat(&queue).map_or(0, |stat| stat.num_children) == count
    });
}

/// Starts a script that locks a file, and then says `got`.
fn wait_for_lock(mount: &Mount, flock: &str, file: &str) -> Background {
    let script = format!("sync -d .; exec {flock} {file} sh -c 'echo got; exec sleep 1000'");
    Background::in_shell(&mount.shell(), &script)
}

fn waiters_under_the_old_and_the_new_name_run_in_turn(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    for (number, flock, rename, new) in
        [(1, "flock -F", "mv 1/f 1/g", "1/g"), (2, "znode fs flock", "mv 2 e", "e/f")]
    {
        let old = format!("{number}/f");
        let holder = hold(&here, &format!("mkdir {number}; exec 9> {old}; flock 9"));
        let early = wait_for_lock(&there, flock, &old);
        wait_for_contenders(server, &format!("/{old}"), 2);
        here.sh(rename).ok();
        wait_for_contenders(server, &format!("/{new}"), 1);
        let late = wait_for_lock(&here, flock, new);
        wait_for_contenders(server, &format!("/{new}"), 2);

        drop(holder);
        late.wait_for("got");
        wait_for_contenders(server, &format!("/{old}"), 0);
        wait_for_contenders(server, &format!("/{new}"), 2);
        assert!(!early.has_said("got"));
        drop(late);
        early.wait_for("got");
        wait_for_contenders(server, &format!("/{old}"), 1);
        wait_for_contenders(server, &format!("/{new}"), 1);
    }
}

fn jobs_that_replace_their_locked_file_lose_no_update(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    here.sh("echo > f").ok();
    let jobs = "sync -d .; for n in 1 2 3; do
        for n in 1 2 3; do flock f sh -c 'sync -d .; sed -i.bak s/^/x/ f'; done & done; wait";
    let mut jobs = [&here, &there].map(|mount| Background::in_shell(&mount.shell(), jobs));
    assert_eq!(jobs.each_mut().map(Background::code), [0, 0]);
    assert_eq!(here.sh("sync -d .; cat f").ok().trim().len(), 18);
}

fn a_waiter_does_not_wait_for_its_own_lock_on_the_replaced_file(server: &mut dyn Server) {
    let [here, there] = [mount(server), mount(server)];
    for (outer, inner) in [("x", "x"), ("s", "s"), ("s", "x"), ("x", "s")] {
        let file = format!("{outer}{inner}");
        let holder = hold(&there, &format!("exec 9> {file}; flock 9"));
        let script = format!("sync -d .; flock -{outer} {file}.1 flock -{inner} {file} echo got");
        let waiter = Background::in_shell(&here.shell(), &script);
        wait_for_contenders(server, &format!("/{file}"), 2);
        here.sh(&format!("mv {file} {file}.1")).ok();
        drop(holder);
        waiter.wait_for("got");
    }
}

#[test]
fn a_waiter_keeps_both_names_across_a_take_over() {
    let server = Znoded::start();
    let [here, mut there] = [mount(&server), mount(&server)];
    let holder = hold(&here, "exec 9> f; flock 9");
    let early = wait_for_lock(&there, "flock -F", "f");
    wait_for_contenders(&server, "/f", 2);
    here.sh("mv f g").ok();
    let late = wait_for_lock(&here, "flock -F", "g");
    wait_for_contenders(&server, "/g", 2);
    there.sh("sync -d .").ok();

    there.take_over(&[&server.address()]);
    drop(holder);
    wait_for_contenders(&server, "/f", 0);
    wait_for_contenders(&server, "/g", 2);
    there.take_over(&[&server.address()]);
    assert!(!early.has_said("got"));
    drop(late);
    early.wait_for("got");
    assert_eq!(locked(&here), "/f /g");
}

#[test]
fn the_locks_in_a_renamed_directory_follow_in_a_few_round_trips() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let (here, there) = (Mount::of(link.address(), &[]), mount(&server));
    there.sh("mkdir d; touch d/{1..100}").ok();
    here.sh("sync -d .").ok();
    let files = (1..=100).map(|name| std::fs::File::open(here.join(format!("d/{name}"))).unwrap());
    let _locked: Vec<_> = files.inspect(|file| file.lock().unwrap()).collect();

    link.delay(Duration::from_millis(50));
    let before = link.round_trips();
    there.sh("mv d e").ok();
    for name in 1..=100 {
        wait_for_contenders(&server, &format!("/e/{name}"), 1);
    }
    let round_trips = link.round_trips() - before;
    assert!(round_trips < 40, "{round_trips} round trips for 100 locks");
    link.delay(Duration::ZERO);
    assert_eq!(here.sh("cat @status/problems").ok(), "");
}

on_every_server![steady;
    a_new_file_takes_the_place_of_the_locked_one_that_it_replaces,
    the_lock_of_another_process_on_the_target_frees_no_name,
    a_reader_of_a_renamed_file_still_excludes_another_readers_upgrade,
    a_name_that_the_file_has_lost_is_free,
    a_waiter_goes_on_waiting_while_its_file_is_renamed,
    a_waiter_does_not_wait_for_its_own_lock_on_the_replaced_file,
];

// Apache ZooKeeper before 3.9 does not show which changes are one rename.
mod remote {
    use super::*;

    on_znoded![steady; |server| server;
        a_later_name_is_free_after_another_host_has_replaced_the_file,
        a_lock_follows_the_rename_of_another_host_or_of_its_directory,
        a_lock_that_comes_too_late_is_listed_while_it_lasts,
        waiters_under_the_old_and_the_new_name_run_in_turn,
        jobs_that_replace_their_locked_file_lose_no_update,
    ];
}
