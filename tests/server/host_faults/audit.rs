//! The audit log (`audit.enable`): its entries, its rotation, and a full disk.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use serde_json::Value;
use znodefs::wire::Request;
use znodefs::wire::request::{CreateRequest, put_request};
use znodefs::{Acl, CreateMode, Permissions};
use znodefs_tests::process::finished_lines;
use znodefs_tests::{
    Directory, Ensemble, Feature, Server, SmallDisk, WireClient, Znoded, wait_until,
};

use crate::SOON;

fn settings(file: &Path) -> String {
    format!("audit.enable=true\naudit.file={}\ntickTime=500\n", file.display())
}

fn entries(file: &Path) -> Vec<Value> {
    let entry = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| panic!("JSON: {line}"));
    finished_lines(file).lines().map(entry).collect()
}

/// Returns operation, path, result and error of an entry.
fn summary(entry: &Value) -> String {
    let fields = ["operation", "znode", "znode_type", "acl", "result", "error"];
    let present = fields.iter().filter_map(|field| entry[*field].as_str());
    present.collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn wait_for_entry(file: &Path, expected: &str) -> Value {
    let mut found = None;
    wait_until(expected, SOON, || {
        found = entries(file).into_iter().find(|entry| summary(entry) == expected);
        found.is_some()
    });
    found.unwrap_or_default()
}

fn create(path: &str, mode: CreateMode) -> Request<'_> {
    let secret = Some(Bytes::from_static(b"a secret"));
    Request::Create(CreateRequest::new(path, secret, Acl::open(), mode, 0))
}

#[test]
fn changes_and_failed_attempts_are_recorded_without_values() {
    let directory = Directory::new();
    let file = directory.join("audit.log");
    let mut replica = Znoded::configured(&settings(&file), "");
    let mut client = WireClient::connect(&replica.address());
    let credential = Bytes::from_static(b"bob:his password");
    client.call(&Request::Auth { scheme: "digest", credential }).expect("a user");
    client.call(&create("/a", CreateMode::Persistent)).expect("a znode");
    client.call(&create("/a", CreateMode::Persistent)).expect_err("it exists");
    client.call(&create("/a/n-", CreateMode::EphemeralSequential)).expect("a znode");
    client.set("/a", Some(b"another secret"));
    let acl = vec![Acl { permissions: Permissions::READ, scheme: "auth".into(), id: "".into() }];
    client.call(&Request::SetAcl { path: "/a", acl, version: -1 }).expect("an ACL");
    client.delete("/b").expect_err("it is missing");
    let version = Request::Check { path: "/a", version: 1 };
    client.multi(vec![version.clone(), create("/b", CreateMode::Persistent)]);
    client.multi(vec![
        create("/c", CreateMode::Persistent),
        Request::Delete { path: "/b", version: 7 },
    ]);
    client.delete("/b").expect("a deletion");
    client.call(&Request::Exists { path: "/b", watch: false }).expect_err("it is gone");
    let session = client.session_id.to_string();
    drop(client);
    let end = "ephemeralZNodeDeletionOnSessionCloseOrExpire /a/n-0000000000 success";
    wait_for_entry(&file, end);
    replica.process().terminate(SOON);

    let all = entries(&file);
    let summaries: Vec<String> = all.iter().map(summary).collect();
    let expected = [
        "serverStart success",
        "create /a persistent success",
        "create /a persistent failure NodeExists",
        "create /a/n-0000000000 ephemeral_sequential success",
        "setData /a success",
        "setAcl /a auth::r success",
        "delete /b failure NoNode",
        "create /b persistent success",
        "multiOperation failure BadVersion",
        "delete /b success",
        end,
        "serverStop invoked",
    ];
    assert_eq!(summaries, expected);
    for (index, entry) in all.iter().enumerate() {
        assert_eq!(entry["number"], index + 1);
        if (1..10).contains(&index) {
            assert_eq!(
                (&entry["session"], &entry["ip"]),
                (&session.clone().into(), &"127.0.0.1".into())
            );
            assert_eq!(entry["user"], Value::from(vec!["digest:bob"]));
        }
    }
    let text = std::fs::read_to_string(&file).expect("the log");
    assert!(!text.contains("secret") && !text.contains("password"), "{text}");
}

