//! `znode quota`, on servers that enforce hard limits.

use std::path::Path;
use std::time::Duration;

use znodefs_tests::{DebianZooKeeper, Server, Shell, SlowDisks, Znoded, binary};

use crate::znode::Service;

const SETTINGS: &str = "enforceQuota=true\n";

fn quotas_are_set_shown_enforced_and_removed(server: &dyn Server) {
    let service = Service::of(server);
    let rows = |script: &str| {
        let shown = service.sh(script).ok();
        let rows =
            shown.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "));
        rows.collect::<Vec<_>>()
    };
    service.sh("znode create -p /a/b/c 12345 && znode create /a/d").ok();
    service.sh("znode quota set /a/b --hard-count 3 --bytes 100 2>&1 | cmp - /dev/null").ok();
    service.sh("znode -s $ZNODE_SERVERS/a quota set /d --hard-bytes 4").ok();
    assert_eq!(rows("znode quota"), ["/a/b 2 - 3 5 100 -", "/a/d 1 - - 0 - 4"]);
    assert_eq!(rows("znode -s $ZNODE_SERVERS/a quota /b/c"), ["/b 2 - 3 5 100 -"]);
    service.sh("znode create /a/b/third").ok();
    service.sh("znode create /a/b/fourth").says_only(1, &["quota exceeded", "znode quota"]);
    service.sh("znode set /a/d 12345").says_only(1, &["quota exceeded"]);
    service.sh("znode quota set /a/b --hard-count none --count 9 && znode create /a/b/fourth").ok();
    assert_eq!(rows("znode quota /a/b"), ["/a/b 4 9 - 5 100 -"]);
    for (path, message) in [
        ("/a", "cannot be nested, and /a/b has one"),
        ("/a/b/c", "cannot be nested, and /a/b has one"),
        ("/missing", "no such znode"),
        ("/", "cannot have a quota"),
    ] {
        service.sh(&format!("znode quota set {path} --count 1")).says_only(1, &[message]);
    }
    assert_eq!(service.sh("znode quota set /a/b --count=-1").code, 2);
    assert_eq!(service.sh("znode quota set /a/b").code, 2);
    service.sh("znode quota rm /a").says_only(1, &["/a: no quota"]);
    service.sh("znode quota rm /a/d && znode set /a/d 12345 && znode quota rm /a/b").ok();
    assert_eq!(service.sh("znode ls /zookeeper/quota").ok(), "");
}

#[test]
fn quotas_work_on_znoded() {
    quotas_are_set_shown_enforced_and_removed(&Znoded::configured(SETTINGS, ""));
}

#[test]
fn quotas_work_on_zookeeper() {
    quotas_are_set_shown_enforced_and_removed(&DebianZooKeeper::configured(SETTINGS, ""));
}

#[test]
fn a_hard_limit_without_an_effect_draws_a_warning() {
    let servers: [&dyn Server; 2] = [&Znoded::start(), &DebianZooKeeper::configured("", "")];
    for service in servers.map(Service::of) {
        let set = service.sh("znode create /a; znode quota set /a --hard-bytes 50000000");
        set.says_only(0, &["do not enforce", "enforceQuota=true"]);
        let left = service.sh("znode ls /a; znode ls /zookeeper/quota/a").ok();
        assert_eq!(left, "zookeeper_limits\nzookeeper_stats\n");
    }
}

/// The followers commit without the leader's disk, so the leader is the last to know the quota.
#[test]
fn a_leader_with_a_slow_disk_draws_no_warning_and_enforces_the_limit_at_once() {
    let disks = SlowDisks::build();
    let mut ensemble = disks.start_ensemble(3, SETTINGS);
    let follower = ensemble.address(ensemble.follower());
    let znode = |arguments: &str| {
        let program = binary("znode");
        Shell::new(Path::new("/")).sh(&format!("{} -s {follower} {arguments}", program.display()))
    };
    znode("create /a").ok();
    disks.slow_down(ensemble.process(ensemble.leader()), Duration::from_millis(150));
    let set = znode("quota set /a --hard-count 1");
    assert_eq!((set.code, &*set.stderr), (0, ""));
    znode("create /a/b").fails("quota");
}
