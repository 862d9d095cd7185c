//! A mount that is a little behind changes what a name is now, and with `-o fresh` also reads it.
//! Each command ends before the next begins, and the expected results are those of tmpfs.

use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::{
    Background, DebianZooKeeper, LastRelease, Mount, Production, Proxy, Server, WireClient, Znoded,
    wait_until,
};

use crate::{LIMIT, sent_when_quiet, statistic};

/// B hears of A's changes half of this later.
const LAG: Duration = Duration::from_millis(800);

/// Two mounts of one tree. Mounts end before their servers.
struct Hosts<'a> {
    a: Mount,
    b: Mount,
    /// Between B and its servers.
    links: &'a [Proxy],
    address: String,
}

fn on_server(address: String, options: &str, test: fn(&Hosts)) {
    let link = Proxy::of(&address);
    let b = Mount::of(link.address(), &["-o", options]);
    test(&Hosts { a: Mount::of(&address, &[]), b, links: std::slice::from_ref(&link), address });
}

fn in_production(options: &str, test: fn(&Hosts)) {
    let production = Production::start();
    let [a, b] = [(); 2].map(|()| production.next_writer());
    let links = b.links();
    let (a, b) = (a.mount(&[]), b.mount(&["-o", options]));
    let [a, b] = [a, b].map(|mount| mount.with_shell(|shell| shell.user(0)));
    test(&Hosts { a, b, links, address: production.address() });
}

macro_rules! on_all {
    ($($name:ident: $options:literal),* $(,)?) => {
        mod znoded {
            $(#[test] fn $name() {
                let server = super::Znoded::start();
                super::on_server(super::Server::address(&server), $options, super::$name)
            })*
        }
        mod zookeeper {
            $(#[test] fn $name() {
                let server = super::DebianZooKeeper::start();
                super::on_server(super::Server::address(&server), $options, super::$name)
            })*
        }
        mod production {
            $(#[test] fn $name() { super::in_production($options, super::$name) })*
        }
    };
}

on_all![
    changes_hit_what_a_name_is_now: "rw",
    renames_with_noreplace_never_replace: "rw",
    creations_succeed_in_a_directory_that_was_just_renamed: "rw",
    a_lost_lock_neither_writes_nor_removes_the_next: "rw",
    descriptors_write_to_their_own_file_or_nowhere: "rw",
    a_moved_file_gets_every_acknowledged_write_although_its_name_is_reused: "rw",
    attributes_that_are_known_to_be_old_are_not_shown: "timeout=30",
    a_script_ends_as_it_has_begun: "rw",
    a_log_is_read_and_appended_to_in_order: "rw",
    fresh_reads_see_every_earlier_change: "fresh",
];

impl Hosts<'_> {
    /// Runs a script on B after it has caught up.
    #[track_caller]
    fn on_b(&self, script: &str) -> String {
        self.b.shell().sh(&format!("sync -d .\n{script}")).ok()
    }

    /// Runs a script on A after it has caught up.
    #[track_caller]
    fn on_a(&self, script: &str) -> String {
        self.a.shell().sh(&format!("sync -d .\n{script}")).ok()
    }

    /// Makes changes of which B has not heard when this returns.
    fn unnoticed<T>(&self, change: impl FnOnce() -> T) -> T {
        self.links.iter().for_each(|link| link.delay(LAG));
        let result = change();
        self.links.iter().for_each(|link| link.delay(Duration::ZERO));
        result
    }

    /// Prepares a directory on A, reads it on B, and then runs a script on each.
    #[track_caller]
    fn row(&self, before: &str, on_a: &str, on_b: &str) -> String {
        self.on_a(&format!("rm -rf row; mkdir row; cd row; {before}"));
        self.on_b("ls -lR row; grep -rc '' row || true");
        self.unnoticed(|| self.on_a(&format!("cd row; {on_a}")));
        self.b.shell().sh(&format!("cd row; {on_b}")).ok()
    }

    fn transaction(&self, operations: Vec<Request<'_>>) {
        let mut client = WireClient::connect(&self.address);
        let results = client.multi(operations);
        assert!(results.iter().all(|it| matches!(it, znodefs::wire::MultiResult::Ok(..))));
    }
}

