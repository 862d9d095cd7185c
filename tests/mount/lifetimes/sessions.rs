//! Znodes that end with their mount's session.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Mount, Proxy, Server, World, Znoded, on_every_server, wait_until};

use crate::wait_until_gone;

fn znodes_of_a_killed_mount_are_deleted_with_its_session(server: &mut dyn Server) {
    let mut world = World::of(server, &["-o", "session_timeout=4"]);
    let script = "mkdir lock@pid=$$; exec 9<>member@fd; echo ready; exec sleep 1000";
    let process = Background::start(&world.mount, script);
    process.wait_for("ready");
    world.mount.process().kill();
    for znode in ["/lock", "/member"] {
        wait_until_gone(&world, znode);
    }
}

fn znodes_of_an_expired_session_are_not_created_again(server: &mut dyn Server) {
    let mut world = World::of(server, &["-o", "session_timeout=4"]);
    let script =
        "mkdir lock@pid=$$; exec 9<>member@fd; echo ready; read -r; cat <&9; exec sleep 1000";
    let process = Background::start(&world.mount, script);
    process.wait_for("ready");
    world.mount.process().signal(Signal::SIGSTOP);
    for znode in ["/lock", "/member"] {
        wait_until_gone(&world, znode);
    }
    world.mount.process().signal(Signal::SIGCONT);
    assert_eq!(world.sh("echo new > f; ls").ok(), "f\nzookeeper\n");
    let is_logged = || world.mount.process().log_text().contains("WARN session expired");
    wait_until("the expiry is logged", Duration::from_secs(20), is_logged);
    drop(process);
    world.sh("mkdir lock@pid=$$").ok();
    wait_until_gone(&world, "/lock");
    assert_eq!(world.sh("ls").ok(), "f\nzookeeper\n");
}

/// Returns what is left in `d`, and then the paths in `@status/problems`.
fn named(world: &World) -> String {
    world.sh("ls d; cut -d' ' -f1 @status/problems | grep ^/ | xargs").ok()
}

#[test]
fn files_that_end_with_a_session_are_named_until_they_are_made_again() {
    let server = Znoded::start();
    let mut world = World::of(&server, &["-o", "session_timeout=4"]);
    let script =
        "mkdir d; echo ip > d/web1@eph; echo ip > d/n-@eph,seq; touch d/a@eph; mv d/a d/web2
        touch d/removed@eph d/foreign@eph d/ended@pid=$$; rm d/removed";
    world.sh(script).ok();
    world.client().delete("/d/foreign").unwrap();
    wait_until_gone(&world, "/d/ended");
    world.sh("sync -d .").ok();
    world.mount.process().signal(Signal::SIGSTOP);
    wait_until_gone(&world, "/d/web1");
    world.mount.process().signal(Signal::SIGCONT);
    world.mount.process().wait_for_log("path=/d/web1");
    assert_eq!(named(&world), "/d/n-0000000001 /d/web1 /d/web2\n");
    world.mount.take_over(&[&server.address()]);
    world.sh("echo ip > d/web1@eph; echo ip > d/n-@eph,seq; rm d/*").ok();
    assert_eq!(named(&world), "/d/web2\n");
    world.client().create("/d/web2", Some(b"ip"));
    assert_eq!(world.sh("sync -d .; cat @status/problems").ok(), "");
}

#[test]
fn a_lost_lock_that_is_given_back_is_no_problem() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mut world = World::of(&server, &[]);
    world.mount = Mount::of(link.address(), &["-o", "soft,session_timeout=4"]);
    let script = "mkdir d; cd d; mkdir n-@eph,seq {a,b,c,early,taken,kept}@eph e@eph,container
        echo ip > web1@eph; set -C; : > f@eph
        trap 'rmdir early; echo tried' USR1
        trap 'rmdir a b@eph n-0000000000 taken; [ -d c ] && rmdir c; rm -rf e f; cat web1
            touch -c kept; rm -f kept/tmp; echo cleaned' USR2
        echo ready; while :; do sleep 0.05; done";
    let mut holder = Background::start(&world.mount, script);
    holder.wait_for("ready");
    link.cut();
    holder.process().signal(Signal::SIGUSR1);
    holder.wait_for("tried");
    wait_until_gone(&world, "/d/web1");
    world.client().create("/d/taken", None);
    link.mend();
    wait_until("the outage ends", Duration::from_secs(20), || world.sh("sync -d .").code == 0);
    holder.process().signal(Signal::SIGUSR2);
    holder.wait_for("cleaned");
    assert_eq!(named(&world), "taken\n/d/kept /d/web1\n");
}

mod connected {
    use super::*;

    fn files_are_named_although_their_deletion_is_reported_first(server: &mut dyn Server) {
        let proxy = Proxy::counting_pings(&server.address());
        let mut world = World::of(server, &[]);
        world.mount = Mount::of(proxy.address(), &["-o", "session_timeout=10"]);
        let script = "mkdir d d/web2@eph; echo ip > d/web1@eph; touch d/foreign@eph d/web3@pid=$$
            echo ready; exec sleep 1000";
        let process = Background::start(&world.mount, script);
        process.wait_for("ready");
        world.client().delete("/d/foreign").unwrap();
        // The mount is idle, so only the first ping shows that its session has outlived `foreign`.
        proxy.end_session_at_ping(2);
        world.mount.process().wait_for_log("path=/d/web1");
        assert_eq!(named(&world), "/d/web1 /d/web2 /d/web3\n");
    }

    on_every_server![steady; files_are_named_although_their_deletion_is_reported_first];
}

on_every_server![
    znodes_of_a_killed_mount_are_deleted_with_its_session,
    znodes_of_an_expired_session_are_not_created_again,
];
