//! What a restore into a running ensemble finds out before its first change, and what it leaves alone.

use std::process::Command;

use znodefs::wire::request::CreateRequest;
use znodefs::wire::{EventType, Request};
use znodefs::{Acl, CreateMode, Stat, path};
use znodefs_tests::{DebianZooKeeper, Ensemble, Production};
use znodefs_tests::{
    Directory, LastRelease, Mount, Ran, Server, Shell, WireClient, Znoded, binary,
};

use crate::damage::znoded;
use crate::undo::{Backup, events};

const TTL: &str = "extendedTypesEnabled=true\n";
const NO_TTL: &str = "extendedTypesEnabled=false\n";
const BOTH_FORMS: [&str; 2] = ["--replace", "--path /app --replace"];

pub fn znode(server: &str, arguments: &str) -> Ran {
    let mut command = Command::new(binary("znode"));
    Shell::new(&Directory::new()).run(command.args(["-s", server]).args(arguments.split(' ')))
}

/// Creates `/app` with more data than one transaction takes.
fn filled(server: &str, prefix: &str) -> WireClient {
    let mut client = WireClient::connect(server);
    client.create("/app", None);
    (0..30).for_each(|number| client.create(&format!("/app/{prefix}{number}"), Some(&[7; 40_000])));
    client
}

fn stats(client: &mut WireClient, top: &str) -> Vec<Option<Stat>> {
    let children = client.children(top).into_iter().map(|name| path::join(top, &name));
    children.chain([top.to_owned()]).map(|path| client.stat(&path)).collect()
}

#[track_caller]
fn assert_refused(backup: &Backup, options: &str, reason: &str) {
    let mut client = WireClient::connect(&backup.server);
    let before = stats(&mut client, "/app");
    backup.restore(options).ends_saying(1, &[reason, "nothing was changed"]);
    assert_eq!(stats(&mut client, "/app"), before);
}

fn backup_for(source: &Znoded, target: &str) -> Backup {
    let mut backup = Backup::of(source);
    backup.server = target.into();
    backup
}

fn what_the_target_rejects_is_found_first(target: &str) {
    let source = Znoded::configured(&format!("{TTL}jute.maxbuffer=2000000\n"), "");
    let mut client = filled(&source.address(), "old");
    let mut live = filled(target, "new");
    client.create("/app/z", Some(&[1; 1_500_000]));
    let backup = backup_for(&source, target);
    for form in BOTH_FORMS {
        assert_refused(&backup, form, "/app/z: request too large: client limit");
    }
    assert_refused(&backup, "--path /app --jute-maxbuffer 2000000", "raise their jute.maxbuffer");

    client.set("/app/z", Some(&[1; 1_048_540]));
    let queued = |client: &mut WireClient| {
        client.create_with("/app/n-", None, CreateMode::EphemeralSequential).unwrap()
    };
    (0..50).for_each(|_| drop(queued(&mut client)));
    let backup = backup_for(&source, target);
    znode(target, "acl set /app/new9 world:anyone:cra").ok();
    live.create("/app/new9/fixed", None);
    for form in BOTH_FORMS.into_iter().chain(["--path /app --replace --dry-run"]) {
        assert_refused(&backup, form, "delete /app/new9/fixed: not permitted");
    }
    znode(target, "acl set /app/new9 world:anyone:cdrwa").ok();
    backup.restore("--path /app --replace").ok();
    assert_eq!(live.children("/app"), {
        let mut names = client.children("/app");
        names.retain(|name| !name.starts_with("n-"));
        names
    });
    assert_eq!(live.stat("/app/z").unwrap().data_length, 1_048_540);
    assert_eq!(queued(&mut live), queued(&mut client));
}

#[test]
fn what_znoded_rejects_is_found_first() {
    what_the_target_rejects_is_found_first(&Znoded::start().address());
}

#[test]
fn what_zookeeper_rejects_is_found_first() {
    what_the_target_rejects_is_found_first(&DebianZooKeeper::start().address());
}

fn a_ttl_that_the_target_lacks_is_found_first(target: &str) {
    let source = Znoded::configured(TTL, "");
    filled(&source.address(), "old");
    filled(target, "new");
    znode(&source.address(), "create --ttl 1h /app/z").ok();
    let backup = backup_for(&source, target);
    for form in &BOTH_FORMS {
        assert_refused(&backup, form, "extendedTypesEnabled");
    }
}

#[test]
fn a_ttl_that_znoded_lacks_is_found_first() {
    a_ttl_that_the_target_lacks_is_found_first(&Znoded::configured(NO_TTL, "").address());
}

#[test]
fn a_ttl_that_production_lacks_is_found_first() {
    a_ttl_that_the_target_lacks_is_found_first(&Production::start_with(NO_TTL).ensemble.address(1));
}

