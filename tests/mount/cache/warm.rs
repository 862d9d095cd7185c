//! On `znoded`, which reports ACLs, a mount asks for nothing that it has been told, and still shows
//! every change.

use std::time::Duration;

use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Permissions};
use znodefs_tests::deadline::pause;
use znodefs_tests::{
    Ensemble, LastRelease, Mount, Production, Proxy, Server, WireClient, Znoded, wait_until,
};

use crate::{LIMIT, sent_when_quiet};

const TREE: &str = "mkdir -p t/a/b/c/d/e/f t/hosts/{1..9}
    for d in $(find t -type d); do echo up > $d/status; : > $d/empty; done";

const READS: &str = "cat t/a/b/c/d/e/f/status t/hosts/*/status; find t; ls -lR t; grep -r up t
    for _ in 1 2 3; do test -f t/status; test -r t/status; cat t/status; done";

/// Longer than the kernel keeps attributes.
const EXPIRY: Duration = Duration::from_millis(1200);

/// Returns the number of requests that a script causes.
fn requests_of(mount: &Mount, script: &str) -> u64 {
    let before = sent_when_quiet(mount);
    mount.sh(script).ok();
    sent_when_quiet(mount) - before
}

#[track_caller]
fn assert_warm(mount: &Mount) {
    requests_of(mount, READS);
    pause(EXPIRY);
    assert_eq!(requests_of(mount, READS), 0);
}

#[test]
fn reading_again_sends_no_requests() {
    let server = Znoded::start();
    Mount::of(&server.address(), &[]).sh(TREE).ok();
    for options in ["rw", "allow_other", "allow_other,stale=1h"] {
        assert_warm(&Mount::of(&server.address(), &["-o", options]));
    }
}

#[test]
fn in_production_reading_again_sends_no_requests_and_a_chmod_shuts_a_reader_out() {
    let production = Production::start();
    let writer = production.host("web1").mount(&[]);
    writer.sh(TREE).ok();
    let reader = production.host("reader").mount(&[]);
    assert_warm(&reader);
    writer.sh("chmod 600 t/status; chmod 700 t/hosts/1").ok();
    for script in ["cat t/status", "cat t/hosts/1/status", "ls t/hosts/1"] {
        reader.sh(&format!("sync -d t; {script}")).fails("Permission denied");
    }
    writer.sh("echo down > t/status; chmod 644 t/status").ok();
    assert_eq!(reader.sh("sync -d t; cat t/status").ok(), "down\n");
}

#[test]
fn a_mount_becomes_warm_again_after_a_take_over_and_an_outage() {
    let server = Znoded::start();
    let there = Mount::of(&server.address(), &[]);
    there.sh(TREE).ok();
    let proxy = Proxy::of(&server.address());
    let mut mount = match LastRelease::find() {
        Some(release) => release.mount(proxy.address(), &[]),
        None => Mount::of(proxy.address(), &[]),
    };
    mount.sh(READS).ok();
    mount.take_over(&[proxy.address()]);
    assert_warm(&mount);
    proxy.cut();
    wait_for_output(&mount, "grep -cx connected @status/state", "0");
    there.sh("chmod 600 t/status").ok();
    mend_and_await_comparison(&proxy, &mut mount);
    wait_for_output(&mount, "stat -c %a t/status", "600");
    assert_warm(&mount);
}

#[test]
fn the_comparison_after_an_outage_needs_no_request_for_each_directory() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let mut mount = Mount::of(proxy.address(), &[]);
    mount.sh("for d in {1..30}; do mkdir $d; echo up > $d/status; done").ok();
    let before = sent_when_quiet(&mount);
    proxy.cut();
    wait_for_output(&mount, "grep -cx connected @status/state", "0");
    mend_and_await_comparison(&proxy, &mut mount);
    let sent = sent_when_quiet(&mount) - before;
    assert!(sent < 30, "{sent}");
}

