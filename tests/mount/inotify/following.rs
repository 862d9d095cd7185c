//! Descriptors, watches and working directories follow what another machine renames. Where servers
//! cannot tell a rename, they end with an error or an event.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::{
    Background, DebianZooKeeper, LastRelease, Mount, Proxy, Server, WireClient, Znoded, wait_until,
};

use crate::fixture::{Inotifywait, LIMIT, TwoMounts, with_renames};

fn appender(mount: &Mount, name: &str) -> File {
    mount.sh("sync -d .").ok();
    File::options().append(true).create(true).open(mount.join(name)).unwrap()
}

fn commit(mut file: &File, line: &str) -> std::io::Result<()> {
    file.write_all(format!("{line}\n").as_bytes())?;
    file.sync_all()
}

/// Watches a file or directory, and prints the events of the inode itself.
fn watch_itself(mount: &Mount, name: &str) -> Background {
    let script = format!(
        "sync -d .; exec inotifywait -m -e modify,move_self,delete_self --format %e {name}"
    );
    let watcher = Background::start(mount, &script);
    watcher.wait_for("Watches established.");
    watcher
}

/// A process with a working directory.
struct Resident(Background);

impl Resident {
    fn of(mount: &Mount, directory: &str) -> Resident {
        let process = Background::start(
            mount,
            &format!("sync -d .; cd {directory} && echo in; exec sleep 1000"),
        );
        process.wait_for("in");
        Resident(process)
    }

    fn path(&mut self, name: &str) -> String {
        format!("/proc/{}/cwd{name}", self.0.process().pid())
    }

    #[track_caller]
    fn wait_until_in(&mut self, mount: &Mount, directory: &str) {
        let link = self.path("");
        wait_until(directory, LIMIT, || fs::read_link(&link).unwrap() == mount.join(directory));
    }
}

fn a_writer_goes_on_into_the_renamed_file(mounts: &mut TwoMounts) {
    let cases = [
        ("mv d/log d/log.1", "d/log.1"),
        ("mv d/log d/log.1; : > d/log", "d/log.1"),
        ("mv d/log d/old", "d/old"),
        ("mv d/log d/a; mv d/a d/b", "d/b"),
        ("mv d/log far/away", "far/away/log"),
        ("mv d far/away; mkdir d; : > d/log", "far/away/d/log"),
    ];
    for (number, (rename, target)) in cases.into_iter().enumerate() {
        let there = |script: &str| {
            mounts.there.sh(&format!("sync -d .; mkdir -p {number}; cd {number}; {script}")).ok()
        };
        there("mkdir -p d far/away; echo old > d/old");
        let mut log = appender(&mounts.here, &format!("{number}/d/log"));
        commit(&log, "1").unwrap();
        log.write_all(b"2\n").unwrap();
        there(rename);
        mounts.here.sh("sync -d .").ok();
        commit(&log, "3").expect(rename);
        there(&format!("echo 4 >> {target}"));
        commit(&log, "5").expect(rename);
        assert_eq!(there(&format!("cat {target}; ! test -s d/log")), "1\n2\n3\n4\n5\n", "{rename}");
        let named = fs::metadata(mounts.here.join(format!("{number}/{target}"))).unwrap();
        assert_eq!(named.ino(), log.metadata().unwrap().ino(), "{rename}");
    }
}

fn no_call_fails_while_renames_go_on(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p a/0 b; echo value > a/0/f").ok();
    let mut resident = Resident::of(&mounts.here, "a/0");
    let log = appender(&mounts.here, "a/0/log");
    let script = "for n in $(seq 30); do mv a/$((n - 1)) b/$n && mv b/$n a/$n || exit; done";
    let mut renamer = Background::start(&mounts.there, script);
    let mut written = String::new();
    for round in 0.. {
        // Each commit makes a rename start again.
        if round < 80 {
            commit(&log, &round.to_string()).unwrap();
            written += &format!("{round}\n");
        }
        assert_eq!(fs::read_to_string(resident.path("/f")).unwrap(), "value\n");
        assert_eq!(fs::read_dir(resident.path("")).unwrap().count(), 2);
        assert_eq!(log.metadata().unwrap().len(), written.len() as u64);
        if renamer.process().exit_status().is_some() {
            break;
        }
    }
    assert_eq!(renamer.code(), 0);
    assert_eq!(mounts.there.sh("sync -d .; cat a/30/log").ok(), written);
    resident.wait_until_in(&mounts.here, "a/30");
}

fn a_change_after_a_read_conflicts_only_with_another_value(mounts: &mut TwoMounts) {
    for (script, result) in [("mv f g", "New\n"), ("echo two > f; mv f g", "two\n")] {
        mounts.here.sh("sync -d .; rm -f g; echo new > e; mv e f").ok();
        let mut file = File::options().read(true).write(true).open(mounts.here.join("f")).unwrap();
        file.read_to_end(&mut Vec::new()).unwrap();
        mounts.there.sh(&format!("sync -d .; {script}")).ok();
        file.write_all_at(b"N", 0).unwrap();
        assert_eq!(file.sync_all().is_ok(), result == "New\n");
        assert_eq!(mounts.there.sh("sync -d .; cat g").ok(), result);
    }
}

