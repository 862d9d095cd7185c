//! Take-overs while a service holds a lock and watches.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::{Background, LastRelease, Mount, Production};

/// Starts a program that holds two kinds of locks, has appended to an open file, and watches.
fn start_service(mount: &Mount) -> Background {
    let script = "mkdir app app/lock@pid=$$; exec 9>> app/log; flock 9; echo started >&9
        exec inotifywait -m --format '%e %f' app";
    let service = Background::in_shell(&mount.shell(), script);
    service.wait_for("Watches established.");
    service
}

fn check_service(production: &Production, mut service: Background) {
    let other = production.host("web2").mount(&[]);
    other.sh("test -d app/lock && ! flock --nonblock app/log true && touch app/new").ok();
    service.wait_for("CREATE new");
    service.process().kill();
    let script = "while [ -e app/lock ]; do sleep 0.05; done; flock app/log cat app/log";
    assert_eq!(other.sh(script).ok(), "started\n");
}

#[test]
fn a_service_outlasts_an_upgrade_and_a_rollback() {
    let Some(release) = LastRelease::find() else { return };
    let old = release.binary("znode-mount");
    let production = Production::start();
    let web1 = production.host("web1");
    web1.delay(Duration::from_millis(5));
    let mut mount = web1.mount_by(&old, "", &[]);
    let service = start_service(&mount);
    let arguments = ["-o", &web1.mount_options(), &web1.servers()];
    mount.take_over(&arguments);
    mount.take_over_by(&old, &arguments);
    mount.take_over(&arguments);
    check_service(&production, service);
}

#[test]
fn a_service_outlasts_take_overs_while_a_follower_hangs() {
    let mut production = Production::start();
    let web1 = production.host("web1");
    let mut mount = web1.mount(&[]);
    let arguments = ["-o", &web1.mount_options(), &web1.servers()];
    let service = start_service(&mount);
    let follower = production.ensemble.follower();
    production.ensemble.process(follower).signal(Signal::SIGSTOP);
    (0..6).for_each(|_| mount.take_over(&arguments));
    production.ensemble.process(follower).signal(Signal::SIGCONT);
    production.ensemble.wait_until_serving(follower);
    check_service(&production, service);
}

#[test]
fn a_service_outlasts_take_overs_that_are_refused() {
    let production = Production::start();
    let web1 = production.host("web1");
    let mut mount = web1.mount(&[]);
    let service = start_service(&mount);
    let own = web1.mount_options();
    let reader = production.host("reader").mount_options();
    let shell = web1.shell().variable("MNT", mount.display()).variable("OWN", &own);
    let take_over = format!("znode-mount --take-over {}", web1.servers());
    shell.sh(&format!("{take_over} $MNT")).fails("only the mount's owner and root");
    let root = shell.user(0);
    for (arguments, reason) in [
        (format!("-o {reader}").as_str(), "the new credentials may not delete"),
        ("-o ${OWN%%,tls_cert*},connect_timeout=3", "certificate"),
        ("-o $OWN --pid-file .", "cannot write pid file"),
    ] {
        root.sh(&format!("{take_over} $MNT {arguments}")).fails(reason);
    }
    let bound = format!("mkdir b; mount --bind $MNT/app b; {take_over} b -o $OWN");
    root.sh(&format!("unshare --mount sh -ec '{bound}'")).fails("it is a bind mount");
    // Another writer may release the locks.
    mount.take_over(&["-o", &production.host("web3").mount_options(), &web1.servers()]);
    check_service(&production, service);
}
