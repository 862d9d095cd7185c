//! `docs/teams.md` as it is printed, and what `join` does with the bundle of a service.

use super::guide::{as_user, follow, read};
use super::machines::Machines;

const ROTATION: &str = "## Replace or revoke a key";

#[test]
fn the_page_on_teams_works_as_printed() {
    let Some(machines) = Machines::boot(&["zk1", "zk2", "zk3", "web1", "runner"]) else { return };
    // All users have the same group.
    let users = "mount -t tmpfs -o mode=755 tmpfs /srv; id=64190; for user in billing search ci; do
        echo $user:x:$((++id)):100::/srv/$user:/bin/sh >> /etc/passwd; install -d -o $id /srv/$user; done";
    machines.sh("web1", users).ok();
    machines.sh("runner", users).ok();
    machines.sh("runner", "mknod -m 666 /srv/fuse c 10 229; mount --bind /srv/fuse /dev/fuse").ok();
    let ensemble = "znode ensemble init prod zk1 zk2 zk3
        for h in zk1 zk2 zk3; do ssh $h znode ensemble join - < prod/$h.bundle; done
        znode ensemble add prod web1 --write; ssh web1 znode ensemble join --mount /mnt/zk - < prod/web1.bundle";
    machines.sh("admin", ensemble).ok();
    let page = read("docs/teams.md");
    let (beginning, rotation) = page.split_once(ROTATION).expect(ROTATION);
    follow(&machines, beginning);

    let run = |host, user, script: &str| machines.sh(host, &as_user(user, script));
    let key = "/etc/znodefs/users/64191/host.pem";
    run("web1", "search", &format!("cat {key}")).fails("Permission denied");
    run("web1", "billing", &format!("echo >> {key}")).fails("Permission denied");
    run("web1", "billing", "touch /etc/znodefs/users/64191/client.conf").fails("Permission denied");
    run("web1", "billing", "chmod 777 /run/billing; ls /run/billing").ok();
    run("web1", "search", "ls /run/billing").fails("Permission denied");
    machines.sh("web1", "cat /mnt/zk/billing/config").fails("Permission denied");
    machines.sh("web1", "znode create /of-the-host").ok();
    for (arguments, bundle, message) in [
        ("", "search-1", "--user installs a service beside it"),
        ("--user search", "web1", "--user is for a service"),
        ("--user nobody-here", "search-1", "no such user"),
        ("--user search --mount /run/new", "search-1", "add --path"),
        ("--user search --mount /run/billing --path /search", "search-1", "another key"),
        ("--user search --mount /mnt/zk --path /search", "search-1", "another key"),
        ("--mount /run/billing", "web1", "another key"),
        ("--user billing", "search-1", "lacks its group billing"),
    ] {
        let join = format!("ssh web1 znode ensemble join {arguments} - < prod/{bundle}.bundle");
        machines.sh("admin", &join).fails(message);
    }

    let without_sudo = "ssh search@web1 znode ensemble join - < prod/web1.bundle";
    machines.sh("admin", without_sudo).fails("use sudo");
    machines.sh("web1", "test ! -e /srv/search/.config").ok();
    machines
        .sh("admin", "ssh search@runner znode ensemble join --any-name - < prod/web1.bundle")
        .ok();

    run("runner", "ci", "flock ~/billing/lock true").fails("Permission denied");
    // The second command finds the mount running.
    let join = "ssh ci@runner znode ensemble join --mount /srv/ci/billing --path /billing - < prod/build-417.bundle";
    machines.sh("admin", &format!("{join}; {join}")).ok();
    let second =
        "znode ensemble join --mount /srv/ci/search --path /search - < prod/search-1.bundle";
    machines.sh("admin", &format!("ssh ci@runner {second}")).fails("another XDG_CONFIG_HOME");
    machines.sh("admin", &format!("ssh ci@runner env XDG_CONFIG_HOME=/srv/ci/job {second}")).ok();
    run("runner", "ci", "fusermount3 -u ~/search").ok();
    // No mount uses the key of that job any more.
    let next = "env XDG_CONFIG_HOME=/srv/ci/job znode ensemble join - < prod/build-417.bundle";
    machines.sh("admin", &format!("ssh ci@runner {next}")).ok();
    // The machine has its own PID namespace, in which that user runs only the mount and its guard.
    machines.sh("runner", "kill -9 $(pgrep --uid ci)").ok();
    machines.until("runner", &as_user("ci", "! stat -f ~/billing"));
    machines.sh("admin", join).ok();
    let holder = machines.start("web1", &as_user("billing", "exec 9> /run/billing/lock; flock 9; echo held
        until test -e ~/go; do sleep 0.1; done; echo kept > /run/billing/lock && echo written; sleep 600"));
    holder.wait_for("held");
    follow(&machines, rotation);
    machines.until("admin", "znode ensemble mounts prod");
    let listed = machines.sh("admin", "znode ensemble mounts prod").ok();
    // The last release's guide gives the new key another name.
    let name = if rotation.contains("billing-2") { "billing-2" } else { "billing-1" };
    assert!(listed.contains(&format!("{name} (web1)")), "{listed}");
    assert_eq!(listed.matches("billing-").count(), 1, "{listed}");
    assert_eq!(run("runner", "ci", "sync -d ~/billing; flock -n -E 7 ~/billing/lock true").code, 7);
    run("web1", "billing", "touch ~/go").ok();
    holder.wait_for("written");
    assert_eq!(run("web1", "billing", "znode get /billing/lock").ok(), "kept\n");
}