#[test]
fn a_replica_of_the_last_release_keeps_a_mount_warm_and_hides_no_change() {
    let Some(release) = LastRelease::find() else { return };
    let mut ensemble = Ensemble::configure(3, 0, "");
    ensemble.set_program(release.binary("znoded"), Vec::new());
    ensemble.ids().into_iter().for_each(|id| ensemble.start_member(id));
    let address = ensemble.address(ensemble.leader());
    let there = Mount::of(&address, &[]);
    there.sh(&format!("{TREE}; mkdir t/{{1..100}}")).ok();
    let proxy = Proxy::of(&address);
    let mut mount = Mount::of(proxy.address(), &["-o", "allow_other,timeout=40"]);
    requests_of(&mount, "cat t/a/b/c/d/e/f/status; ls t/1");
    proxy.delay(Duration::from_millis(200));
    pause(EXPIRY);
    let before = proxy.round_trips();
    assert_eq!(std::fs::read(mount.join("t/a/b/c/d/e/f/status")).unwrap(), b"up\n");
    assert_eq!(proxy.round_trips() - before, 0);
    proxy.delay(Duration::ZERO);
    proxy.cut();
    wait_for_output(&mount, "grep -cx connected @status/state", "0");
    there.sh("rmdir t/1; echo file > t/1; chmod 600 t/status").ok();
    mend_and_await_comparison(&proxy, &mut mount);
    wait_for_output(&mount, "cat t/1; stat -c %a t/status", "file\n600");
}

/// A comparison pauses after its first request, so a quiet mount may not have finished it.
fn mend_and_await_comparison(proxy: &Proxy, mount: &mut Mount) {
    let mut comparisons = || mount.process().log_text().matches("searched for").count();
    let before = comparisons();
    proxy.mend();
    wait_until("the comparison ends", LIMIT, || comparisons() > before);
}

#[track_caller]
fn wait_for_output(mount: &Mount, script: &str, expected: &str) {
    let what = format!("`{script}` prints {expected:?}");
    wait_until(&what, LIMIT, || mount.shell().sh(script).output().trim().ends_with(expected));
}

#[test]
fn a_queue_is_not_listed_again_for_each_item() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    client.create("/q", None);
    (100..700).for_each(|item| client.create(&format!("/q/{item}"), Some(b"x")));
    let mount = Mount::of(&server.address(), &[]);
    let take = "items=(q/*); cat $items; rm $items";
    mount.sh(take).ok();
    client.delete("/q/101").unwrap();
    // Any reply confirms the event.
    assert_eq!(requests_of(&mount, "sync -d q; test $(ls q | wc -l) = 598"), 1);
    pause(EXPIRY);
    assert_eq!(requests_of(&mount, take), 2);
}

#[test]
fn a_warm_mount_follows_what_acls_hide_and_reveal() {
    let server = Znoded::start();
    let mount = Mount::of(&server.address(), &[]);
    mount.sh("mkdir d; echo one > d/f; ls -l d; cat d/f").ok();
    let mut client = WireClient::connect(&server.address());
    let hidden = || vec![Acl::world(Permissions::ADMIN.union(Permissions::WRITE))];
    client.call(&Request::SetAcl { path: "/d/f", acl: hidden(), version: -1 }).unwrap();
    mount.sh("sync -d d; cat d/f").fails("Permission denied");
    client.set("/d/f", Some(b"two"));
    client.call(&Request::SetAcl { path: "/d/f", acl: Acl::open(), version: -1 }).unwrap();
    assert_eq!(mount.sh("sync -d d; stat -c %s d/f; cat d/f").ok(), "3\ntwo");
    let new = CreateRequest::new("/d/g", Some("x".into()), hidden(), CreateMode::Persistent, 0);
    client.call(&Request::Create(new)).unwrap();
    assert_eq!(mount.sh("sync -d d; stat -c %s d; echo d/*").ok(), "2\nd/f d/g\n");
    client.delete("/d/g").unwrap();
    assert_eq!(mount.sh("sync -d d; stat -c %s d; echo d/*").ok(), "1\nd/f\n");
}
