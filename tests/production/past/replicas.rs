//! What several replicas know together: who has made a change, and the parts that one of them lacks.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use serde_json::json;
use znodefs_tests::{Production, Ran, WireClient, wait_until};

use super::{MANY_SNAPSHOTS, now, objects};

const SOON: Duration = Duration::from_secs(120);

/// Runs `znode` with the key of a host, and one replica as its server.
fn ask(production: &Production, host: &str, id: u8, arguments: &str) -> Ran {
    let others = (1..=3).map(|id| production.secure_address(id)).collect::<Vec<_>>().join(",");
    let servers = if id == 0 { others } else { production.secure_address(id) };
    production.host(host).shell().time_limit(SOON).sh(&format!("znode -s {servers} {arguments}"))
}

#[test]
fn every_replica_names_the_key_and_a_service_learns_of_no_host() {
    let mut production = Production::start();
    for name in ["ci7", "ci8"] {
        production.add_host(name, "--service --group ci");
    }
    production.host("admin").sh("znode access /ci --write ci,writers").ok();
    let origin = production.ensemble.follower();
    ask(&production, "ci7", origin, "create /ci/f 1").ok();
    let mount = production.host("web1").mount(&[]);
    std::fs::set_permissions(mount.join("ci"), std::fs::Permissions::from_mode(0o777)).unwrap();
    let uid: u32 = mount.sh("echo 2 > ci/g; id -u").ok().trim().parse().unwrap();
    let host = nix::sys::utsname::uname().unwrap().nodename().to_string_lossy().into_owned();
    let last = |production: &Production, asker, file| {
        let changes = objects(ask(production, asker, 0, &format!("history --json /ci/{file}")));
        let change = changes.last().unwrap();
        json!([
            change["key"],
            change["address"],
            change["reported"]["host"],
            change["reported"]["uid"]
        ])
    };

    // The client chooses one of the three by chance.
    for _ in 0..4 {
        assert_eq!(last(&production, "web2", "f"), json!(["ci7", "127.0.0.1", null, null]));
        assert_eq!(last(&production, "web2", "g"), json!(["web1", "127.0.0.1", host, uid]));
    }
    assert_eq!(last(&production, "ci8", "f"), json!(["ci7", null, null, null]));
    assert_eq!(last(&production, "ci8", "g"), json!([null, null, null, uid]));
    let line = ask(&production, "web2", 0, "history /ci/g | tail -n 1").ok();
    assert!(line.contains("by key web1, 127.0.0.1, session 0x"), "{line}");
    assert!(line.ends_with(&format!(" (reported: host {host}, uid {uid})\n")), "{line}");

    drop(mount);
    production.ensemble.kill(origin);
    let line = ask(&production, "web2", 0, "history /ci/f").ok();
    assert!(line.contains(&format!("by an unknown key at server.{origin}")), "{line}");
}

