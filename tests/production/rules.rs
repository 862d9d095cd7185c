//! `znode access`: below a rule, no tool changes which hosts have access.

mod changes;
mod passage;
mod queues;
mod random;
mod witnesses;

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs::wire::Request;
use znodefs::{Acl, ErrorCode};
use znodefs_tests::binaries::source_directory;
use znodefs_tests::restarts::settle;
use znodefs_tests::{Background, LastRelease, Production, Server, wait_until};

/// Returns an ensemble with the additional hosts ci (a writer in the group deploy), db1 (db), and
/// app1 and app2 (app).
fn with_groups() -> Production {
    let mut production = Production::start();
    production.add_host("ci", "--write --group deploy");
    production.add_host("db1", "--group db");
    production.add_host("app1", "--group app");
    production.add_host("app2", "--group app");
    production
}

/// Sets a rule, and gives its directory to the service user.
fn add_rule(production: &Production, path: &str, options: &str) {
    let script = format!(
        "set -e; znode access {path} {options}
        znode acl set {path} \"$(znode acl {path} | grep -v ^digest),digest:znodefs;uid=65534;gid=65534:x:\""
    );
    production.host("admin").sh(&script).ok();
    settle(&production.address());
}

/// Returns the hosts that can read a znode, and those that can write it.
fn access(production: &Production, path: &str) -> [String; 2] {
    settle(&production.address());
    // Servers compare the version after the permissions.
    [
        format!("znode get {path}"),
        format!("znode set --version 999999 {path} x 2>&1 | grep -v 'not permitted'"),
    ]
    .map(|script| {
        let hosts = ["ci", "db1", "app1", "web1", "reader"].into_iter();
        let admitted = hosts.filter(|host| production.host(host).sh(&script).code == 0);
        admitted.collect::<Vec<_>>().join(" ")
    })
}