fn create<'a>(path: &'a str, data: Option<&'static str>) -> Request<'a> {
    let data = data.map(Into::into);
    Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
}

fn changes_hit_what_a_name_is_now(hosts: &Hosts) {
    let recreate = "rm f; echo new > f";
    for (on_a, on_b, expected) in [
        (recreate, "echo k >> f", "f:new f:k"),
        (recreate, "touch f", "f:new"),
        (recreate, "truncate -s 2 f", "f:ne"),
        ("mv f f.1; echo x >> f", "echo y >> f", "f:x f:y f.1:old"),
        ("mv f done; echo job2 > f", "mv f mine", "done:old mine:job2"),
        ("mv f f.bak", "echo 2 > f", "f:2 f.bak:old"),
        ("rm f", "echo 2 > f", "f:2"),
        ("rm f; mkdir f; echo in > f/in", "! unlink f 2> /dev/null", "f/in:in"),
        ("mv d e; mkdir d", "echo x > d/x", "d/x:x f:old"),
        ("rmdir d; : > d", "! rmdir d 2> /dev/null; echo file >> d", "d:file f:old"),
    ] {
        hosts.row("echo old > f; mkdir d", on_a, on_b);
        let found = hosts.on_a("cd row; grep -r '' | sort -s -t: -k1,1");
        assert_eq!(found.trim().replace('\n', " "), expected, "{on_a}, then {on_b}");
    }
    for (on_a, on_b, expected) in [
        ("chmod 755 f", "chmod 644 f", "f 644"),
        ("chmod 755 f", "mv f g", "g 755"),
        ("mv f g; echo new > f", "exec 3< f; chmod 755 f", "f 755 g 644"),
    ] {
        hosts.row("echo old > f", on_a, on_b);
        hosts.on_b("true");
        // ZooKeeper does not report the ACL.
        let modes = || hosts.on_a("cd row; stat -c '%n %a' *").trim().replace('\n', " ");
        wait_until(&format!("{on_a}, then {on_b}: {expected}"), LIMIT, || modes() == expected);
    }
}

/// B takes the target for absent, so its kernel passes the call on, and the mount must refuse it.
fn renames_with_noreplace_never_replace(hosts: &Hosts) {
    hosts.on_b("echo one > a; sync -d .; ls -l; cat a; ! test -e b");
    hosts.unnoticed(|| hosts.on_a("echo two > b"));
    let [from, to] = ["a", "b"].map(|name| hosts.b.join(name));
    let renamed = renameat2(AT_FDCWD, &from, AT_FDCWD, &to, RenameFlags::RENAME_NOREPLACE);
    assert_eq!(renamed, Err(Errno::EEXIST));
    assert_eq!(hosts.on_a("cat a b"), "one\ntwo\n");
}

/// The kernel would not repeat these calls after `ESTALE` for the lookup of their name.
fn creations_succeed_in_a_directory_that_was_just_renamed(hosts: &Hosts) {
    for create in ["mkdir", "ln -sT target"] {
        let on_b = format!("{create} d/first; {create} e/second; {create} d/third");
        hosts.row("mkdir d", "mv d e; mkdir d", &on_b);
        let found = hosts.on_a("cd row; echo */*");
        assert_eq!(found, "d/first d/third e/second\n", "{create}");
    }
}

fn a_lost_lock_neither_writes_nor_removes_the_next(hosts: &Hosts) {
    let lock = format!("lock@pid={}", std::process::id());
    hosts.on_a("echo old > data");
    for change in ["true", "! mkdir d", "! rm data", "! sh -c 'echo late > data'"] {
        hosts.on_b(&format!("mkdir {lock}; cat data"));
        hosts.unnoticed(|| hosts.on_a(&format!("rmdir lock; mkdir {lock}")));
        hosts.b.shell().sh(change).ok();
        assert_ne!(hosts.b.shell().sh(&format!("rmdir {lock}")).code, 0, "{change}");
        assert_eq!(hosts.on_a(&format!("test ! -e d; cat data; rmdir {lock}")), "old\n");
    }
}