fn a_watch_and_tail_follow_a_file(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p far/away; echo old | tee seen unseen").ok();
    let _seen = watch_itself(&mounts.here, "seen");
    for target in ["g", "far/away/g", "seen", "unseen"] {
        mounts.there.sh("echo first > f").ok();
        let watcher = watch_itself(&mounts.here, "f");
        let tail = Background::start(&mounts.here, "exec tail ---disable-inotify -f -s 0.1 f");
        tail.wait_for("first");
        mounts.there.sh(&format!("mv f {target}; echo second >> {target}")).ok();
        watcher.wait_for("MOVE_SELF");
        tail.wait_for("second");
        let later =
            watch_changes(watcher, || mounts.there.sh(&format!("echo third >> {target}")).ok());
        tail.wait_for("third");
        drop(tail);
        mounts.there.sh(&format!("rm {target}")).ok();
        later.wait_for("DELETE_SELF");
    }
}

/// Waits until a watcher reports a change.
fn watch_changes(mut watcher: Background, change: impl Fn() -> String) -> Background {
    let mut count = || watcher.process().log_text().matches("MODIFY").count();
    let before = count();
    change();
    wait_until("the change is reported", LIMIT, || count() > before);
    watcher
}

fn a_mount_that_lags_reports_the_whole_way(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p a/sub far; echo 1 | tee f leaving").ok();
    let file = watch_itself(&mounts.here, "f");
    let leaving = watch_itself(&mounts.here, "leaving");
    let directory = Inotifywait::of(&mounts.here.join("a/sub"));
    let mut resident = Resident::of(&mounts.here, "a/sub");
    mounts.here.process().signal(Signal::SIGSTOP);
    let script = "mv f g; echo x >> g; rm g; mv leaving far; rm far/leaving
        mkdir a/sub/1; mv a b; mkdir -p a/sub/no b/sub/2; mv b far; mv far near; mkdir near/b/sub/3";
    let ran = mounts.there.sh(script);
    mounts.here.process().signal(Signal::SIGCONT);
    ran.ok();
    for event in &["MOVE_SELF", "MODIFY", "DELETE_SELF"] {
        file.wait_for(event);
    }
    leaving.wait_for("DELETE_SELF");
    directory.expect(&["CREATE,ISDIR 1", "CREATE,ISDIR 2", "CREATE,ISDIR 3"]);
    resident.wait_until_in(&mounts.here, "near/b/sub");
}

/// A filtered watch does not report the removal, so the file seems to move with its directory.
fn a_file_that_was_removed_unseen_does_not_move_on(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir far; echo 1 > f").ok();
    let file = watch_itself(&mounts.here, "f");
    mounts.here.process().signal(Signal::SIGSTOP);
    let ran = mounts.there.sh("mv f far; rm far/f; mv far near");
    mounts.here.process().signal(Signal::SIGCONT);
    ran.ok();
    file.wait_for("DELETE_SELF");
}

fn a_working_directory_moves_into_an_unknown_directory(mounts: &mut TwoMounts) {
    mounts.there.sh("mkdir -p jobs/7 done/today; echo value > jobs/7/f").ok();
    let mut resident = Resident::of(&mounts.here, "jobs/7");
    let watching = Inotifywait::of(&mounts.here.join("jobs/7"));
    mounts.there.sh("mv jobs/7 done/today; mkdir done/today/7/new").ok();
    assert_eq!(fs::read_to_string(resident.path("/f")).unwrap(), "value\n");
    watching.expect(&["CREATE,ISDIR new"]);
    resident.wait_until_in(&mounts.here, "done/today/7");
    fs::write(resident.path("/result"), "ok").unwrap();
    assert_eq!(mounts.there.sh("sync -d .; cat done/today/7/result").ok(), "ok");
}

fn a_transaction_that_copies_nothing_gets_no_output(mounts: &mut TwoMounts) {
    let mut client = WireClient::connect(&mounts.server.address());
    for (path, value) in [("/same-length", "new\n"), ("/longer", "another\n")] {
        let log = appender(&mounts.here, "log");
        commit(&log, "old").unwrap();
        let new =
            CreateRequest::new(path, Some(value.into()), Acl::open(), CreateMode::Persistent, 0);
        client.multi(vec![Request::Create(new), Request::Delete { path: "/log", version: -1 }]);
        assert_eq!(commit(&log, "secret").unwrap_err().raw_os_error(), Some(libc::ESTALE));
        assert_eq!(client.data(path).unwrap(), value);
    }
}

