//! Lock holders whose server does not answer move to another one before their lease ends, and need
//! no disk to renew it.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs::wire::Request;
use znodefs_tests::deadline::pause;
use znodefs_tests::{Ensemble, Proxy, SlowDisks, WireClient};

use crate::recipes::{Mounted, Serving};
use crate::world::SOON;

const SESSION: Duration = Duration::from_secs(12);

/// Starts `znode lock` and a recipe on a follower, lets that fail, and checks that both commands
/// outlive their leases.
fn holders_survive(
    mut ensemble: Ensemble,
    fail: impl FnOnce(&mut Ensemble, u8),
    mend: impl FnOnce(),
) {
    let (follower, leader) = (ensemble.follower(), ensemble.leader());
    let other = Proxy::of(&ensemble.address(leader));
    other.cut();
    let servers = format!("{},{}", ensemble.address(follower), other.address());
    let timeout = format!("session_timeout={}", SESSION.as_secs());
    let world = Mounted::of(Serving::Another, &servers, 1, &["-o", &timeout]);
    let section =
        |name| format!("sh -c 'echo {name} >> got; until [ -e end ]; do sleep 0.2; done'");
    let lock =
        format!("exec znode --timeout {}s lock /lock -- {}", SESSION.as_secs(), section("lock"));
    let mut holders = [
        world.shells.start_to(&servers, &lock),
        world.start(0, &format!("exec mutex-mkdir.sh $mount/held {}", section("recipe"))),
    ];
    world.shells.wait_for_line("got", "lock");
    world.shells.wait_for_line("got", "recipe");
    other.mend();
    let mut writer = WireClient::connect(&ensemble.address(leader));
    writer.create("/unread", Some(b"value"));
    fail(&mut ensemble, follower);
    writer
        .send(&[&Request::SetData { path: "/", data: None, version: -1 }])
        .expect("an open socket");
    pause(SESSION * 3 / 4);
    world.sh("grep -q value $mount/unread").ok();
    mend();
    std::fs::write(world.shells.path("end"), "").expect("a file in the test's directory");
    for holder in &mut holders {
        let status = holder.wait(SOON).expect("the command ends");
        assert!(status.success(), "{status}: {}", holder.log_text());
    }
}

const HANGS: Duration = Duration::from_secs(600);

const SETTINGS: &str = "syncLimit=30\n";

#[test]
fn holders_outlast_a_member_whose_disk_hangs() {
    let disks = SlowDisks::build();
    let fail = |ensemble: &mut Ensemble, id| disks.slow_down(ensemble.process(id), HANGS);
    holders_survive(disks.start_ensemble(3, SETTINGS), fail, || ());
}

#[test]
fn holders_leave_a_member_that_ends_while_all_disks_hang() {
    let disks = SlowDisks::build();
    let fail = |ensemble: &mut Ensemble, id| {
        disks.slow_down_all(HANGS);
        ensemble.kill(id);
    };
    holders_survive(disks.start_ensemble(3, SETTINGS), fail, || disks.mend_all());
}

#[test]
fn holders_leave_a_member_that_is_suspended() {
    let fail = |ensemble: &mut Ensemble, id| ensemble.process(id).signal(Signal::SIGSTOP);
    holders_survive(Ensemble::start_with(3, 0, SETTINGS), fail, || ());
}