#[test]
fn the_leader_logs_why_it_rejects_the_acl_of_a_client() {
    let mut production = with_groups();
    add_rule(&production, "/kafka", "--read db --write deploy");
    let ci = production.host("ci");
    ci.sh("znode create /kafka/brokers x --acl auth::cdrwa").fails("/kafka");
    ci.sh("znode create /kafka/config x").ok();
    let (path, acl) = ("/kafka/config", Acl::parse_list("auth::cdrwa").expect("an ACL"));
    let set = production.client_of("ci").call(&Request::SetAcl { path, acl, version: -1 });
    assert_eq!(set, Err(ErrorCode::NoAuth));
    let ensemble = &production.ensemble;
    for path in ["/kafka/brokers", "/kafka/config"] {
        let parts = [&format!("path={path} "), "rule=/kafka ", "CN=ci", "zookeeper.set.acl=false"];
        wait_until("the log has the reason", Duration::from_secs(20), || {
            let logs: String = ensemble.ids().into_iter().map(|id| ensemble.log_text(id)).collect();
            logs.lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
    }
}

#[test]
fn no_tool_changes_who_reads_a_password_and_modes_stay_local() {
    let production = with_groups();
    add_rule(&production, "/db", "--read db --write deploy");
    let [ci, db1] = ["ci", "db1"].map(|host| production.host(host).mount(&[]));
    let script = "set -e; echo old | tee ~/f outside; chmod 600 outside; cd db
        umask 077; echo old | tee sed open; sed -i s/old/new/ sed; chmod 666 open
        mkdir -p d/e; echo new > d/e/f; chmod 755 d; chmod 700 d; mv d moved; mv ../outside .
        install -m 644 ~/f installed; ln -s sed link; znode create /db/created new";
    ci.sh(script).ok();
    for name in ["sed", "open", "moved/e/f", "outside", "installed", "created"] {
        assert_eq!(access(&production, &format!("/db/{name}")), ["ci db1", "ci"], "{name}");
    }
    let shown = db1.sh("cd db; cat link moved/e/f; stat -c %a sed outside installed created").ok();
    assert_eq!(shown, "new\nnew\n400\n400\n444\n400\n");
    db1.shell().user(4711).sh("cat db/sed").fails("Permission denied");
    db1.sh("flock db/sed true").fails("Permission denied");
    ci.sh("znode create /db/own x --acl auth::cdrwa").fails("the rule of /db");
    production.host("admin").sh("znode acl grant /db/sed role:writer:r").fails("znode access");

    ci.sh("mv db elsewhere").fails("not permitted");
    ci.sh("mv db/sed db/installed db/moved .; rm -r db").fails("Permission denied");
    assert_eq!(access(&production, "/db"), ["ci db1", "ci"]);
    for (path, readers) in
        [("/sed", "ci"), ("/moved/e/f", "ci"), ("/installed", "ci db1 app1 web1 reader")]
    {
        assert_eq!(access(&production, path)[0], readers, "{path}");
    }
}

#[test]
fn hosts_of_a_group_register_and_take_every_kind_of_lock_with_any_umask() {
    let production = with_groups();
    add_rule(&production, "/services/app", "--read all --write app");
    let [app1, app2, web1] = ["app1", "app2", "web1"].map(|host| production.host(host).mount(&[]));
    let script = "set -e; umask 077; cd services/app; echo here > one@pid=$$
        mkdir lock@pid=$$ dir@eph,container; exec 9> file; flock 9
        exec znode lock /services/app/a/queue -- znode register /services/app/b/two -- \
            sh -c 'echo held; exec sleep 600'";
    let mut holder = Background::in_shell(&app1.shell(), script);
    holder.wait_for("held");
    assert_eq!(web1.sh("cat services/app/one; ls services/app/b").ok(), "here\ntwo\n");
    app2.sh("mkdir services/app/lock@pid=$$").fails("File exists");
    assert_eq!(app2.sh("flock --nonblock services/app/file true").code, 1);
    for host in [&web1, &production.host("db1").mount(&[])] {
        host.sh("flock --nonblock services/app/file true").fails("Permission denied");
        host.sh("znode rm -r /znodefs/locks/%2Fservices%2Fapp%2Ffile").fails("not permitted");
        host.sh("znode rm /services/app/lock").fails("not permitted");
    }
    app2.sh("echo x > outside").fails("Permission denied");
    app2.sh("znode create /services/other").fails("not permitted");
    holder.process().signal(Signal::SIGTERM);
    app2.sh("flock services/app/file znode create -p /services/app/c/d").ok();
}

#[test]
fn the_command_asks_before_it_opens_and_keeps_rules_further_down() {
    let production = with_groups();
    let admin = production.host("admin");
    let web1 = production.host("web1").mount(&[]);
    web1.sh("mkdir -p app/db; echo x | tee app/{key,open,db/f}; chmod 600 app/key").ok();
    admin.sh("znode access /app/db --read db").ok();
    let before = admin.sh("znode export /app").ok();
    let command = "znode access /app --read all --write app,writers";
    let listed = admin.sh(&format!("{command} --dry-run")).ok();
    assert_eq!(listed, "change /app\nopen /app/key\nchange /app/open\n");
    let refused = admin.sh(command);
    refused.ends_saying(1, &["--force"]);
    assert_eq!(refused.stdout, "private: /app/key\n");
    web1.sh(command).fails("only an administrator");
    admin.sh("znode access /app --write all").fails("writers");
    admin.sh("znode access /zookeeper/x --read all").fails("reserved");
    assert_eq!(admin.sh("znode export /app").ok(), before);

    admin.sh(&format!("{command} --force")).ok();
    assert!(admin.sh(command).ok().ends_with("changed: 0\n"));
    assert_eq!(web1.sh("stat -c %a app/key app/open").ok(), "600\n644\n");
    assert_eq!(access(&production, "/app/key"), ["ci db1 app1 web1 reader", "ci app1 web1"]);
    assert_eq!(access(&production, "/app/db/f"), ["db1", ""]);
    let rules = "PATH     READ  WRITE\n/app     all   writers,app\n/app/db  db    -\n";
    assert_eq!(admin.sh("znode access").ok(), rules);
    assert!(admin.sh("znode access /app/db/missing").ok().ends_with("/app/db  db    -\n"));

    admin.sh("znode access /app/db --remove").fails("--force");
    admin.sh("znode access /app --remove && znode access /app --remove").ok();
    web1.sh("chmod 600 app/open").ok();
    assert_eq!(access(&production, "/app/open"), ["web1", "web1"]);
    assert_eq!(access(&production, "/app/db/f"), ["db1", ""]);
}

#[test]
fn imports_and_restores_keep_a_rule_and_bring_a_lost_one_back() {
    let production = with_groups();
    let admin = production
        .host("admin")
        .shell()
        .variable("DATA", production.ensemble.data_directory(1).display());
    let back_up = |name: &str| {
        settle(&production.address());
        admin.sh(&format!("znoded backup $DATA {name}")).ok();
    };
    let ci = production.host("ci").mount(&[]);
    ci.sh("mkdir db; echo old | tee db/{open,key}; chmod 600 db/key; znode export /db > ~/text")
        .ok();
    back_up("before");
    admin
        .sh("znode access /db --read db --write deploy --force; znode access /db/sub --read app")
        .ok();
    back_up("after");
    let check = || {
        for path in ["/db/open", "/db/key"] {
            assert_eq!(access(&production, path), ["ci db1", "ci"], "{path}");
        }
        assert_eq!(access(&production, "/db/sub"), ["app1", ""]);
    };
    ci.sh("rm db/key; echo new > db/open; znode import --force /db ~/text")
        .ends_saying(0, &["more readers"]);
    check();
    let said =
        admin.sh("znode rm /db/open; znoded restore before --path /db --replace --force").ok();
    assert!(said.contains("since they have rules: /db/sub"), "{said}");
    check();
    admin.sh("znode rm -r /db; znoded restore after --path /db").ok();
    check();
    let undo = "set -e; znode access /db --remove; znode set /db/key new; znode rm /db/open
        znoded restore after --path /db --replace; znode access /db/key";
    assert!(admin.sh(undo).ok().contains("/db   db    deploy"));
    check();
    ci.sh("znode create /db/sub2; znode export /db/key | znode import /copy; znode access /copy | grep 'no rule'").ok();
}

#[test]
fn a_rule_at_the_root_leaves_locks_and_markers_working() {
    let production = with_groups();
    add_rule(&production, "/", "--read all --write app");
    let mut app1 = production.host("app1").mount(&[]);
    assert_eq!(app1.sh("flock f sh -c 'echo x >> f' && cat f").ok(), "x\n");
    assert_eq!(access(&production, "/f"), ["ci db1 app1 web1 reader", "app1"]);
    assert!(!app1.process().log_text().contains("markers"));
}

#[test]
fn recipes_list_and_publish_with_umask_077() {
    let production = with_groups();
    add_rule(&production, "/app", "--read all --write app");
    let [app1, reader] = ["app1", "reader"].map(|host| production.host(host).mount(&[]));
    let recipes =
        reader.shell().user(0).variable("R", source_directory().join("scripts/recipes").display());
    recipes.sh(&format!("cp -r $R {}", production.host("app1").home().display())).ok();
    let script = "set -e; umask 077; echo 1 | ~/recipes/config.sh publish app/.conf
        echo 2 | ~/recipes/config.sh publish app/.conf
        exec ~/recipes/service-registration.sh run app app1 app1:80 sh -c 'echo up; sleep 600'";
    let service = Background::in_shell(&app1.shell(), script);
    service.wait_for("up");
    settle(&production.address());
    assert_eq!(
        recipes.sh("$R/service-registration.sh list app; cat app/.conf").ok(),
        "app1 app1:80\n2\n"
    );
}

#[test]
fn the_last_release_never_widens_a_rule() {
    let Some(release) = LastRelease::find() else { return };
    let mut production = with_groups();
    add_rule(&production, "/db", "--read db --write writers");
    let old = production.host("web1").mount_by(&release.binary("znode-mount"), "", &[]);
    old.sh("set -e; echo x | tee db/a b; chmod 666 db/a; mv b db; mkdir db/d; flock db/a true")
        .ok();
    old.sh("set -e; chmod 600 db/a; umask 077; echo x > db/own").ok();
    for path in ["/db/a", "/db/b", "/db/d"] {
        assert_eq!(access(&production, path), ["ci db1 web1", "ci web1"], "{path}");
    }
    let new = production.host("ci").mount(&[]);
    let holder = Background::in_shell(&old.shell(), "flock db/a -c 'echo held; sleep 600'");
    holder.wait_for("held");
    assert_eq!(new.sh("flock --nonblock db/a true").code, 1);

    let follower = production.ensemble.follower();
    production.ensemble.stop(follower);
    let command = "znode access /new --read db";
    production.host("admin").sh(command).fails("could not enforce");
    production.ensemble.set_program(release.binary("znoded"), Vec::new());
    production.ensemble.start_member(follower);
    production.ensemble.wait_until_serving(follower);
    production.host("admin").sh(command).ok();
    assert!(production.client().stat("/new").is_some());
}