/// Renames a directory without a pause while `take_over` runs.
fn follows_across(here: &mut Mount, there: &Mount, take_over: impl Fn(&mut Mount)) {
    there.sh("mkdir -p top/0/sub").ok();
    let mut resident = Resident::of(here, "top/0/sub");
    let top = Inotifywait::without_subdirectories(&here.join("top"));
    let inside = Inotifywait::of(&here.join("top/0/sub"));
    let log = appender(here, "log");
    let is_over = AtomicBool::new(false);
    let name = |number: usize| there.join(format!("top/{number}"));
    let last = std::thread::scope(|scope| {
        let renamer = scope.spawn(|| {
            let rounds = (0..1000).take_while(|_| !is_over.load(Ordering::Relaxed));
            rounds.inspect(|round| fs::rename(name(*round), name(round + 1)).unwrap()).count()
        });
        take_over(here);
        is_over.store(true, Ordering::Relaxed);
        renamer.join().unwrap()
    });
    there.sh(&format!("mv log log.1; mkdir top/{last}/sub/new")).ok();
    top.wait_for(&format!("MOVED_TO,ISDIR {last}"));
    assert_eq!(top.names_of("DELETE,ISDIR"), [""; 0]);
    inside.expect(&["CREATE,ISDIR new"]);
    resident.wait_until_in(here, &format!("top/{last}/sub"));
    commit(&log, "line").unwrap();
    assert_eq!(there.sh("sync -d .; cat log.1").ok(), "line\n");
}

#[test]
fn a_directory_is_followed_during_a_take_over() {
    let server = Znoded::start();
    let TwoMounts { mut here, there, .. } = TwoMounts::on(&server);
    follows_across(&mut here, &there, |here| here.take_over(&[&server.address()]));
}

#[test]
fn a_directory_is_followed_during_a_take_over_from_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let [mut here, there] = [(); 2].map(|()| release.mount(&server.address(), &[]));
    follows_across(&mut here, &there, |here| here.take_over(&[&server.address()]));
}

fn nothing_falls_silent(here: &Mount, there: &Mount, unseen: impl Fn(&str)) {
    there.sh("mkdir -p d/sub; touch f d/sub/f").ok();
    let watchers = ["f", "d/sub/f", "d/sub"].map(|name| watch_itself(here, name));
    let logs = ["log", "d/log"].map(|name| appender(here, name));
    unseen("mv f g; mv d e; mv log log.1; : > log");
    for watcher in &watchers {
        watcher.wait_for("DELETE_SELF");
    }
    for mut log in logs {
        wait_until("a write fails", LIMIT, || log.write_all(b"line\n").is_err());
    }
    assert_eq!(there.sh("sync -d .; cat log log.1 e/log").ok(), "");
}

#[test]
fn a_rename_during_an_outage_ends_watches_and_writes() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let here = Mount::of(proxy.address(), &[]);
    let there = Mount::of(&server.address(), &[]);
    nothing_falls_silent(&here, &there, |script| {
        proxy.cut();
        there.sh(script).ok();
        proxy.mend();
    });
}

#[test]
fn a_rename_without_zxids_ends_watches_and_writes_on_zookeeper() {
    let server = DebianZooKeeper::start();
    let TwoMounts { here, there, .. } = TwoMounts::on(&server);
    nothing_falls_silent(&here, &there, |script| drop(there.sh(script).ok()));
}

#[test]
fn bursts_of_renames_and_creations_cost_no_requests() {
    let server = Znoded::start();
    let here = Mount::of(&server.address(), &[]);
    let mut client = WireClient::connect(&server.address());
    here.sh("mkdir d").ok();
    let watching = Inotifywait::of(&here.join("d"));
    let requests = |mount: &Mount| -> u64 {
        let stats = fs::read_to_string(mount.join("@status/stats")).unwrap();
        let line = stats.lines().find_map(|line| line.strip_prefix("requests_sent")).expect(&stats);
        line.trim().parse().unwrap()
    };
    fn create(path: &str) -> Request<'_> {
        Request::Create(CreateRequest::new(
            path,
            Some("x".into()),
            Acl::open(),
            CreateMode::Persistent,
            0,
        ))
    }
    let before = requests(&here);
    let paths: Vec<_> = (0..1500).map(|number| format!("/d/{number}")).collect();
    client.multi(paths.iter().map(|path| create(path)).collect());
    watching.wait_for("CLOSE_WRITE 1499");
    let targets: Vec<_> = paths[..1000].iter().map(|path| format!("{path}.done")).collect();
    let renames = paths
        .iter()
        .zip(&targets)
        .map(|(path, to)| Request::Multi(vec![create(to), Request::Delete { path, version: -1 }]));
    let renames: Vec<_> = renames.collect();
    let mut client = WireClient::connect(&server.address());
    client.try_call_all(&renames).unwrap().into_iter().for_each(|answer| drop(answer.unwrap()));
    watching.wait_for("MOVED_TO 999.done");
    assert_eq!(watching.names_of("MOVED_TO").len(), 1000);
    // A replay that begins between the events of one transaction asks about one batch.
    let sent = requests(&here) - before;
    println!("{sent} requests");
    assert!(sent <= 200, "{sent}");
}

with_renames![
    a_writer_goes_on_into_the_renamed_file,
    no_call_fails_while_renames_go_on,
    a_change_after_a_read_conflicts_only_with_another_value,
    a_watch_and_tail_follow_a_file,
    a_mount_that_lags_reports_the_whole_way,
    a_file_that_was_removed_unseen_does_not_move_on,
    a_working_directory_moves_into_an_unknown_directory,
    a_transaction_that_copies_nothing_gets_no_output,
];