#[test]
fn a_value_whose_creation_was_interrupted_is_completed() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    client.create("/large", None);
    client.set("/large", Some(&[1; 1_048_540]));
    let backup = Backup::of(&server);
    client.delete("/large").unwrap();
    client.create("/large", Some(b""));
    backup.restore("--path /large").ok();
    assert_eq!(client.stat("/large").unwrap().data_length, 1_048_540);
}

#[test]
fn deletions_come_last_unless_a_quota_needs_their_room() {
    let source = Znoded::start();
    filled(&source.address(), "old");
    let first_event = |settings: &str, limit: usize| {
        let target = Znoded::configured(settings, "");
        let mut client = filled(&target.address(), "new");
        let backup = backup_for(&source, &target.address());
        if !settings.is_empty() {
            znode(&backup.server, "quota set /app --hard-count 20").ok();
            assert_refused(&backup, "--path /app --replace", "hard limit of /app");
        }
        znode(&backup.server, &format!("quota set /app --hard-count {limit}")).ok();
        client.call(&Request::AddWatch { path: "/app", mode: 1 }).unwrap();
        assert!(
            backup.restore("--path /app --replace").ok().contains("30 created, 0 reset, 30 del")
        );
        events(&mut client)[0].0
    };
    assert_eq!(first_event("enforceQuota=true\n", 61), EventType::NodeCreated);
    assert_eq!(first_event("enforceQuota=true\n", 31), EventType::NodeDeleted);
    assert_eq!(first_event("", 20), EventType::NodeCreated);
}

#[test]
fn a_chroot_applies_to_the_backup_too() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    for path in &["/app", "/prod", "/prod/app"] {
        client.create(path, Some(path.as_bytes()));
    }
    let mut backup = backup_for(&server, &format!("{}/prod", server.address()));
    for form in BOTH_FORMS {
        client.set("/prod/app", Some(b"mistake"));
        backup.restore(form).ok();
        assert_eq!(client.data("/prod/app").unwrap(), "/prod/app");
        assert_eq!(client.children("/prod"), ["app"]);
        znode(&server.address(), "rm -r /prod").ok();
        backup.restore(form).ok();
        assert_eq!(client.data("/prod/app").unwrap(), "/prod/app");
    }
    client.create("/copy", None);
    backup.server = format!("{}/copy", server.address());
    for form in BOTH_FORMS {
        backup.restore(form).says_only(1, &["does not contain /copy"]);
    }
    backup.restore("").ok();
    assert_eq!(client.children("/copy"), ["app", "prod"]);
}

#[test]
fn locks_are_left_alone_and_what_looks_like_one_is_named() {
    let server = Znoded::configured(TTL, "");
    let mount = Mount::of(&server.address(), &[]);
    let directory = Directory::new();
    let text = directory.join("text");
    // `final` keeps its TTL, so it is a lock like `released`.
    mount
        .sh("mkdir app && cd app && mkdir released@ttl=1h plain cache@ttl=1h && echo 1 > cache/f &&
             echo 1 > note@ttl=1h && mkdir draft@ttl=1h && mv draft final")
        .ok();
    let backup = Backup::of(&server);
    std::fs::write(&text, znode(&server.address(), "export /app").ok()).unwrap();
    let mistake = "cd app && rm -r plain cache/f note && mkdir later";
    mount
        .sh("cd app && rmdir released final && mkdir held@ttl=1h job@eph,container && echo 1 > held/pid &&
             set -C && echo 1 > file@ttl=1h")
        .ok();
    let mut client = WireClient::connect(&server.address());
    let mut assert_restored = || {
        let expected = ["cache", "file", "held", "job", "note", "plain"];
        assert_eq!(client.children("/app"), expected);
        assert_eq!([client.children("/app/held"), client.children("/app/cache")], [["pid"], ["f"]]);
    };
    for form in BOTH_FORMS {
        mount.sh(&format!("sync -d . && {mistake}")).ok();
        let said = backup.restore(form).ok();
        let expected = "left as they are, since they may be held locks: /app/file, /app/held\n\
                        created, but may be locks without a holder: /app/plain\n\
                        deleted, but may be locks with a holder: /app/later\n";
        assert!(said.ends_with(expected), "{said}");
        assert_restored();
    }
    mount.sh(&format!("sync -d . && {mistake}")).ok();
    let import = format!("import --prune /app {}", text.display());
    znode(&server.address(), &import).ends_saying(0, &["/app/held: may be a held lock"]);
    assert_restored();
}

#[test]
fn a_name_gets_its_type_back_only_with_replace() {
    let server = Znoded::start();
    let mount = Mount::of(&server.address(), &[]);
    let make = "make() { case $1 in f) echo $3 > $2;; e) : > $2;; l) ln -s $3 $2;; n) mkdir $2;;
                d) mkdir $2 && echo x > $2/$3;; esac; }";
    let each = |body: &str| {
        let pairs = "for old in f e l n d; do for new in f e l n d; do";
        mount.sh(&format!("set -e; {make}; mkdir -p app; cd app; {pairs} {body}; done; done")).ok()
    };
    let show = || mount.sh("sync -d .; find app -printf '%p %y %s %l\n' | sort").ok();
    each("make $old $old$new before");
    let before = show();
    let backup = Backup::of(&server);
    each("[ $old$new = dd -o $old$new = dn ] || { rm -r $old$new; make $new $old$new after; }");
    let after = show();
    backup.restore("--path /app").ok();
    backup.restore("--path /app/dl/before --replace").says_only(1, &["/app/dl: a file or link"]);
    assert_eq!(show(), after);
    backup.restore("--path /app --replace").ok();
    assert_eq!(show(), before);
    assert!(backup.restore("--path /app --replace").ok().contains("0 created, 0 reset, 0 deleted"));
}