fn descriptors_write_to_their_own_file_or_nowhere(hosts: &Hosts) {
    let set = |data: &'static str| Request::SetData {
        path: "/state",
        data: Some(data.into()),
        version: -1,
    };
    let delete = |path| Request::Delete { path, version: -1 };
    hosts.on_a(
        "echo first > state; mkdir job1; echo a > job1/scratch; mkdir job3; echo a > job3/input",
    );
    hosts.on_b("cat state");
    let mut out = File::create(hosts.b.join("out")).unwrap();
    hosts.transaction(vec![set("done"), delete("/out")]);
    hosts.transaction(vec![set("archived")]);
    hosts.on_b("true");
    assert!(out.write_all(b"late").and_then(|()| out.sync_all()).is_err());
    drop(out);
    assert_eq!(hosts.on_a("cat state"), "archived");

    let mut held = File::options().append(true).open(hosts.b.join("state")).unwrap();
    hosts.unnoticed(|| hosts.on_a("rm state; echo new > state"));
    assert!(held.write_all(b"late").and_then(|()| held.sync_all()).is_err());
    drop(held);
    assert_eq!(hosts.on_a("cat state"), "new\n");

    hosts.on_a("mkdir d");
    hosts.on_b("true");
    let empty = File::create(hosts.b.join("d/c")).unwrap();
    hosts.on_a("echo value > x; ls d/c");
    hosts.unnoticed(|| hosts.on_a("mv x d/c; mv d e"));
    drop(empty);
    assert_eq!(hosts.on_b("cat e/c"), "value\n");

    // Other names, and the same name with another value.
    for (old, file, new, input) in [
        ("/job1", "/job1/scratch", "/job2", "/job2/input"),
        ("/job3", "/job3/input", "/job4", "/job4/input"),
    ] {
        let script = format!(
            "cd .{old}; ls; echo inside; until [ -e $OLDPWD/go ]; do sleep 0.05; done; rm -f ./* input; true"
        );
        let mut shell = Background::in_shell(&hosts.b.shell(), &script);
        shell.wait_for("inside");
        let moved = vec![create(new, None), create(input, Some("b\n")), delete(file), delete(old)];
        hosts.transaction(moved);
        hosts.on_a("touch go");
        assert_eq!(shell.code(), 0);
        assert_eq!(hosts.on_a(&format!("rm go; cat .{input}")), "b\n");
        hosts.on_b("true");
    }
}

fn a_moved_file_gets_every_acknowledged_write_although_its_name_is_reused(hosts: &Hosts) {
    let rows = [
        ("mv d/f g", "mv x d/f", "g"),
        ("mv d/f g", "echo 3 > d/f; rm d/f", "g"),
        ("mv d/f g; echo 2 > d/f", "mv x d/f", "g"),
        ("mv d/f g; echo 2 > d/f", "rm -f d/f", "g"),
        // GNU's `mv -T` fails if its target vanishes between two of its calls.
        ("mv d e", r#"python3 -c 'import os; os.rename("y", "d")'; rm d/f"#, "e/f"),
    ];
    for ((on_a, on_b, moved), lags) in rows.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        hosts.on_a("rm -rf row; mkdir -p row/{d,y}; cd row; echo old | tee x y/f > d/f");
        hosts.on_b("true");
        let mut held = File::options().write(true).open(hosts.b.join("row/d/f")).unwrap();
        let move_away = || hosts.on_a(&format!("cd row; {on_a}"));
        if lags {
            hosts.unnoticed(move_away)
        } else {
            move_away()
        };
        hosts.b.shell().sh(&format!("cd row; {on_b}")).ok();
        let expected = match held.write_all(b"new").and_then(|()| held.sync_all()) {
            Ok(()) => "new\n",
            Err(error) if error.raw_os_error() == Some(libc::ESTALE) => "old\n",
            Err(error) => panic!("{on_a}, then {on_b}: {error}"),
        };
        drop(held);
        assert_eq!(hosts.on_a(&format!("cat row/{moved}")), expected, "{on_a}, then {on_b}");
    }
}