#[test]
fn a_client_that_disconnects_at_once_is_recorded_and_only_by_its_replica() {
    let directory = Directory::new();
    let mut ensemble = Ensemble::configure(3, 0, "");
    let file = |id: u8| directory.join(format!("{id}.log"));
    for id in ensemble.ids() {
        ensemble.set_settings(id, &settings(&file(id)));
        ensemble.start_member(id);
    }
    ensemble.ids().into_iter().for_each(|id| ensemble.wait_until_serving(id));
    let (leader, follower) = (ensemble.leader(), ensemble.follower());
    let mut client = WireClient::connect(&ensemble.address(follower));
    client.call(&create("/e", CreateMode::Ephemeral)).expect("a znode");
    client.send(&[&create("/quick", CreateMode::Persistent)]).expect("a connection");
    client.abandon();
    wait_for_entry(&file(follower), "create /quick persistent success");
    // The leader expires the session.
    let end = "ephemeralZNodeDeletionOnSessionCloseOrExpire /e success";
    wait_for_entry(&file(leader), end);
    for id in ensemble.ids() {
        let count = entries(&file(id)).len();
        let expected = 1 + usize::from(id == leader) + 2 * usize::from(id == follower);
        assert_eq!(count, expected, "member {id}");
    }
}

#[test]
fn a_renamed_audit_log_is_continued_in_a_new_file() {
    let directory = Directory::new();
    let file = directory.join("audit.log");
    let replica = Znoded::configured(&settings(&file), "");
    let mut client = WireClient::connect(&replica.address());
    client.create("/a", None);
    wait_for_entry(&file, "create /a persistent success");
    std::fs::rename(&file, directory.join("audit.log.1")).expect("a rotation");
    client.create("/b", None);
    let second = wait_for_entry(&file, "create /b persistent success");
    assert_eq!(second["number"], 3, "no entry is missing");
}

#[test]
fn a_full_disk_of_the_audit_log_does_not_stop_writes_and_leaves_a_gap_in_the_numbers() {
    if !Feature::Tmpfs.is_available() {
        return;
    }
    let directory = Directory::new();
    let disk = SmallDisk::mount(&directory.join("audit"), 1);
    let file = directory.join("audit/log");
    let mut replica = Znoded::configured(&settings(&file), "");
    let mut client = WireClient::connect(&replica.address());
    client.create("/a", None);
    wait_for_entry(&file, "create /a persistent success");
    disk.fill();
    // More than fits into the last page of the file.
    (0..100).for_each(|number| client.create(&format!("/lost-{number}"), None));
    wait_until("the replica reports it", SOON, || {
        replica.process().log_text().contains("cannot write to the audit log")
    });
    disk.free();
    client.create("/b", None);
    let later = wait_for_entry(&file, "create /b persistent success");
    assert_eq!(later["number"], 103);
    assert!(entries(&file).len() < 103);
    wait_until("the replica reports the number", SOON, || {
        replica.process().log_text().contains("audit log lines lost")
    });
}

#[test]
fn the_upgrade_of_a_local_session_is_not_recorded_as_the_success_of_its_request() {
    let directory = Directory::new();
    let file = directory.join("audit.log");
    let replica =
        Znoded::configured(&format!("{}localSessionsEnabled=true\n", settings(&file)), "");
    let mut client = WireClient::connect(&replica.address());
    let mut frame = BytesMut::new();
    put_request(&mut frame, 0, &create("/missing/e", CreateMode::Ephemeral));
    client.send_raw(&frame).expect("a request");
    wait_for_entry(&file, "create /missing/e ephemeral failure NoNode");
    client.abandon();
}
