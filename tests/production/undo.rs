//! History, backups, restores and imports.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs::wire::Request;
use znodefs_common::timestamp::format_time;
use znodefs_tests::{Production, Ran, WireClient, wait_until};

const SOON: Duration = Duration::from_secs(120);

/// Runs a script of the administrator, with the dataDir of a member in `$DATA`.
fn on_member(production: &Production, id: u8, script: &str) -> Ran {
    let data = production.ensemble.data_directory(id);
    production.host("admin").shell().variable("DATA", data.display()).time_limit(SOON).sh(script)
}

/// Backs up a member with these options, and prints the value of `/t` in the backup.
fn value_in_backup(production: &Production, id: u8, options: &str) -> Ran {
    let show = "znoded inspect --tree --data --path /t file";
    on_member(production, id, &format!("rm -f file; znoded backup $DATA file {options} && {show}"))
}

#[test]
fn a_mistake_is_undone_under_a_held_lock_by_those_who_may() {
    let production = Production::start_with("extendedTypesEnabled=true\n");
    let [web1, web2] = ["web1", "web2"].map(|name| production.host(name).mount(&[]));
    web1.sh("mkdir app && cd app && echo 1 > conf && ln -s conf link && mkdir released@ttl=1h &&
             mkdir -m 700 private && echo key > private/key && : > large &&
             head -c 1048540 /dev/zero | znode set /app/large -")
        .ok();
    let show = "sync -d .; cd app; stat -c '%n %A %U %s' conf large link private private/key; ls";
    let leader = production.ensemble.leader();
    let file = production.host("web2").home().join("backup");
    let file = file.display();
    let backup = on_member(&production, leader, &format!("znoded backup $DATA {file} --to 1ms"));
    assert_eq!(backup.stderr, "", "a member that serves is not behind");
    on_member(&production, leader, &format!("chmod a+r {file}")).ok();
    web1.sh("rmdir app/released && mkdir app/held@ttl=1h").ok();
    let before = web1.sh(show).ok();
    for (host, options) in
        [("web2", "--path /app"), ("admin", "--path /app"), ("admin", "--servers $ZNODE_SERVERS")]
    {
        web1.sh("cd app && rm -r conf large link private && mkdir -p conf/later link").ok();
        let restore = format!("znoded restore {file} --replace {options}");
        production.host("reader").sh(&restore).ends_saying(1, &["nothing was changed"]);
        production.host(host).sh(&restore).ok();
        assert_eq!(web1.sh(show).ok(), before, "{host} {options}");
        web2.sh("mkdir app/held@ttl=1h").fails("File exists");
        production.host("reader").sh("znode get /app/private/key").fails("not permitted");
        let again = format!("znoded restore {file} --replace --dry-run --path /app");
        assert!(production.host("admin").sh(&again).ok().contains("0 created, 0 reset, 0 deleted"));
    }
}

#[test]
fn a_restore_below_a_chroot_checks_first_and_raises_counters_quietly() {
    let production = Production::start_with("enforceQuota=true\n");
    let leader = production.ensemble.leader();
    let admin = |script: &str| on_member(&production, leader, script);
    admin("znode create -p /app/a other && znode create -p /prod/app/a own &&
           seq 500 | sed 's,.*,create /prod/app/l\\ndelete /prod/app/l,' | znode txn > /dev/null &&
           znode create --container /prod/app/service data &&
           znode create /prod/app/service/member && znode rm /prod/app/service/member &&
           znoded backup $DATA file && znode rm -r /prod/app && znode quota set /prod --hard-count 1")
    .ok();
    let restore = "znoded restore file --servers $ZNODE_SERVERS/prod --path /app --replace";
    for options in ["--dry-run", ""] {
        admin(&format!("{restore} {options}")).ends_saying(1, &["quota", "nothing was changed"]);
    }
    let lines = || admin("znoded history $DATA /prod").ok().lines().count();
    let before = lines();
    admin(&format!("znode quota rm /prod && {restore}")).ok();
    assert_eq!(lines(), before + 3);
    let show =
        "znode get /prod/app/a; znode get /prod/app/service; znode create --sequential /prod/app/n";
    assert_eq!(admin(show).ok(), "owndata/prod/app/n0000000502\n");
}

#[test]
fn an_import_with_the_scheme_auth_differs_only_for_another_host() {
    let production = Production::start();
    let text = r"printf 'znodefs export 1\nznode .\nacl auth::cdrwa\nacl world:anyone:r\nend\n'";
    let import =
        |host, options| production.host(host).sh(&format!("{text} | znode import {options} /a"));
    import("web1", "").ok();
    assert_eq!(import("web1", "--dry-run").ok(), "");
    assert!(import("web2", "--dry-run").ok().starts_with("change /a\n"));
    import("web2", "").says_only(1, &["not permitted", "nothing was changed"]);
}

#[test]
fn a_leader_that_is_cut_off_shows_only_commits_and_keeps_them_before_a_gap() {
    let mut production =
        Production::start_with("snapCount=20\npreAllocSize=64\nquorum.peerTimeout=10000\n");
    let leader = production.ensemble.leader();
    let others: Vec<u8> = (1..=3).filter(|id| *id != leader).collect();
    let mut client = WireClient::connect(&production.ensemble.address(leader));
    client.create("/t", Some(b"committed"));
    let committed = client.stat("/t").unwrap();
    for id in &others {
        production.ensemble.process(*id).signal(Signal::SIGSTOP);
    }
    let set = Request::SetData { path: "/t", data: Some("proposed".into()), version: -1 };
    client.send(&[&set]).unwrap();
    wait_until("the leader has logged the proposal", SOON, || {
        on_member(&production, leader, "grep -rq proposed $DATA").code == 0
    });
    production.ensemble.kill_at_once(&others);
    client.abandon();
    for options in ["--to 1ms", "--accept-stale"] {
        let ran = value_in_backup(&production, leader, options);
        ran.ends_saying(0, &["may be behind", "no quorum", "left out"]);
        assert!(ran.ok().contains("/t \"committed\""), "{options}");
    }
    let history = "znoded history --diff $DATA /t";
    let listed = on_member(&production, leader, history);
    assert!(listed.stderr.contains("may be behind") && !listed.ok().contains("proposed"));
    production.ensemble.kill(leader);
    value_in_backup(&production, leader, "--accept-stale")
        .ends_saying(0, &["may not be committed", "included"]);

    for id in &others {
        production.ensemble.start_member(*id);
    }
    for id in &others {
        production.ensemble.wait_until_serving(*id);
    }
    let mut client = WireClient::connect(&production.ensemble.address(others[0]));
    client.set("/t", Some(b"missed"));
    let missed = client.stat("/t").unwrap();
    wait_until("the others have purged what it has missed", SOON, || {
        (0..20).for_each(|_| client.set("/t", Some(b"later")));
        let script = "grep -q missed $DATA/*/history.log.*";
        others.iter().all(|id| on_member(&production, *id, script).code == 0)
    });
    drop(client);
    // They also keep recent transactions in memory.
    production.ensemble.kill_at_once(&others);
    (1..=3).for_each(|id| production.ensemble.start_member(id));
    production.ensemble.wait_until_serving(leader);
    assert!(production.ensemble.log_text(leader).contains("installed snapshot"));
    let at = |moment: String| value_in_backup(&production, leader, &format!("--to {moment}"));
    for moment in [committed.mzxid.to_string(), format_time(committed.mtime)] {
        assert!(at(moment).ok().contains("/t \"committed\""));
    }
    let proposed = committed.mzxid.next().unwrap();
    for moment in [proposed.to_string(), missed.mzxid.to_string(), format_time(missed.mtime)] {
        at(moment).says_only(1, &["in a gap", &committed.mzxid.to_string()]);
    }
    assert!(at("1ms".into()).ok().contains("/t \"later\""));
    let listed = on_member(&production, leader, history);
    assert!(listed.stderr.contains("gap") && !listed.stdout.contains("proposed"), "{listed:?}");
    assert!(listed.ok().ends_with("+committed\n"));
}

#[test]
fn a_backup_by_url_names_the_way_that_works() {
    let production = Production::start();
    let admin = |script: &str| on_member(&production, production.ensemble.leader(), script);
    for start in ["http", "--auth digest:a:b http", "--auth digest:a:b https"] {
        let backup = format!("znoded backup {start}://{} file", production.secure_address(1));
        admin(&backup).fails("znoded backup /etc/znodefs/zoo.cfg FILE");
    }
    let mistake = "znoded backup $DATA file && znode acl set / role:admin:cdrwa";
    admin(&format!("{mistake} && znoded restore file --path / --replace")).ok();
    production.host("web1").sh("znode create /a").ok();
    assert!(admin("znoded restore file new").ok().contains("revoke DIR --again"));
}