fn attributes_that_are_known_to_be_old_are_not_shown(hosts: &Hosts) {
    hosts.on_a("touch jobs");
    hosts.on_b("test ! -s jobs");
    hosts.on_a("echo job >> jobs");
    hosts.b.shell().sh("mkdir lock").ok();
    hosts.links.iter().for_each(Proxy::cut);
    let state = || fs::read_to_string(hosts.b.join("@status/state")).unwrap();
    wait_until("the connection is lost", LIMIT, || state() == "suspended\n");
    std::thread::scope(|scope| {
        let cleanup = scope.spawn(|| hosts.b.shell().sh("[ -s jobs ] || rm jobs").ok());
        // Longer than stat(2) waits before it shows the last known state.
        znodefs_tests::deadline::pause(Duration::from_millis(1500));
        hosts.links.iter().for_each(Proxy::mend);
        cleanup.join().unwrap();
    });
    assert_eq!(hosts.on_a("cat jobs"), "job\n");
}

fn a_script_ends_as_it_has_begun(hosts: &Hosts) {
    let old = "echo begun; until [ -e go ]; do sleep 0.05; done; sync -d .";
    let lines = "echo new\n".repeat(20);
    for (old, new) in [
        (format!("{old}\n"), format!("{old}\n{lines}")),
        (format!("{old}\necho old\n"), lines.clone()),
        (old.to_string(), lines.clone()),
    ] {
        fs::write(hosts.a.join("s"), &old).unwrap();
        fs::write(hosts.a.join("t"), &new).unwrap();
        hosts.on_a("mkdir -p signals; ln -sf signals/go go");
        hosts.on_b("true");
        let mut script = Background::in_shell(&hosts.b.shell(), "bash s && echo ended");
        script.wait_for("begun");
        hosts.on_a("mv t s; touch signals/go");
        assert_eq!(script.code(), 0, "{old:?}: {}", script.process().log_text());
        assert!(!script.has_said("new"), "{old:?}");
        hosts.on_a("rm signals/go");
    }
}

fn a_log_is_read_and_appended_to_in_order(hosts: &Hosts) {
    let script = "exec 3>&1 >> log 4>> log
        echo ERROR; grep -c ERROR log >&3
        echo one; sh -c 'echo two >> log'; echo three; echo four >&4; echo five";
    assert_eq!(hosts.on_b(script), "1\n");
    assert_eq!(hosts.on_b("cat log"), "ERROR\none\ntwo\nthree\nfour\nfive\n");
}

fn fresh_reads_see_every_earlier_change(hosts: &Hosts) {
    for (on_a, on_b, expected) in [
        ("echo new > f", "cat f", "new\n"),
        ("echo longer > f; chmod 755 f", "stat -c '%s %a' f", "7 755\n"),
        ("touch d/new", "ls d", "new\n"),
        ("ln -sfn d link", "readlink link", "d\n"),
        ("touch g; ln -sfn g link", "echo x > link; cat f g", "old\nx\n"),
        ("mkdir e", "echo x > e/f; cat e/f", "x\n"),
        ("touch g", "rm -f g; ls", "d\nf\nlink\n"),
        ("rmdir d", "mkdir -p d; ls", "d\nf\nlink\n"),
        ("echo new > f", "sed -i s/e/o/ f; cat f", "now\n"),
    ] {
        let before = "echo old > f; mkdir d; ln -s f link";
        assert_eq!(hosts.row(before, on_a, on_b), expected, "{on_a}, then {on_b}");
    }
}

#[test]
fn changes_hit_their_files_under_a_leader_of_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let mut ensemble = znodefs_tests::Ensemble::configure(1, 0, "");
    ensemble.set_program(release.binary("znoded"), Vec::new());
    ensemble.start_member(1);
    ensemble.wait_until_serving(1);
    on_server(ensemble.connect_string(), "rw", changes_hit_what_a_name_is_now);
}

