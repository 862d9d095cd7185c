//! Rules that are changed, moved and restored.

use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Permissions};
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::restarts::settle;
use znodefs_tests::{Background, Production, Proxy, Server, wait_until};

use super::witnesses::{Holder, Watchers, in_console};
use super::{access, add_rule, with_groups};

/// Returns an ensemble with a secret below a public directory. The hosts admin and ci have its
/// `backup` and the `text` of `/app/secrets`.
pub fn with_secret() -> Production {
    let production = with_groups();
    add_rule(&production, "/app", "--read all --write deploy");
    add_rule(&production, "/app/secrets", "--read db --write deploy");
    let script = format!(
        "znode create /app/secrets/password s3cret; znode export /app/secrets > text
        znoded backup {} backup; install -m 644 text backup {}",
        production.ensemble.data_directory(production.ensemble.leader()).display(),
        production.host("ci").home().display()
    );
    production.host("admin").sh(&script).ok();
    production
}

#[test]
fn a_rule_moves_with_its_directory_or_nothing_changes() {
    let production = with_secret();
    let admin = production.host("admin");
    let before = admin.sh("znode export /").ok();
    for (command, reason) in [
        ("znode import /app/vault text", "all may read /app/vault and 1 more"),
        ("znode -s $ZNODE_SERVERS/app import /a/b text", "all may read /app/a/b"),
        ("znode import /vault text", "/vault would lack its rule --read db --write deploy"),
        ("znode export /app | znode import /app/copy", "/app/copy/secrets would lack its rule"),
        ("znode export /app/secrets/password | znode import /app/p", "all may read /app/p "),
    ] {
        admin.sh(command).ends_saying(1, &[reason, "--force", "nothing was changed"]);
        admin.sh(&format!("{command} --dry-run")).ends_saying(0, &[reason]);
    }
    let file = ["/app/secrets/password", "/app/public"];
    for (host, paths) in [("admin", file), ("ci", ["/app/secrets", "/app/vault"])] {
        let said = in_console(&production, host, paths, r#""moves": false"#).ok();
        assert!(said.contains("all may read") && said.ends_with("428"), "{said}");
    }
    assert_eq!(admin.sh("znode export /").ok(), before);

    let said = in_console(&production, "admin", file, r#""moves": false"#).ok();
    let harms: serde_json::Value = serde_json::from_str(said.trim_end_matches("428")).unwrap();
    let fields = format!(r#""moves": false, "accepted": [{}]"#, harms[0]["id"]);
    in_console(&production, "admin", file, &fields).ok();
    admin.sh("znode import --force /app/open text").ok();
    production
        .host("reader")
        .sh("znode get --sync /app/public; znode get --sync /app/open/password")
        .ok();
    in_console(&production, "admin", ["/app", "/new"], r#""moves": true"#).ok();
    let rules =
        "PATH          READ  WRITE\n/new          all   deploy\n/new/secrets  db    deploy\n";
    assert_eq!(admin.sh("znode access").ok(), rules);
    assert_eq!(access(&production, "/new/secrets/password"), ["ci db1", "ci"]);
}

#[test]
fn a_saved_secret_does_not_return_to_a_wider_rule() {
    let production = with_secret();
    let admin = production.host("admin");
    let script = "set -e; znode access /same --read db --write deploy
        znode export /app/secrets | znode import /same
        znode create --acl auth::cdrwa /own; znode create /own/key s3cret; znode export /own > own
        znode rm /app/secrets/password; znode access /app/secrets --read db,app --write deploy";
    admin.sh(script).ok();
    for (command, file) in [
        ("znode import /app/secrets text", "/app/secrets/password"),
        ("znoded restore backup --path /app/secrets", "/app/secrets/password"),
        ("znode import /app/secrets own", "/app/secrets/key"),
    ] {
        admin
            .sh(command)
            .ends_saying(1, &["more readers", "--force if they may read", "nothing was changed"]);
        admin.sh(&format!("znode get --sync {file}")).fails("no such znode");
        admin.sh(&format!("{command} --force")).ok();
        assert_eq!(production.host("app1").sh(&format!("znode get --sync {file}")).ok(), "s3cret");
        admin.sh(&format!("znode rm {file}")).ok();
    }
}

#[test]
fn a_text_without_acls_does_not_open_the_private_directory_that_it_is_imported_into() {
    let production = with_secret();
    let script = r"set -e; znode create --acl auth::cdrwa /own; znode create /own/old
        printf '%s\n' 'znodefs export 1' 'znode .' 'znode old' 'znode new' end | znode import /own";
    let imported = production.host("admin").sh(script);
    assert!(imported.code == 0 && imported.stderr.contains("/own stays private"), "{imported:?}");
    for path in ["/own", "/own/old", "/own/new"] {
        production.host("reader").sh(&format!("znode get --sync {path}")).fails("not permitted");
    }
}

#[test]
fn a_restore_refuses_a_directory_that_was_created_again_without_its_rule() {
    let production = with_secret();
    let [admin, ci] = ["admin", "ci"].map(|host| production.host(host));
    let lost = ["/app/secrets would lack its rule --read db --write deploy", "nothing was changed"];
    admin.sh("znode rm -r /app/secrets").ok();
    ci.sh("znoded restore backup --path /app").ends_saying(1, &lost);
    ci.sh("znode create /app/secrets").ok();
    for options in [
        "--path /app/secrets",
        "--path /app --replace",
        "--path /app/secrets/password",
        "--servers $ZNODE_SERVERS --replace",
    ] {
        admin.sh(&format!("znoded restore backup {options}")).ends_saying(1, &lost);
    }
    admin.sh("znode access /app --remove; znode create /app/secrets/later").ok();
    admin.sh("znoded restore backup --path /app/secrets").ends_saying(1, &lost);
    admin.sh("znode import /app/secrets text").ends_saying(1, &lost);
    admin.sh("znode access /app/secrets --read db --write deploy").ok();
    admin.sh("znoded restore backup --path /app/secrets").ok();
    assert_eq!(access(&production, "/app/secrets/password"), ["ci db1", "ci"]);
}

#[test]
fn a_wildcard_is_refused_and_a_created_directory_is_reported() {
    let production = Production::start();
    let admin = production.host("admin");
    admin.sh("znode create -p /secrets/key s3cret; znode create '/a*b'").ok();
    let access = |path: &str| admin.sh(&format!("znode access {path} --write writers"));
    for path in ["'/secrets/*'", "'/secrets/*/key' --force", "'/secr*' --dry-run"] {
        access(path).says_only(1, &["covers the whole subtree"]);
    }
    assert_eq!(admin.sh("znode ls /secrets").ok(), "key\n");
    access("/secerts").says_only(0, &["created the directory /secerts"]);
    access("'/a*b/c'").says_only(0, &["created the directory /a*b/c"]);
    let existing = access("/secrets");
    assert!(existing.code == 0 && !existing.stderr.contains("created"), "{existing:?}");
}

#[test]
fn a_rule_for_one_file_needs_force_if_its_directory_has_more_readers() {
    let production = Production::start();
    let admin = production.host("admin");
    let script = "set -e; znode create -p /d/key s3cret; znode create /d/motd hello
        znode create /d/empty; znode create /d/parent data; znode create /d/parent/child";
    admin.sh(script).ok();
    let command = "znode access /d/key --write writers";
    admin.sh(command).says_only(1, &["directory", "--force", "nothing was changed"]);
    assert!(admin.sh(&format!("{command} --dry-run")).stderr.contains("--force"));
    assert!(admin.sh("znode access /d/key").ok().contains("no rule"));
    let private =
        "znode create --acl auth::cdrwa /d/own s3cret; znode access /d/own --write writers";
    let refusal = admin.sh(private).fails("new access to private znodes");
    assert!(refusal.contains("editor's copy"), "{refusal}");
    for arguments in [
        "/d/key --write writers --force",
        "/d/key --read db",
        "/d/motd --read all",
        "/d/empty --read db",
        "/d/parent --read db",
    ] {
        admin.sh(&format!("znode access {arguments}")).ok();
    }
}

#[test]
fn commands_say_whose_access_changes_and_where_to_look() {
    let production = with_secret();
    let [admin, reader] = ["admin", "reader"].map(|host| production.host(host));
    let said = admin.sh("znode access /app/z --read all,dv");
    assert!(said.stderr.contains("the group dv has no hosts"), "{said:?}");
    let listed = reader.sh("znode ls -l --sync /app");
    listed.says_only(1, &["/app/secrets", "znode access"]);
    assert!(listed.stdout.ends_with(" z\n"), "{listed:#?}");
    for command in ["get /app/secrets", "watch /app/secrets", "lock /app/l true", "export /app"] {
        assert!(!reader.sh(&format!("znode {command}")).fails("znode access").contains("credent"));
    }
    admin.sh("znode access /app/z --remove").fails("deploy may write /app/z");
    admin.sh("znode access /app --remove").ends_saying(0, &["deploy can no longer write"]);
    admin.sh("znode access /app/secrets --read db").says_only(0, &["ends: deploy may read and"]);
}

#[test]
fn the_locks_of_a_dropped_group_end_with_their_processes_and_its_waiter_fails() {
    let production = with_groups();
    let [app1, ci] = ["app1", "ci"].map(|host| production.host(host).mount(&[]));
    for readers in ["app", "db"] {
        add_rule(&production, "/jobs", "--write app,deploy");
        let holder = Holder::start(&app1);
        add_rule(&production, "/jobs", &format!("--read {readers} --write deploy"));
        ci.sh("mkdir jobs/pid@eph").fails("File exists");
        holder.hand_over(&ci);
    }
    add_rule(&production, "/jobs", "--write app,deploy");
    let lock = "exec znode lock /jobs/queue -- sh -c 'echo held; exec sleep 600'";
    let holder = Background::in_shell(&ci.shell(), lock);
    holder.wait_for("held");
    let mut waiter = Background::in_shell(&app1.shell(), lock);
    ci.sh("znode wait --children 2 /jobs/queue").ok();
    add_rule(&production, "/jobs", "--write deploy");
    assert_eq!(waiter.code(), 1);
    assert!(waiter.process().log_text().contains("znode access"));
    assert_eq!(ci.sh("znode ls --sync /jobs/queue | wc -l").ok(), "1\n");
}

#[test]
fn watchers_hear_what_a_mistyped_rule_has_hidden() {
    let production = with_groups();
    let [admin, db1] = ["admin", "db1"].map(|host| production.host(host));
    add_rule(&production, "/live", "--read db");
    // The files of `znode create` are for the owner only.
    let mount = db1.mount(&["-o", "uid=65534"]);
    let mut watchers = Watchers::start(&mount);
    admin.sh("for f in gone set same again; do znode create /live/$f old; done").ok();
    watchers.agree_with(&production);
    mount.sh("ls -l live; cat live/*; ! test -e live/new").ok();
    let one = "exec znode watch -i /live/gone > >(while read -r type _; do echo $type; done)";
    let one = Background::in_shell(&db1.shell(), one);
    one.wait_for("ready");
    let modified = |it: &mut Watchers| it.inotify.process().log_text().matches("MODIFY s").count();
    wait_until("the first values are reported", SERVICE_LIMIT, || modified(&mut watchers) == 2);

    let script = "znode access /live --read dv; znode rm /live/gone; znode rm /live/again
        for f in set again new; do znode set --create /live/$f new; done";
    admin.sh(script).ok();
    mount.sh("cat live/same").fails("Permission denied");
    admin.sh("znode access /live --read db").ok();
    watchers.inotify.wait_for("DELETE again");
    watchers.znode.wait_for("changed set");
    one.wait_for("deleted");
    watchers.agree_with(&production);
    wait_until("only the new value is reported", SERVICE_LIMIT, || modified(&mut watchers) == 3);
    assert_eq!(mount.sh("cd live; grep . *").ok(), "again:new\nnew:new\nsame:old\nset:new\n");
}

#[test]
fn a_mount_reports_hidden_changes_although_it_misses_the_mistake_or_its_correction() {
    let production = with_groups();
    let [admin, db1] = ["admin", "db1"].map(|host| production.host(host));
    add_rule(&production, "/live", "--read db");
    let links = db1.links();
    let mount = db1
        .mount(&[])
        .with_shell(|shell| shell.variable("ZNODE_SERVERS", production.secure_address(1)));
    let mut watchers = Watchers::start(&mount);
    admin.sh("znode create /live/0 x").ok();
    for outage in 0..3 {
        watchers.agree_with(&production);
        let replace = format!("znode rm /live/{outage}; znode create /live/{} x", outage + 1);
        let steps = ["znode access /live --read dv", &replace, "znode access /live --read db"];
        for (number, step) in steps.into_iter().enumerate() {
            links.iter().filter(|_| number == outage).for_each(Proxy::cut);
            admin.sh(step).ok();
            settle(&production.address());
            links.iter().for_each(Proxy::mend);
            mount.sh("sync -d .").ok();
        }
    }
    watchers.agree_with(&production);
}

#[test]
fn hidden_changes_in_subdirectories_arrive_after_a_take_over() {
    let production = with_groups();
    let [admin, db1] = ["admin", "db1"].map(|host| production.host(host));
    admin.sh("znode access /live --read db; for f in a/gone a/set b/f; do znode create -p /live/$f x; done").ok();
    let mut mount = db1.mount(&["-o", "cache_time=1"]);
    mount.sh("ls -lR live").ok();
    let watcher =
        Background::in_shell(&mount.shell(), "exec inotifywait -mr --format '%e %w%f' live");
    watcher.wait_for("Watches established.");
    let script = "znode access /live --read dv; znode rm /live/a/gone; znode rm -r /live/b
        znode set /live/a/set y; znode create /live/a/new x; znode create -p /live/c/f x";
    admin.sh(script).ok();
    mount.sh("ls live/a").fails("Permission denied");
    mount.take_over(&["-o", &db1.mount_options(), "-o", "cache_time=1", &db1.servers()]);
    admin.sh("znode access /live --read db").ok();
    for event in [
        "DELETE live/a/gone",
        "MODIFY live/a/set",
        "CREATE live/a/new",
        "DELETE,ISDIR live/b",
        "CREATE,ISDIR live/c",
    ] {
        watcher.wait_for(event);
    }
}

#[test]
fn a_long_acl_does_not_keep_the_old_rule_on_other_znodes() {
    let mut production = with_groups();
    add_rule(&production, "/d", "--write deploy");
    let mut ci = production.client_of("ci");
    let mut pad = |path: &str, count: usize, length: usize| {
        ci.create(path, None);
        let mut acl = ci.acl(path);
        acl.extend((0..count).map(|number| Acl {
            permissions: Permissions(0),
            scheme: "digest".into(),
            id: format!("{number}{}:x", "x".repeat(length)),
        }));
        ci.call(&Request::SetAcl { path, acl, version: -1 }).unwrap();
    };
    pad("/d/many", 998, 0);
    production.host("admin").sh("znode access /d --read db,app --write deploy").ok();
    assert_eq!(access(&production, "/d/many"), ["ci db1 app1", "ci"]);

    pad("/d/long", 1, 1_048_000);
    // More than the command has under way at once.
    let paths = Vec::from_iter((0..1500).map(|number| format!("/d/long/{number}")));
    let new = |path| CreateRequest::new(path, None, Acl::open(), CreateMode::Persistent, 0);
    ci.multi(paths.iter().map(|path| Request::Create(new(path))).collect());
    let groups = Vec::from_iter((0..12).map(|number| format!("{number:060}"))).join(",");
    let script = format!("znode access /d --read {groups} --write db");
    production.host("admin").sh(&script).fails("/d/long");
    for path in ["/d/many", "/d/long/999"] {
        assert_eq!(access(&production, path), ["db1", "db1"]);
    }
}