#[test]
fn another_replica_fills_a_gap_and_a_gap_of_all_is_reported() {
    let mut production = Production::start_with(MANY_SNAPSHOTS);
    let late = production.ensemble.follower();
    let others: Vec<u8> = (1..=3).filter(|id| *id != late).collect();
    let connect =
        |production: &Production, id| WireClient::connect(&production.ensemble.address(id));
    let mut client = connect(&production, late);
    client.create("/t", Some(b"first"));
    let first = client.stat("/t").unwrap().czxid;
    drop(client);
    let data = production.ensemble.data_directory(late);
    production.host("admin").sh(&format!("znoded history {} /t", data.display())).ok();
    production.ensemble.stop(late);

    let mut client = connect(&production, others[0]);
    client.set("/t", Some(b"missed"));
    let missed = client.stat("/t").unwrap().mzxid;
    wait_until("the others have purged what it has missed", SOON, || {
        for _ in 0..20 {
            now(&mut client);
        }
        others.iter().all(|id| {
            let data = production.ensemble.data_directory(*id);
            production
                .host("admin")
                .sh(&format!("grep -q missed {}/*/history.log.*", data.display()))
                .code
                == 0
        })
    });
    drop(client);
    // They also keep recent transactions in memory.
    production.ensemble.kill_at_once(&others);
    (1..=3).for_each(|id| production.ensemble.start_member(id));
    (1..=3).for_each(|id| production.ensemble.wait_until_serving(id));
    assert!(production.ensemble.log_text(late).contains("installed snapshot"));
    connect(&production, late).set("/t", Some(b"last"));

    let added = |ran: Ran| {
        ran.ok().lines().filter_map(|line| line.strip_prefix("  +")).collect::<Vec<_>>().join(" ")
    };
    for _ in 0..6 {
        let ran = ask(&production, "web1", 0, "history --diff /t");
        assert!(!ran.stderr.contains("gap"), "{ran:?}");
        assert_eq!(added(ran), "last missed first");
        assert_eq!(ask(&production, "web1", 0, &format!("get --at {missed} /t")).ok(), "missed");
    }

    for id in others {
        let data = production.ensemble.data_directory(id);
        production.host("admin").sh(&format!("rm {}/*/history.*", data.display())).ok();
    }
    let ran = ask(&production, "web1", 0, "history --diff /t");
    assert!(ran.stderr.contains("gap: no server"), "{ran:?}");
    assert_eq!(added(ran), "last first");
    ask(&production, "web1", 0, &format!("undo /t --to {missed} -y")).says_only(1, &["gap"]);
    assert_eq!(ask(&production, "web1", 0, &format!("get --at {first} /t")).ok(), "first");
}

/// The data directories of releases before 0.13 lack the file `historySince`.
#[test]
fn only_superusers_see_what_a_replica_has_stored_before_it_answered_queries() {
    let mut production = Production::start();
    ask(&production, "web1", 0, "create /t oldest").ok();
    let oldest = now(&mut production.client());
    ask(&production, "web1", 0, "set /t older").ok();
    (1..=3).for_each(|id| production.ensemble.stop(id));
    for id in 1..=3 {
        let data = production.ensemble.data_directory(id);
        production.host("admin").sh(&format!("rm {}/*/historySince", data.display())).ok();
    }
    (1..=3).for_each(|id| production.ensemble.start_member(id));
    (1..=3).for_each(|id| production.ensemble.wait_until_serving(id));

    ask(&production, "web1", 0, "set /t new").ok();
    let ran = ask(&production, "web1", 0, "history --diff /t");
    assert!(ran.stderr.contains("the history begins"), "{ran:?}");
    assert!(ran.ok().ends_with("\n  -older\n  +new\n"));
    ask(&production, "web1", 0, &format!("get --at {oldest} /t"))
        .says_only(1, &["before the history"]);
    assert_eq!(ask(&production, "admin", 0, &format!("get --at {oldest} /t")).ok(), "oldest");
    assert_eq!(ask(&production, "admin", 0, "history /t").ok().matches("by key web1").count(), 3);
}

#[test]
fn a_new_key_sees_nothing_older_and_a_setting_closes_the_history() {
    let mut production = Production::start();
    production.host("web1").sh("znode create /t oldest").ok();
    let oldest = now(&mut production.client());
    // Certificates count whole seconds.
    production
        .host("web1")
        .sh("znode set /t older; t=$(date +%s); while [ $(date +%s) = $t ]; do sleep 0.05; done")
        .ok();
    production.add_host("web9", "--write");
    production.host("web9").sh("znode set /t new").ok();
    assert_eq!(objects(production.host("web9").sh("znode history --json /t")).len(), 1);
    production
        .host("web9")
        .sh(&format!("znode get --at {oldest} /t"))
        .says_only(1, &["before this key"]);

    let production = Production::start_with("history.superusersOnly=true\n");
    production
        .host("web1")
        .sh("znode create /t >/dev/null; znode history /t")
        .says_only(1, &["only superusers"]);
    let ran = production.host("admin").sh("znode history /t");
    assert!(ran.stderr.is_empty() && ran.stdout.contains("create /t"), "{ran:?}");
}
