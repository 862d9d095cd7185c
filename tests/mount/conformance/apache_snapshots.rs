//! Apache ZooKeeper cannot load a snapshot in which a znode has an ACL that is newer than its start.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;

use nix::sys::stat::Mode;
use znodefs::wire::Request;
use znodefs::{Acl, Permissions};
use znodefs_tests::{DebianZooKeeper, Directory, Server, WireClient, binary, wait_until};

use crate::LIMIT;

/// The most transactions between two snapshots. The least is half of that.
const SNAP_COUNT: i64 = 1000;

/// Returns a server whose snapshots fill a pipe before they reach `/large/d`.
fn start() -> DebianZooKeeper {
    let server = DebianZooKeeper::configured(&format!("snapCount={SNAP_COUNT}\n"), "");
    let mut client = WireClient::connect(&server.address());
    client.create("/large", Some(&vec![0; 500_000]));
    client.create("/large/d", None);
    server
}

/// Calls `act` in the middle of the next snapshot, and returns its file.
fn during_a_snapshot(server: &DebianZooKeeper, act: impl FnOnce()) -> PathBuf {
    let mut client = WireClient::connect(&server.address());
    client.create("/counter", None);
    // Without a gap in the numbers of ACLs, a replay would assign the missing ones again.
    for acl in [vec![Acl::world(Permissions::ADMIN)], Acl::open()].iter().cycle().take(100) {
        client.call(&Request::SetAcl { path: "/counter", acl: acl.clone(), version: -1 }).unwrap();
    }
    client.set("/counter", None);
    let first = client.stat("/counter").unwrap().mzxid.0;
    let directory = server.data_directory().join("version-2");
    let file = |zxid| directory.join(format!("snapshot.{zxid:x}"));
    let (pipe, candidates) = (directory.join("pipe"), first..first + 2 * SNAP_COUNT);
    nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    candidates.clone().for_each(|zxid| fs::hard_link(&pipe, file(zxid)).unwrap());
    let reader = std::thread::spawn(move || {
        let (mut pipe, mut start) = (File::open(pipe).unwrap(), vec![0; 1]);
        pipe.read_exact(&mut start).unwrap();
        (pipe, start)
    });
    (0..SNAP_COUNT)
        .take_while(|_| !reader.is_finished())
        .for_each(|_| client.set("/counter", None));
    wait_until("a snapshot begins", LIMIT, || reader.is_finished());
    let (mut pipe, mut snapshot) = reader.join().unwrap();
    candidates.for_each(|zxid| fs::remove_file(file(zxid)).unwrap());
    act();
    pipe.read_to_end(&mut snapshot).unwrap();
    // An earlier name only makes the server set the counter again.
    fs::write(file(first), snapshot).unwrap();
    file(first)
}

#[test]
fn files_and_locks_do_not_spoil_a_snapshot_of_zookeeper() {
    let mut server = start();
    let create = "cd large/d; echo 1 > plain; echo 2 > tmp; mv tmp new; touch empty
        (umask 077; mkdir private; echo 3 > private/f); flock plain true
        mkdir lock@eph folder@eph,container ../run/job; (set -C; echo > file@eph)";
    let remove = "rm -r large/d/* large/run/*";
    let earlier = server.mount(&[]);
    earlier.sh("mkdir large/run; setfattr -n user.znode.locks -v 1 large/run").ok();
    earlier.sh(create).ok();
    earlier.sh(remove).ok();
    drop(earlier);
    let mount = server.mount(&[]);
    during_a_snapshot(&server, || drop(mount.sh(create).ok()));
    mount.sh(remove).ok();
    drop(mount);
    server.start_again();
    assert_eq!(WireClient::connect(&server.address()).children("/large/d"), [""; 0]);
}

#[test]
fn stored_times_cause_one_warning_and_an_older_snapshot_recovers_zookeeper() {
    let mut server = start();
    let mut mount = server.mount(&[]);
    mount.sh("cd large/d; echo 1 | tee f g; mkdir lock@eph; rmdir lock").ok();
    assert!(!mount.process().log_text().contains("-o nometadata"));
    let script = "cd large/d; echo 2 > f; touch -d @1 f; touch -d @2 g";
    let snapshot = during_a_snapshot(&server, || drop(mount.sh(script).ok()));
    mount.process().wait_for_log("-o nometadata");
    assert_eq!(mount.process().log_text().matches("-o nometadata").count(), 1);
    drop(mount);
    fs::remove_file(snapshot).unwrap();
    server.start_again();
    assert_eq!(server.mount(&[]).sh("cd large/d; cat f; stat -c %Y f").ok(), "2\n1\n");
}

#[test]
fn the_names_of_former_holders_do_not_pile_up_in_zookeeper() {
    let server = DebianZooKeeper::start();
    let mount = server.mount(&[]);
    mount.sh("mkdir held@eph; for n in 1 1 2 3; do mkdir $n@eph; rmdir $n; done").ok();
    let names = WireClient::connect(&server.address()).children("/zookeeper");
    assert_eq!(names.iter().filter(|name| name.contains("holder")).count(), 2, "{names:?}");
}

#[test]
fn private_pins_in_zookeeper_stop_no_tool_and_end_with_their_mount() {
    let (server, local) = (DebianZooKeeper::start(), Directory::new());
    let credentials = local.join("credentials");
    fs::write(&credentials, "digest:alice:secret\n").unwrap();
    fs::set_permissions(&credentials, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let mount = server.mount(&["-o", &format!("credentials={}", credentials.display())]);
    mount.sh("echo a > f; sed -i s/a/b/ f; rm f").ok();
    let mut client = WireClient::connect(&server.address());
    let mut unreadable = || {
        let paths = client.children("/zookeeper").into_iter().map(|it| format!("/zookeeper/{it}"));
        paths.filter(|path| client.get(path) == Err(znodefs::ErrorCode::NoAuth)).count()
    };
    assert_ne!(unreadable(), 0);
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    for command in ["tree /", "ls -R /", "ls -l /zookeeper", "ls --sizes /"] {
        assert!(!mount.sh(&format!("{znode} {command}")).ok().contains("acl-"), "{command}");
    }
    drop(mount);
    wait_until("the private pins are gone", LIMIT, || unreadable() == 0);
}