#[test]
fn parents_with_data_come_back_and_get_their_children_back() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    for path in ["/app", "/app/child"] {
        client.create(path, Some(b"old"));
    }
    client.create_with("/app/service", Some(b"port=1"), CreateMode::Container).unwrap();
    client.create_with("/app/service/member", None, CreateMode::Ephemeral).unwrap();
    let backup = Backup::of(&server);
    for form in ["--path /app", "--replace"] {
        znode(&server.address(), "rm -r /app").ok();
        client.create("/app", Some(b"new"));
        backup.restore(form).ok();
        assert_eq!(client.children("/app"), ["child", "service"]);
        let (data, stat) = client.get("/app/service").unwrap();
        assert_eq!(data.unwrap(), "port=1");
        assert_eq!(stat.cversion, 0, "the servers delete an empty container that has had a child");
    }
}

/// Returns a server on which `/app` has three files, and has had 20,000 locks.
fn with_a_high_counter() -> Znoded {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    for path in &["/app", "/app/a", "/app/b", "/app/c"] {
        client.create(path, Some(b"x"));
    }
    let lock = CreateRequest::new("/app/lock", None, Acl::open(), CreateMode::Persistent, 0);
    let pair = [Request::Create(lock), Request::Delete { path: "/app/lock", version: -1 }];
    (0..10).for_each(|_| drop(client.multi(pair.iter().cycle().take(4000).cloned().collect())));
    server
}

#[test]
fn a_counter_comes_back_without_events_of_its_own() {
    let target = Znoded::start();
    let backup = backup_for(&with_a_high_counter(), &target.address());
    let mut client = WireClient::connect(&target.address());
    client.call(&Request::AddWatch { path: "/", mode: 1 }).unwrap();
    backup.restore("--path /app").ok();
    assert_eq!(events(&mut client).len(), 4);
    let history = znoded(["history", target.data_directory().to_str().unwrap(), "/"]).ok();
    assert_eq!(history.lines().count(), 4, "{history}");
    let next = client.create_with("/app/n-", None, CreateMode::PersistentSequential);
    assert_eq!(next.unwrap(), "/app/n-0000020003");
}

#[test]
fn a_counter_that_is_too_high_is_reported() {
    let source = Znoded::start();
    let mut client = WireClient::connect(&source.address());
    client.create("/app", None);
    for (parent, version) in [("/app/high", 200_001), ("/app/low", 200_000)] {
        client.create(parent, None);
        let raise = Request::Check { path: &path::join(parent, path::COUNTER_NAME), version };
        let child = path::join(parent, "child");
        let create = CreateRequest::new(&child, None, Acl::open(), CreateMode::Persistent, 0);
        client.multi(vec![raise, Request::Create(create)]);
    }
    for form in BOTH_FORMS {
        let target = Znoded::start();
        let said = backup_for(&source, &target.address()).restore(form).ok();
        assert!(said.contains("below /app/high: ") && said.contains("too high"), "{said}");
        let next = |parent| znode(&target.address(), &format!("create --sequential {parent}/n"));
        assert_eq!(next("/app/high").ok(), "/app/high/n0000000001\n");
        assert_eq!(next("/app/low").ok(), "/app/low/n0000200001\n");
    }
}

#[test]
fn a_member_of_the_last_release_applies_a_raised_counter() {
    let Some(release) = LastRelease::find() else { return };
    let mut ensemble = Ensemble::start(3, 0);
    let old = ensemble.follower();
    ensemble.stop(old);
    ensemble.set_program(release.binary("znoded"), Vec::new());
    ensemble.start_member(old);
    ensemble.wait_until_serving(old);
    backup_for(&with_a_high_counter(), &ensemble.address(old)).restore("--path /app").ok();
    let stat = WireClient::connect(&ensemble.address(old)).stat("/app").unwrap();
    assert_eq!((stat.cversion, stat.pzxid), (40_003, stat.czxid));
}
