//! `znode fs locks`, and the holder's name in a refusal.

use znodefs_tests::{Background, Feature, Mount, Server, Znoded};

use crate::hosts::{Hosts, soft_and_hard};

const JOB: &str = "sh -c 'echo in; exec sleep 1000'";
const COLUMNS: &str = "awk 'NR > 1 { print $1, $2, $3, $4 }'";

pub fn holders_and_waiters_are_listed_as_by_znode_locks(hosts: &mut Hosts) {
    hosts.sh("mkdir -p jobs/a jobs2").ok();
    let mut holder = hosts.start(&format!("exec znode fs flock jobs/a/lock {JOB}"));
    holder.wait_for("in");
    let _waiter = hosts.start("exec flock -s jobs/a/lock true");
    hosts.wait_for_waiter();
    let others = format!("mkdir jobs/run@pid=$$; exec flock jobs2/lock {JOB}");
    let others = hosts.start(&others);
    others.wait_for("in");

    let list = |path| hosts.remote(&format!("znode fs locks {path} | {COLUMNS}"));
    let file = "jobs/a/lock flock exclusive holds\njobs/a/lock flock shared waits\n";
    assert_eq!(list("jobs/a/lock"), file);
    assert_eq!(list("jobs/"), format!("{file}jobs/run mkdir exclusive holds\n"));
    let with_key = hosts.locks("--json").replace(r#""path":"/"#, r#""path":""#);
    assert_eq!(hosts.remote("znode fs locks --json"), with_key);

    let name = format!(":{}:sh", holder.process().pid());
    assert!(with_key.contains(&name), "{with_key}");
    let refused = hosts.there.sh("script -qec 'znode fs flock -n jobs/a/lock true' /dev/null");
    assert!(refused.code == 1 && refused.stdout.contains(&name), "{}", refused.output());
    hosts.sh("znode fs locks ~").says_only(1, &["not on a znodefs mount"]);
    hosts.sh("znode fs locks missing").says_only(1, &["No such file"]);
}

#[test]
fn a_long_list_is_complete_and_a_chroot_hides_the_rest() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    let script = format!(
        "mkdir app; for f in outside app/a@@eph app/{{1..200}}; do exec {{fd}}>> $f; fds+=\" $fd\"; done
        python3 -c 'import fcntl, sys; [fcntl.flock(int(fd), fcntl.LOCK_EX) for fd in sys.argv[1:]]' $fds
        exec {JOB}"
    );
    let holder = hosts.start(&script);
    holder.wait_for("in");
    let inside = Mount::of(&format!("{}/app", server.address()), &[]);
    let znode = hosts.home.join("znode");
    let listing = inside.sh(&format!("{} fs locks | {COLUMNS}", znode.display())).ok();
    assert_eq!(listing.lines().count(), 201);
    assert!(listing.ends_with("\na@@eph flock exclusive holds\n"), "{listing}");
}

#[test]
fn nothing_is_listed_in_a_directory_that_is_closed_to_the_caller() {
    if !Feature::Root.is_available() {
        return;
    }
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    let root = hosts.there.shell().user(0);
    let script = format!(
        "mkdir -p open closed/inner unlisted gone queue; chmod 700 closed gone queue
        chmod 711 unlisted; mkdir closed/run@pid=$$
        for d in open closed/inner unlisted gone; do exec {{fd}}>> $d/lock; flock $fd; done
        rm -r gone; exec znode -s $SERVER lock /queue {JOB}"
    );
    let holder = Background::in_shell(&root, &script);
    holder.wait_for("in");

    let paths = "znode fs locks | awk 'NR > 1 { print $1 }'";
    let all = "closed/inner/lock\nclosed/run\ngone/lock\nopen/lock\nqueue\nunlisted/lock\n";
    assert_eq!(root.sh(paths).ok(), all);
    assert_eq!(hosts.sh(paths).ok(), "open/lock\n");
    for path in ["closed", "closed/inner/lock", "closed/missing", "unlisted"] {
        hosts.sh(&format!("znode fs locks {path}")).says_only(1, &["Permission denied"]);
    }
    assert!(hosts.sh("znode fs locks unlisted/lock").ok().contains(" holds "));
}

soft_and_hard![holders_and_waiters_are_listed_as_by_znode_locks];