#[test]
fn a_lock_whose_removal_has_lost_its_reply_was_given_back() {
    let server = Znoded::start();
    let link = Proxy::cutting_after_multi(&server.address(), 2);
    let (holder, waiter) = (Mount::of(link.address(), &[]), server.mount(&[]));
    holder.sh("mkdir lock@eph").ok();
    let mut waiting =
        Background::start(&waiter, "echo waits; until mkdir lock@eph 2> /dev/null; do :; done");
    waiting.wait_for("waits");
    // The next connection takes long enough for the waiter.
    link.delay(LAG);
    holder.sh("rmdir lock@eph").ok();
    assert_eq!((link.multis() >= 2, waiting.code()), (true, 0));
    waiter.sh("rmdir lock@eph").ok();
}

#[test]
fn no_line_is_lost_while_another_mount_keeps_renaming_a_log() {
    const LINES: usize = 400;
    let server = Znoded::start();
    let (writer, rotator) = (server.mount(&[]), server.mount(&[]));
    let script = format!("for n in $(seq {LINES}); do echo $n >> log; done");
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| writer.sh(&script).ok());
        for round in (0..).take_while(|_| !writing.is_finished()) {
            let renamed = fs::rename(rotator.join("log"), rotator.join(format!("log.{round}")));
            assert!(
                renamed.as_ref().err().is_none_or(|it| it.kind() == std::io::ErrorKind::NotFound),
                "{renamed:?}"
            );
        }
    });
    let expected: String = (1..=LINES).map(|line| format!("{line}\n")).collect();
    assert_eq!(rotator.sh("sync -d .; cat log* | sort -n").ok(), expected);
}

#[test]
fn fresh_calls_use_the_caches_and_share_their_syncs() {
    const READERS: u64 = 16;
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mount = Mount::of(link.address(), &["-o", "fresh"]);
    mount.sh("echo value > f; cat f").ok();
    let file = File::open(mount.join("f")).unwrap();
    let before = sent_when_quiet(&mount);
    file.metadata().unwrap();
    let sent = || statistic(&mount, "requests_sent");
    let alone = sent_when_quiet(&mount) - before;
    assert_eq!(alone, 1, "one sync for fstat(2)");
    link.delay(Duration::from_millis(60));
    let before = sent();
    std::thread::scope(|scope| {
        (0..READERS).for_each(|_| drop(scope.spawn(|| file.metadata().unwrap())));
    });
    assert!(sent() - before < READERS, "{} syncs", sent() - before);
}

#[test]
fn fresh_reads_fail_without_a_quorum() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mount = Mount::of(link.address(), &["-o", "soft,fresh,timeout=2"]);
    mount.sh("echo value > f; cat f; stat f").ok();
    link.fall_silent();
    let error = fs::metadata(mount.join("f")).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ETIMEDOUT));
    link.speak();
    wait_until("it is served again", LIMIT, || fs::read(mount.join("f")).is_ok());
}

/// On ZooKeeper 3.9 with a chroot, only the value tells a rename from a similar transaction.
#[test]
fn without_a_verdict_a_descriptor_follows_only_its_own_value() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    client.create("/top", None);
    let link = Proxy::without_filters(&server.address());
    let mount = Mount::of(&format!("{}/top", link.address()), &[]);
    let cases = [("same", ""), ("same", "+"), ("else", ""), ("else", "+")];
    for (index, (value, appended)) in cases.into_iter().enumerate() {
        let (old, new) = (format!("/top/old{index}"), format!("/top/new{index}"));
        mount.sh(&format!("printf same > old{index}; ls; cat old{index}")).ok();
        let mut held =
            File::options().append(true).open(mount.join(format!("old{index}"))).unwrap();
        client.multi(vec![create(&new, Some(value)), Request::Delete { path: &old, version: -1 }]);
        mount.sh("sync -d .").ok();
        if !appended.is_empty() {
            mount.sh(&format!("printf {appended} >> new{index}")).ok();
        }
        let written = held.write_all(b"held").and_then(|()| held.sync_all());
        assert_eq!(written.is_ok(), value == "same", "{index}: {written:?}");
        drop(held);
        let rest = written.map_or("", |()| "held");
        assert_eq!(client.data(&new).unwrap(), format!("{value}{appended}{rest}"));
    }
}
