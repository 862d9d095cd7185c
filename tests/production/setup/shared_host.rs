//! The keys of services on a host with several users.

use super::guide::as_user;
use super::machines::Machines;
use super::running::ADMIN;

/// Returns an ensemble with the service `billing`, and the host web1 with the users `billing` and
/// `search`. Their homes are in `/srv`.
fn shared_host() -> Option<Machines> {
    let machines = Machines::boot(&["zk1", "web1"])?;
    let users = "mount -t tmpfs -o mode=755 tmpfs /srv; id=64190; for user in billing search; do
        echo $user:x:$((++id)):100::/srv/$user:/bin/sh >> /etc/passwd; install -d -o $id /srv/$user; done";
    machines.sh("web1", users).ok();
    let ensemble = format!(
        "znode ensemble init prod zk1; ssh zk1 znode ensemble join - < prod/zk1.bundle
        znode ensemble add prod billing --service --group billing
        {ADMIN} --connect-timeout 30s access /billing --write billing"
    );
    machines.sh("admin", &ensemble).ok();
    Some(machines)
}

/// Returns the command that installs the service's bundle on web1.
fn join(arguments: &str) -> String {
    format!("ssh web1 znode ensemble join {arguments} - < prod/billing.bundle")
}

/// Installs a mount in the service's home, without the checks of a live system.
const MOUNT_AT_HOME: &str = "--root / --user billing --mount /srv/billing/in/data --path /billing";

#[test]
fn a_mount_for_a_user_follows_only_the_links_of_root() {
    let Some(machines) = shared_host() else { return };
    machines.sh("admin", &join(MOUNT_AT_HOME)).ok();
    machines.sh("web1", "mkdir -p /run/target/data; chown billing /srv/billing/in").ok();
    let mount = "znode-mount -o allow_user=billing,chroot=/billing \
        /etc/znodefs/users/64191/client.conf /srv/billing/in/data";
    for redirect in ["rmdir in/data; ln -s /run/target/data in", "rm -r in; ln -s /run/target in"] {
        machines.sh("web1", &as_user("billing", &format!("cd; {redirect}"))).ok();
        machines.sh("web1", mount).fails("is a symbolic link that does not belong to root");
    }
    machines.sh("web1", &format!("chown -h root /srv/billing/in; {mount}")).ok();
    machines.sh("web1", "mountpoint /run/target/data").ok();

    let leave = "chown -h billing /srv/billing/in; rm -r /run/systemd
        znode ensemble leave --user billing >/dev/null";
    machines.sh("web1", leave).says_only(0, &["unmount /srv/billing/in/data yourself"]);
    machines.sh("web1", "mountpoint /run/target/data && test ! -e /etc/znodefs/users/64191").ok();
}

#[test]
fn join_refuses_a_new_user_or_mountpoint_that_is_not_safe_and_warns_of_an_existing_one() {
    let Some(machines) = shared_host() else { return };
    let set_up = "echo 'job:x:61500:61500:Dynamic User:/:/bin/false' >> /etc/passwd
        install -d -m 775 /run/team; install -d -m 1777 /run/sticky
        ln -s /srv/billing /run/to-home; ln -s ../mnt /run/to-mnt";
    machines.sh("web1", set_up).ok();
    for (user, mountpoint, reason) in [
        ("nobody", "/run/data", "many unrelated programs run as that user"),
        ("job", "/run/data", "DynamicUser="),
        ("billing", "/srv/billing/new/data", "other than root can change /srv/billing "),
        ("billing", "/run/to-home/data", "other than root can change /srv/billing "),
        ("billing", "/run/team/data", "other than root can change /run/team "),
        ("billing", "/run/sticky/data", "other than root can change /run/sticky "),
    ] {
        let join = join(&format!("--user {user} --mount {mountpoint} --path /billing"));
        machines.sh("admin", &join).says_only(1, &["cannot join", reason]);
    }
    machines.sh("web1", "test ! -e /etc/znodefs/users").ok();
    // The stand-in for systemd cannot unescape a hyphen.
    machines.sh("web1", "mv /run/to-mnt /run/link").ok();
    let safe = machines.sh("admin", &join("--user billing --mount /run/link/data --path /billing"));
    assert_eq!((safe.code, &*safe.stderr), (0, ""));
    machines.sh("web1", "mountpoint /mnt/data").ok();
    machines.sh("admin", &join("--user billing --mount /run/link/data --path /billing -o ro")).ok();
    machines.sh("web1", "touch /mnt/data/f").fails("Read-only file system");

    let existing = [MOUNT_AT_HOME, "--root / --user nobody"].map(join).join("; ");
    machines.sh("admin", &existing).ok();
    machines
        .sh("admin", "znode ensemble add prod billing --new-key --service --group billing")
        .ok();
    machines.sh("admin", &join("--user nobody")).says_only(0, &["warning: other programs can use"]);
    machines.sh("admin", &join("--user billing")).says_only(0, &["/in/data is not safe"]);
    let again = join(MOUNT_AT_HOME.trim_start_matches("--root /"));
    machines.sh("admin", &again).says_only(0, &["warning: the mountpoint"]);
    // The mount behind the link has the new key too.
    machines.sh("admin", "znode ensemble revoke prod billing --older").ok();
}

