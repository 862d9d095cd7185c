//! `znode locks`: the holders and waiters of all kinds of locks.

use znodefs::CreateMode;
use znodefs_tests::binaries::source_directory;
use znodefs_tests::{DebianZooKeeper, Mount, Server, Znoded, wait_for, wait_until};

use crate::world::{SOON, Service};

fn holders_and_waiters_are_listed(server: &mut dyn Server) {
    let service = Service::of(server);
    service.sh("znode create -p '/app/a file' x && znode create /apple").ok();
    let mount = Mount::of(&format!("{}/app", service.server.address()), &[]);
    let file = format!("'{}/a file'", mount.display());
    let mut running = Vec::new();
    for (command, queue, length) in [
        (format!("flock -s {file}"), "/znodefs/locks/%2Fapp%2Fa%20file", 1),
        (format!("flock -s {file}"), "/znodefs/locks/%2Fapp%2Fa%20file", 2),
        (format!("flock -x {file}"), "/znodefs/locks/%2Fapp%2Fa%20file", 3),
        ("znode elect --name $'ann\\e' /app/e".into(), "/app/e", 1),
        ("znode elect --name bob /app/e".into(), "/app/e", 2),
        ("znode lock /apple/other".into(), "/apple/other", 1),
    ] {
        running.push(service.start(&format!("exec {command} sleep 1000")));
        service.wait_for_children(queue, length);
    }
    let script = "mkdir job@eph pid@eph,container plain; echo 1 > pid/file; touch member@eph
        echo -n $(uname -n):$$:bash";
    let owner = mount.sh(script).ok();
    let unmarked = Mount::of(&service.server.address(), &["-o", "nometadata"]);
    unmarked.sh("mkdir app/unmarked@eph").ok();
    // Leaves out time and session, and all of HOST:PID:PROGRAM but the program.
    let list = |arguments: &str| {
        let normalize = r"sed -E 's/ +/ /g; s/ [0-9T:.-]+Z 0x[0-9a-f]+//; s/[^ ]+:[0-9]+://'";
        service.sh(&format!("set -o pipefail; znode {arguments} | {normalize}")).ok()
    };
    let expected = "PATH KIND MODE STATE SINCE SESSION OWNER\n\
        /app/a file flock shared holds flock\n/app/a file flock shared holds flock\n\
        /app/a file flock exclusive waits flock\n\
        /app/e queue exclusive holds ann\\u{1b}\n/app/e queue exclusive waits bob\n\
        /app/job mkdir exclusive holds bash\n/app/pid mkdir exclusive holds bash\n\
        /app/unmarked mkdir exclusive holds 127.0.0.1\n";
    assert_eq!(list("locks /app"), expected);
    assert_eq!(list("-s $ZNODE_SERVERS/app locks"), expected.replace("/app", ""));
    assert_eq!(list("locks"), format!("{expected}/apple/other queue exclusive holds sleep\n"));
    let stat = service.client().stat("/app/job").unwrap();
    let (since, session) = (stat.ctime, stat.ephemeral_owner);
    assert_eq!(
        service.sh("znode locks --json /app/job").ok(),
        format!(
            "{{\"path\":\"/app/job\",\"kind\":\"mkdir\",\"mode\":\"exclusive\",\"state\":\"holds\",\
             \"since\":{since},\"session\":\"{session}\",\"owner\":\"{owner}\"}}\n"
        )
    );
    running.drain(..3);
    wait_until("the file is free", SOON, || !list("locks /app").contains("flock"));
    service.sh("znode locks /missing").says_only(1, &["/missing: no such znode"]);
}

#[test]
fn holders_and_waiters_are_listed_on_znoded() {
    holders_and_waiters_are_listed(&mut Znoded::configured("", ""));
}

#[test]
fn holders_and_waiters_are_listed_on_zookeeper() {
    holders_and_waiters_are_listed(&mut DebianZooKeeper::start());
}

#[test]
fn rm_keeps_the_queues_of_held_file_locks() {
    let mut server = Znoded::start();
    let service = Service::of(&mut server);
    service.sh("znode create /job x").ok();
    let mount = Mount::of(&service.server.address(), &[]);
    let _holder = service.start(&format!("exec flock '{}/job' sleep 1000", mount.display()));
    let queue = "/znodefs/locks/%2Fjob";
    service.wait_for_children(queue, 1);
    let holders = service.client().children(queue);

    for arguments in [
        "rm -r /znodefs".into(),
        "rm -rf /znodefs/locks".into(),
        format!("rm -rf {queue}"),
        format!("rm -rf {queue}/{}", holders[0]),
        "-s $ZNODE_SERVERS/znodefs rm -rf /locks".into(),
        "create /other; znode rm -rf /znodefs /other".into(),
    ] {
        let ran = service.sh(&format!("znode {arguments}"));
        ran.ends_saying(1, &["in use: /job, held by", "znode locks --break"]);
        assert_eq!(service.client().children(queue), holders);
    }
    service.sh("znode locks --break /job && znode rm -r /znodefs && znode rm -rf /znodefs").ok();
    assert_eq!(service.client().children("/"), ["job", "zookeeper"]);
}

