//! `znode locks`: the holders and waiters of all kinds of locks.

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
