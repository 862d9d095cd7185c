//! What the commands write and what they refuse, without a running ensemble.

use super::machines::Machines;

const JOIN: &str = "ssh zk1 znode ensemble join";
const CHECKSUMS: &str = "find /etc/znodefs /var/lib/znodefs -type f -exec cksum {} + | sort";

/// Returns the machine zk1 without systemd, and the directories of two ensembles.
fn initialized() -> Option<Machines> {
    let machines = Machines::boot(&["zk1"])?;
    machines.sh("zk1", "rm -r /run/systemd").ok();
    let init = "umask 0; for d in prod other; do znode ensemble init $d zk1 zk2 zk3; done
        znode ensemble add prod web1";
    machines.sh("admin", init).ok();
    Some(machines)
}

#[track_caller]
fn is_refused(machines: &Machines, script: &str, reason: &str) {
    let before = machines.sh("zk1", CHECKSUMS).ok();
    machines.sh("admin", script).says_only(1, &[reason]);
    assert_eq!(machines.sh("zk1", CHECKSUMS).ok(), before, "{script}");
}

#[test]
fn commands_without_a_connection_accept_its_options_and_do_not_list_them() {
    let directory = znodefs_tests::Directory::new();
    let shell = znodefs_tests::Shell::new(&directory);
    let shell = shell.variable("ZNODE", znodefs_tests::binary("znode").display());
    let help = |command| shell.sh(&format!("$ZNODE ensemble {command} --help")).ok();
    for command in ["init", "renew", "hosts"] {
        assert!(!help(command).contains("--tls-ca"), "{}", help(command));
    }
    assert!(help("status").contains("--tls-ca"));
    shell.sh("$ZNODE --timeout 1s ensemble init prod zk1 --servers other").ok();
}

#[test]
fn secrets_are_private_and_settings_are_readable_whatever_the_umask() {
    let Some(machines) = initialized() else { return };
    assert_eq!(machines.sh("admin", "find prod -perm /77").ok(), "");
    let said = machines
        .sh("admin", &format!("umask 77; {JOIN} --root r --mount /m - < prod/zk1.bundle"))
        .ok();
    assert!(
        said.contains("runuser -u znodefs -- znoded /run/login/r/etc/znodefs/zoo.cfg"),
        "{said}"
    );
    assert_eq!(
        machines.sh("zk1", "find r/*/znodefs r/var/lib/* -printf '%f %u %m\n' | sort").ok(),
        "ca.pem root 644\nca.pem znodefs 644\nclient.conf root 644\nhost.pem znodefs 600\n\
         mount-m.conf root 644\nmount.pem root 644\nmyid znodefs 644\nznodefs root 755\n\
         znodefs znodefs 700\nzoo.cfg root 644\n"
    );
    assert_eq!(machines.sh("zk1", "ls /etc/znodefs").ok(), "zoo.cfg\n");
    machines.sh("zk1", "! grep PRIVATE r/etc/znodefs/mount.pem").ok();
    machines
        .sh("zk1", "cd r/etc/znodefs; openssl verify -x509_strict -CAfile ca.pem ca.pem host.pem mount.pem")
        .ok();
    let has_key = |file| {
        let script =
            format!("grep -v ^- prod/admin.bundle | base64 -d | grep -aF $(sed -n 3p {file})");
        machines.sh("admin", &script).code == 0
    };
    assert!(has_key("prod/host.pem") && !has_key("prod/ca.key"));
}

#[test]
fn join_checks_the_bundle_the_name_and_the_clock_first() {
    let Some(machines) = initialized() else { return };
    let renew = |clock| format!("faketime -f {clock} znode ensemble renew prod >/dev/null; cat");
    for (filter, reason) in [
        ("head -5".into(), "cut off"),
        ("sed 5d".into(), "edited or damaged"),
        ("head -0".into(), "not a bundle"),
        ("cat prod/zk2.bundle; true".into(), "the bundle is for zk2, but this host is zk1"),
        ("cat prod/web1.bundle; true".into(), "the bundle is for web1"),
        (renew("+2h"), "is not valid before"),
        (renew("-11y"), "expired at"),
    ] {
        is_refused(&machines, &format!("({filter} prod/zk1.bundle) | {JOIN} -"), reason);
    }
    let windows = format!("({} prod/zk1.bundle) | sed 's/$/\r/' | iconv -t UTF-16", renew("+30m"));
    machines.sh("admin", &format!("{windows} | {JOIN} -")).ok();
}

#[test]
fn join_replaces_nothing_of_another_ensemble_or_host() {
    let Some(machines) = initialized() else { return };
    let join = format!("{JOIN} --mount /mnt/zk - < prod/zk1.bundle");
    for file in [
        "/etc/znodefs/zoo.cfg",
        "/etc/znodefs/client.conf",
        "/etc/znodefs/mount-mnt-zk.conf",
        "/var/lib/znodefs/znodefs-1",
        "/mnt/zk",
    ] {
        machines.sh("zk1", &format!("echo SOURCE=other >> {file}")).ok();
        is_refused(&machines, &join, "cannot join");
        machines.sh("zk1", &format!("rm {file}")).ok();
    }
    machines.sh("admin", &join).ok();
    is_refused(&machines, &format!("{JOIN} - < other/zk1.bundle"), "another ensemble");
    is_refused(&machines, &format!("{JOIN} --any-name - < prod/zk2.bundle"), "the replica zk1");
    // The system is installed again, and the disk with the data stays.
    machines.sh("zk1", "rm /etc/znodefs/*; mkdir /var/lib/znodefs/znodefs-1").ok();
    is_refused(&machines, &format!("{JOIN} - < other/zk1.bundle"), "another ensemble");
    is_refused(&machines, &format!("{JOIN} --any-name - < prod/zk2.bundle"), "myid");
    machines.sh("admin", &join).ok();
}

