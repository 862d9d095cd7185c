//! A name keeps its lifetime until it is removed, or a suffix gives it another.

use std::time::Instant;

use znodefs_tests::{Mount, Proxy, Server, WireClient, Znoded};

use super::*;

fn is_ephemeral(client: &mut WireClient, znode: &str) -> bool {
    client.stat(znode).expect(znode).ephemeral_owner.0 != 0
}

fn a_replaced_file_stays_ephemeral(world: &World) {
    let there = world.mount_again(&[]);
    world.sh("echo 0 > member@eph; echo 0 > plain").ok();
    let owner = world.client().stat("/member").unwrap().ephemeral_owner;
    let changes = ["sed -i s/0/1/ $F", "echo 2 > t; mv t $F", "(umask 77; echo 3 > t); mv t $F"];
    for (mount, change) in
        [&world.mount, &there].into_iter().flat_map(|it| changes.map(|change| (it, change)))
    {
        mount.sh(&format!("sync -d .; for F in member plain; do {change} || exit; done")).ok();
        assert_eq!(world.client().stat("/member").unwrap().ephemeral_owner, owner, "{change}");
        assert!(!is_ephemeral(&mut world.client(), "/plain"));
    }
    assert_eq!(world.client().data("/member").as_deref(), Some(&b"3\n"[..]));
    world.sh("rm member; echo 4 > member").ok();
    assert!(!is_ephemeral(&mut world.client(), "/member"));
}

fn mv_copies_nothing_that_ends_by_itself(world: &World) {
    let there = world.mount_again(&[]);
    world.sh("mkdir -p d/sub; echo up > d/sub/web1@eph").ok();
    for rename in ["d e", "d/sub/web1 web1"] {
        there.sh(&format!("sync -d .; mv {rename}")).fails("Device or resource busy");
    }
    world.sh("mv d/sub/web1@eph web1").fails("Device or resource busy");
    assert_eq!(world.client().stat("/e").or(world.client().stat("/web1")), None);
    world.sh("mv d e").ok();
    assert!(is_ephemeral(&mut world.client(), "/e/sub/web1"));
}

fn only_one_host_touches_an_ephemeral_name(world: &World) {
    let there = world.mount_again(&[]);
    world.sh("touch master@eph; touch master@eph").ok();
    there.sh("sync -d .; touch master@eph").fails("File exists");
    there.sh("touch master").ok();
}

on_every_backend!(
    a_replaced_file_stays_ephemeral,
    mv_copies_nothing_that_ends_by_itself,
    only_one_host_touches_an_ephemeral_name,
);

#[test]
fn a_file_that_has_ended_with_its_session_comes_back_ephemeral() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mount = Mount::of(link.address(), &["-o", "timeout=4"]);
    mount.sh("mkdir g; for name in written moved removed g/f; do echo up > $name@eph; done").ok();
    let mut client = WireClient::connect(&server.address());
    link.cut();
    wait_until("the session expires", SOON, || client.stat("/written").is_none());
    link.mend();
    mount
        .sh("mkdir d; echo up > written; echo up > t; mv t moved; rm -f removed; echo up > removed")
        .ok();
    mount.sh("rmdir g; mkdir g; echo data > g/f").ok();
    let kinds =
        ["/written", "/moved", "/removed", "/g/f"].map(|znode| is_ephemeral(&mut client, znode));
    assert_eq!(kinds, [true, true, false, false]);
}

/// Returns a server that searches for expired znodes only once in a test.
fn with_ttls() -> Znoded {
    Znoded::configured("extendedTypesEnabled=true\nznode.container.checkIntervalMs=600000", "")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "no TTL may end early")]
fn a_ttl_ends_without_a_search_also_after_a_rename_or_a_replacement() {
    let server = with_ttls();
    let mount = server.mount(&[]);
    let mut client = WireClient::connect(&server.address());
    let began = Instant::now();
    mount.sh("mkdir d; for name in a b c d/f; do echo 0 > $name@ttl=3s; done; echo 0 | tee plain over
        sed -i s/0/1/ a plain; mv b moved; mv c over; mv d e; echo 0 > long@ttl=1h").ok();
    for znode in ["/a", "/moved", "/e/f"] {
        wait_until(&format!("{znode} is gone"), SOON, || client.stat(znode).is_none());
        assert!(began.elapsed() >= Duration::from_secs(3));
    }
    assert_eq!(mount.sh("sync -d .; echo *").ok(), "e long over plain zookeeper\n");
}

#[test]
fn any_host_renews_a_ttl_and_the_new_time_holds() {
    let server = with_ttls();
    let (here, there) = (server.mount(&[]), server.mount(&[]));
    let mut client = WireClient::connect(&server.address());
    here.sh("for name in own other moved; do echo 1 > $name@ttl=5s; done; echo 2 > own@ttl=1h
        echo 1 > short@ttl=1h; (set -C; echo 1 > lock@ttl=1h)")
        .ok();
    there.sh("sync -d .; echo 2 > other@ttl=1h && echo 3 >> other@ttl=1h && echo 2 > t && mv t moved@ttl=1h").ok();
    there.sh("echo 2 > lock@ttl=1h").fails("File exists");
    there.sh("echo 2 > short@ttl=5s").ok();
    wait_until("the shortened time ends", SOON, || client.stat("/short").is_none());
    assert_eq!(here.sh("sync -d .; cat own other moved lock | xargs").ok(), "2 2 3 2 1\n");
    here.sh("rm own@ttl=5s other@ttl=1h").ok();
}

#[test]
fn a_ttl_ends_on_time_after_a_restart_of_the_server() {
    let mut server = with_ttls();
    server.mount(&[]).sh("echo 0 > f@ttl=3s").ok();
    server.start_again();
    let mut client = WireClient::connect(&server.address());
    wait_until("the znode is gone", SOON, || client.stat("/f").is_none());
}
