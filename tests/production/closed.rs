//! Backups and texts of an open ensemble do not open a closed one.

use znodefs_tests::{Production, Server, Znoded};

const CLOSED: &str = "role:writer:cdrwa\nworld:anyone:r\n";

/// Puts into the administrator's home the export `text` of an open tree, and its backups `open`,
/// `owned`, whose root has metadata, and `foreign`, whose root admits none of the hosts.
fn save_open_tree(production: &Production) {
    let server = Znoded::start();
    let shell = production.host("admin").shell().variable("ZNODE_SERVERS", server.address());
    let script = "set -e; unset ZNODE_TLS_CA ZNODE_TLS_CERT
        znode create -p /app/key one; znode quota set /app --hard-count 9
        znode export / > text; znoded backup $DATA open
        znode acl set / 'world:anyone:cdrwa,digest:znodefs;uid=7:x:'; znoded backup $DATA owned
        znode acl set / ip:10.0.0.1:cdrwa; znoded backup $DATA foreign";
    shell.variable("DATA", server.data_directory().display()).sh(script).ok();
}

#[track_caller]
fn assert_closed(production: &Production) {
    let acl = production.host("admin").sh("znode acl get /").ok();
    assert!(acl.replace(',', "\n").starts_with(CLOSED), "{acl}");
    let web1 = production.host("web1");
    web1.sh("znode create /new && znode rm /new && znode set /app/key two").ok();
    web1.sh("znode quota set /app --hard-count 99").fails("not permitted");
    production.host("reader").sh("znode set /app/key three").fails("not permitted");
}

#[test]
fn restores_and_imports_keep_the_root_closed_and_hosts_revoked() {
    let production = Production::start();
    save_open_tree(&production);
    let admin = production.host("admin");
    admin.sh("znode ensemble revoke prod web2").ok();
    let before = admin.sh("znode acl get /").ok();
    for file in ["open", "owned", "foreign"] {
        for form in ["--servers $ZNODE_SERVERS", "--path /"] {
            let said = admin.sh(&format!("znoded restore {file} --replace {form}")).ok();
            assert_eq!(said.contains("/ keeps its ACL"), file != "open", "{said}");
            assert_eq!(admin.sh("znode acl get /").ok(), before, "{file} {form}");
        }
    }
    assert_closed(&production);
    assert_eq!(admin.sh("znode import --prune / text && znode import -n / text").ok(), "");
    assert_closed(&production);
    production.host("web2").sh("znode ls /").fails("revoked");
}

#[test]
fn a_whole_restore_adds_the_revocations_of_the_backup_to_later_ones() {
    let production = Production::start();
    let data = production.ensemble.data_directory(production.ensemble.leader());
    let admin = production.host("admin").shell().variable("DATA", data.display());
    admin.sh("znode ensemble revoke prod web2 && znoded backup $DATA file").ok();
    let restore = "znoded restore file --servers $ZNODE_SERVERS";
    admin.sh(&format!("znode rm -r /zookeeper/revoked && {restore}")).ok();
    admin
        .sh(&format!("znode create /zookeeper/revoked/later && {restore} && {restore} --replace"))
        .ok();
    production.host("web2").sh("znode ls /").fails("revoked");
    // The key of web2, its name, and `later`.
    assert_eq!(production.client().children("/zookeeper/revoked").len(), 3);
}

#[test]
fn an_ensemble_that_is_restored_from_an_open_backup_is_closed() {
    let mut production = Production::start();
    save_open_tree(&production);
    production.ensemble.kill_at_once(&[1, 2, 3]);
    for id in 1..=3 {
        production.ensemble.wipe(id);
        let data = production.ensemble.data_directory(id);
        let restore = format!("znoded restore owned --id {id} --ensemble-id {:032} $DATA", 1);
        production.host("admin").shell().variable("DATA", data.display()).sh(&restore).ok();
        production.ensemble.start_member(id);
    }
    (1..=3).for_each(|id| production.ensemble.wait_until_serving(id));
    assert_closed(&production);
    assert!(production.client().acl("/").iter().any(|entry| entry.id.contains("uid=7")));
}

#[test]
fn a_repeated_import_or_restore_keeps_a_private_directory_private() {
    let production = Production::start();
    save_open_tree(&production);
    production
        .host("web1")
        .sh("for d in app own; do znode create --acl auth::cdrwa /$d; done")
        .ok();
    let admin = production.host("admin");
    let read = |host, path| production.host(host).sh(&format!("znode get {path}"));
    for (command, path) in [
        ("znode import /own/a text", "/own/a/app/key"),
        ("znode -s $ZNODE_SERVERS/own/a import / text", "/own/a/app/key"),
        ("znoded restore open --replace --path /app/key", "/app/key"),
    ] {
        admin.sh(&format!("{command} && {command}")).ok();
        assert_eq!(read("web1", path).ok(), "one");
        read("reader", path).fails("not permitted");
    }
    assert_eq!(admin.sh("znode import --dry-run /own/a text").ok(), "");
    // The backup says that the directory itself is open.
    admin.sh("znoded restore open --replace --path /app").ok();
    assert_eq!(read("reader", "/app/key").ok(), "one");
}