#[test]
fn leave_removes_the_key_and_the_mounts_of_one_user_even_after_it_was_deleted() {
    let Some(machines) = shared_host() else { return };
    for user in ["billing", "search"] {
        machines
            .sh("admin", &join(&format!("--user {user} --mount /run/{user} --path /billing")))
            .ok();
    }
    let leave = |user| format!("znode ensemble leave --user {user}");
    machines.sh("web1", &as_user("search", &leave("billing"))).fails("only root");
    machines.sh("web1", &leave("app")).fails("has no key on this host");
    machines.sh("web1", "sed -i s/^billing:/intern:/ /etc/passwd").ok();
    machines.sh("web1", &as_user("intern", "znode ls /billing")).ok();
    machines.sh("web1", &leave("billing")).fails("give its ID");

    machines.sh("web1", &leave("64191")).ok();
    let left = machines.sh("web1", "cd /etc/znodefs; echo mount-* users/*; ls /run/*.pid").ok();
    assert_eq!(left, "mount-run-search.conf users/64192\n/run/znode-mount@run-search.pid\n");
    machines.sh("web1", "mkdir /run/billing/lock").fails("Operation not permitted");
    machines.sh("web1", &as_user("search", "touch /run/search/f")).ok();

    // Without systemd, a mount that is in use stays, and so does its key.
    let holder = machines.start(
        "web1",
        "exec 9> /run/search/f; echo open; until test -e /run/go; do sleep 0.1; done",
    );
    holder.wait_for("open");
    machines.sh("web1", &format!("rm -r /run/systemd; {}", leave("search"))).fails("busy");
    machines.sh("web1", "test -e /etc/znodefs/users/64192/host.pem; touch /run/go").ok();
    machines.until("web1", &leave("search"));
    machines.sh("web1", "test ! -e /etc/znodefs/users/64192 && ! mountpoint /run/search").ok();
}

#[test]
fn an_unreadable_key_in_the_home_of_another_user_is_passed_over() {
    let Some(machines) = shared_host() else { return };
    let at_home = join("").replace("web1", "search@web1");
    machines.sh("admin", &format!("{at_home}; {}", join("--user billing"))).ok();
    let list = |base: &str| {
        machines
            .sh("web1", &as_user("billing", &format!("XDG_CONFIG_HOME={base} znode ls /billing")))
    };
    list("/srv/search/.config").ok();
    machines.sh("web1", "chmod 600 /srv/search/.config/znodefs/client.conf").ok();
    list("/srv/search/.config").ok();
    // Anywhere else, the user has meant that file, and must not silently get another key.
    machines
        .sh("web1", "cp -a /srv/search/.config /srv/billing; cp -a /srv/search/.config /run/job")
        .ok();
    for base in ["/srv/billing/.config", "/run/job"] {
        list(base).fails("Permission denied");
    }
}

#[test]
fn join_and_each_error_name_an_old_key_in_the_users_home() {
    const FILE: &str = "/srv/billing/.config/znodefs/client.conf";
    let Some(machines) = shared_host() else { return };
    let old = "znode ensemble add prod old --service --group other
        ssh billing@web1 znode ensemble join - < prod/old.bundle";
    machines.sh("admin", old).ok();
    machines.sh("admin", &join("--user billing")).says_only(0, &["warning", FILE]);
    let names_file = |script: &str| {
        machines
            .sh("web1", &as_user("billing", script))
            .fails(&format!("the key comes from {FILE}"))
    };
    for command in [
        "create /billing/f",
        "lock /billing/l true",
        "ensemble clients",
        "ensemble mounts",
        "access /a --read a",
        "get /billing --at 1s",
    ] {
        names_file(&format!("znode {command}"));
    }
    machines.sh("admin", "znode ensemble revoke prod old").ok();
    for command in ["ls /billing", "ensemble status", "mirror --once /billing ~/copy"] {
        names_file(&format!("znode {command}"));
    }
    let mount = format!("mkdir /run/m; znode-mount {FILE} /run/m");
    machines.sh("web1", &mount).fails(&format!("as revoked; the key comes from {FILE}"));
    names_file("chmod 0 ~/.config/znodefs/host.pem; znode ls /billing");
}

#[test]
fn a_mount_that_an_earlier_job_has_left_does_not_fail_the_next_join() {
    let Some(machines) = shared_host() else { return };
    machines.sh("web1", "mknod -m 666 /srv/fuse c 10 229; mount --bind /srv/fuse /dev/fuse").ok();
    let job = |name: &str, group: &str| {
        let script = format!(
            "znode ensemble add prod {name} --service --group {group} >/dev/null
            ssh billing@web1 znode ensemble join --mount /srv/billing/{name} --path /{group} - \
                < prod/{name}.bundle"
        );
        machines.sh("admin", &script)
    };
    job("killed", "billing").ok();
    let kill =
        "p=$(pgrep -f '^[^ ]*znode-mount.*/srv/billing/killed'); kill -STOP $p; kill -KILL $p";
    machines.sh("web1", kill).ok();
    let next = job("revoked", "billing");
    assert_eq!((next.code, &*next.stderr), (0, ""));

    let change = format!("znode ensemble revoke prod revoked; {ADMIN} access /other --write other");
    machines.sh("admin", &change).ok();
    let last = job("last", "other");
    assert!(last.stderr.contains("/srv/billing/revoked keeps the old key"), "{last:?}");
    last.ok();
    machines.sh("web1", &as_user("billing", "touch ~/last/f")).ok();
}