#[test]
fn a_queue_that_is_shared_with_curator_is_refused() {
    let mut server = Znoded::start();
    let service = Service::of(&mut server);
    let mut curator = service.client();
    curator.create("/job", None);
    let name = "/job/_c_0b5f3f0e-6a4c-4d0e-9d53-5d1c0e1f2a3b-lock-";
    curator.create_with(name, Some(b"java"), CreateMode::EphemeralSequential).unwrap();
    assert_eq!(service.sh("znode lock /other true; znode locks > /dev/null").output(), "");

    for command in ["lock", "elect"] {
        let ran = service.sh(&format!("znode {command} /job echo ran"));
        ran.says_only(1, &["/job: Curator also uses this path"]);
        service.wait_for_children("/job", 1);
    }

    // As kazoo creates it.
    curator
        .create_with("/job/5f__lock__", Some(b"kazoo"), CreateMode::EphemeralSequential)
        .unwrap();
    let ran = service.sh("znode locks /job | awk 'NR > 1 { print $4, $7 }'");
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "holds java\nwaits kazoo\n"));
    assert_eq!(ran.stderr.matches("/job: mixed queue").count(), 1, "{}", ran.stderr);
}

#[test]
fn a_persistent_contender_is_listed_and_not_broken() {
    let mut server = Znoded::start();
    let service = Service::of(&mut server);
    // As kazoo's `acquire(ephemeral=False)` creates it.
    let holder = service.sh("znode create -p --sequential '/app/a job/5f__lock__' kazoo").ok();
    let mut waiter = service.start("exec znode lock --name shell '/app/a job' true");
    service.wait_for_children("/app/a job", 2);
    let listed = service.sh("znode locks '/app/a job' | awk 'NR > 1 { print $5, $8 }'").ok();
    assert_eq!(listed, "holds kazoo\nwaits shell\n");

    let remedy = format!("znode rm '{}'", holder.trim());
    service.sh("znode locks --break '/app/a job'").ends_saying(1, &["persistent", &remedy]);
    let in_chroot = service.sh("znode -s $ZNODE_SERVERS/app locks --break '/a job'");
    in_chroot.ends_saying(1, &[&remedy.replace("/app", "")]);
    assert_eq!(service.client().children("/app/a job").len(), 2);
    service.sh(&remedy).ok();
    assert!(waiter.wait(SOON).is_some_and(|status| status.success()));
}

#[test]
fn persistent_znodes_that_no_client_takes_for_contenders_hold_nothing() {
    let mut server = Znoded::start();
    let service = Service::of(&mut server);
    service.sh("znode create -p /c/_c_x-lock-0 data; znode create -p /znodefs/locks/%2Fx__lock__0000000001").ok();
    let listed = service.sh("znode locks --json");
    assert_eq!(listed.output(), "");
    service.sh("znode locks --break /c").ends_saying(1, &["no lock is held"]);
}

#[test]
fn breaking_a_shared_lock_names_the_persistent_holder_that_stays() {
    let mut server = Znoded::start();
    let service = Service::of(&mut server);
    let holder = service.sh("znode create -p --sequential /job/5f__rlock__ kazoo").ok();
    let _reader = service.start("exec znode lock --shared /job sleep 1000");
    service.wait_for_children("/job", 2);
    service
        .sh("znode locks --break /job")
        .ends_saying(0, &[&format!("znode rm {}", holder.trim())]);
    assert_eq!(service.client().children("/job"), ["5f__rlock__0000000000"]);
}

#[test]
fn the_znode_of_a_lock_stays_unless_it_is_a_container() {
    let mut server = Znoded::configured("znode.container.checkIntervalMs=100\n", "");
    let service = Service::of(&mut server);
    let take = || service.sh("znode lock --container /locks/ann printenv ZNODE_LOCK_ZXID").ok();
    service.sh("znode lock /locks/stays true").ok();
    let first: u64 = take().trim().parse().unwrap();
    assert_eq!(service.wait_for_children("/locks", 1), ["stays"]);
    assert!(take().trim().parse::<u64>().unwrap() > first);
}

#[test]
fn the_locks_of_curator_are_listed() {
    let mut server = Znoded::start();
    let service = Service::of(&mut server);
    let program = source_directory().join("tests/cli/coordination/CuratorLocks.java");
    let _holder = service.start(&format!(
        "jars=$(printf '/usr/share/java/%s.jar:' zookeeper guava curator-{{client,framework,recipes}})
         exec java -cp $jars -XX:TieredStopAtLevel=1 -Xmx128m '{}' $ZNODE_SERVERS",
        program.display()
    ));
    let expected = "/c/latch exclusive holds\n/c/latch exclusive waits\n\
        /c/mutex exclusive holds\n/c/mutex exclusive waits\n\
        /c/rw shared holds\n/c/rw exclusive waits\n\
        /c/semaphore/leases shared holds\n/c/semaphore/leases shared waits\n\
        /c/semaphore/locks exclusive holds\n";
    let list = || service.sh("znode locks | awk 'NR > 1 { print $1, $3, $4 }'").ok();
    let found = wait_for(4 * SOON, || (list() == expected).then_some(()));
    assert!(found.is_some(), "{}", list());
}