#[test]
fn a_renewal_keeps_edits_and_a_shared_key() {
    let Some(machines) = initialized() else { return };
    let join = format!("{JOIN} - < prod/zk1.bundle");
    machines.sh("admin", &join).ok();
    let edit = "cd /etc/znodefs; echo tickTime=500 >> zoo.cfg; echo typo >> client.conf
        chgrp 7 host.pem; chmod 640 host.pem";
    machines.sh("zk1", edit).ok();
    machines.sh("zk1", "znode ls /").says_only(2, &["client.conf:6: expected KEY=VALUE"]);
    let before = machines.sh("zk1", CHECKSUMS).ok();
    machines.sh("admin", &format!("znode ensemble renew prod zk1; {join}")).ok();
    let after = machines.sh("zk1", CHECKSUMS).ok();
    let changed: Vec<_> = after.lines().filter(|line| !before.contains(line)).collect();
    let changed: Vec<_> = changed.iter().filter_map(|line| line.rsplit('/').next()).collect();
    assert!(
        changed.len() == 2 && ["host.pem", "mount.pem"].iter().all(|it| changed.contains(it)),
        "{changed:?}"
    );
    assert_eq!(machines.sh("zk1", "stat -c '%g %a' /etc/znodefs/host.pem").ok(), "7 640\n");
}

#[test]
fn a_renewal_keeps_the_acl_of_a_key_and_a_link_to_it() {
    let Some(machines) = initialized() else { return };
    let renew = format!("znode ensemble renew prod zk1; {JOIN} - < prod/zk1.bundle");
    machines.sh("admin", &renew).ok();
    let share = "cd /etc/znodefs; mkdir keys; mv host.pem keys; ln -s keys/host.pem .
        setfacl -m u:7:r keys/host.pem; cp host.pem old";
    let show = "cd /etc/znodefs; readlink host.pem; getfacl -cn keys/host.pem";
    machines.sh("zk1", share).ok();
    let before = machines.sh("zk1", show).ok();
    assert!(before.contains("user:7:r--") && before.contains("group::---"), "{before}");
    machines.sh("admin", &renew).ok();
    assert_eq!(machines.sh("zk1", show).ok(), before);
    machines.sh("zk1", "cd /etc/znodefs; ! cmp -s old keys/host.pem").ok();

    // The link of a service must not lead root to another file.
    machines
        .sh("zk1", "cd /etc/znodefs; ln -sf old host.pem; chown -h 7 host.pem; cp old kept")
        .ok();
    machines.sh("admin", &renew).ok();
    machines.sh("zk1", "cd /etc/znodefs; cmp old kept && test ! -L host.pem").ok();
}

#[test]
fn mistakes_leave_the_administrators_directory_unchanged() {
    let Some(machines) = initialized() else { return };
    let before = machines.sh("admin", "ls; cksum prod/*").ok();
    for (arguments, reason) in [
        ("init prod a b c", "not empty"),
        ("init new a b A", "used twice"),
        ("init new a,b,c", "one host name"),
        ("init new a --client-port 2888", "must differ"),
        ("add prod ../a", "one host name"),
        ("add prod a --valid-for 365", "with a unit"),
        ("add prod web1 --write", "has the role reader"),
        ("add prod web2 --group all", "built in"),
        ("add prod zk4 --replica --replace web1", "not a replica"),
        ("add prod wbe1 --new-key", "unknown host"),
        ("add prod zk1 --new-key", "it is a replica"),
        ("add prod zk1 --new-key --replica", "cannot be used with"),
        ("add prod admin --new-key --admin", "the directory acts as this administrator"),
        ("add prod web1 --new-key --service --group db", "it is a host"),
        ("revoke prod web1 --older --force", "no older key"),
        ("add . a", "znode ensemble init"),
        ("renew prod web1 wbe2", "unknown host"),
        ("revoke prod admin", "last administrator"),
        ("revoke prod web1 --connect-timeout 200ms", "cannot revoke web1"),
    ] {
        machines.sh("admin", &format!("znode ensemble {arguments}")).fails(reason);
    }
    assert_eq!(machines.sh("admin", "ls; cksum prod/*").ok(), before);
}

#[test]
fn hosts_that_are_added_at_the_same_time_are_all_listed() {
    let Some(machines) = initialized() else { return };
    let script = "seq -f app%g 12 | xargs -P 12 -n 1 znode ensemble add prod >/dev/null
        znode ensemble hosts prod --json | grep -c app";
    assert_eq!(machines.sh("admin", script).ok(), "12\n");
}

#[test]
fn a_chosen_lifetime_is_printed_as_the_time_of_the_expiry() {
    let directory = znodefs_tests::Directory::new();
    let shell = znodefs_tests::Shell::new(&directory);
    let shell = shell.variable("ZNODE", znodefs_tests::binary("znode").display());
    for (command, host) in
        [("init prod zk1", "zk1"), ("add prod web1", "web1"), ("add prod web1 --new-key", "web1")]
    {
        let printed = shell.sh(&format!("$ZNODE ensemble {command} --valid-for 12m")).ok();
        let listed = shell.sh("$ZNODE ensemble hosts prod | awk 'END { printf $3 }'").ok();
        assert!(printed.ends_with(&format!("of {host} expires at {listed}.\n")), "{printed}");
    }
}
