//! What only some hosts may read is closed to the other users of those hosts, and of replicas.

use znodefs_tests::binaries::{read_page, source_directory};

use super::machines::Machines;
use super::running::{ADMIN, joined};

const AS_APP: &str = "setpriv --reuid app";

/// Returns an ensemble in which only writers read `/db`, and `znode` has stored `/db/password`.
fn with_password() -> Option<Machines> {
    let machines = joined(1)?;
    let script = format!(
        "{ADMIN} access /db --write writers; {ADMIN} access /all --read all --write writers
        {ADMIN} create /all/motd hello; {ADMIN} create /db/password s3cret"
    );
    machines.sh("admin", &script).ok();
    Some(machines)
}

fn on_mount(machines: &Machines, host: &str, script: &str) -> String {
    machines.sh(host, &format!("umask 022; cd /mnt/zk; sync -d .; {script}")).ok()
}

#[test]
fn a_file_of_another_client_stays_closed_until_it_gets_a_mode() {
    let Some(machines) = with_password() else { return };
    machines.sh("web2", &format!("{AS_APP} cat /mnt/zk/db/password")).fails("Permission denied");
    let script = "cd db; znode create -p /db/sub/f x > /dev/null; sync -d .
        echo x > own; echo x > t; mv t moved; stat -c %a ../all/motd . sub own moved sub/f | xargs";
    assert_eq!(on_mount(&machines, "web1", script), "644 755 755 644 644 600\n");
    assert_eq!(on_mount(&machines, "web2", &format!("{AS_APP} cat db/own db/moved")), "x\nx\n");

    for change in [
        "touch -d @1000000000 f",
        "chown znodefs f",
        "setfattr -n user.a -v b f",
        "echo new > f",
        "{ echo more; sync f; echo again; } >> f",
        "mv f g; mv g f",
        "mv f sub/g; mv sub/g f",
        "echo x > g; mv f g; mv g f",
    ] {
        let script = format!("cd db; rm -f f; znode create /db/f x; sync -d .; {change}");
        on_mount(&machines, "web1", &script);
        assert_eq!(on_mount(&machines, "web2", "stat -c %a db/f"), "600\n", "{change}");
    }
    let script =
        "cd db; znode create /db/z x; znode create /db/z/k; sync -d .; chown znodefs z; mv z sub";
    on_mount(&machines, "web1", script);
    machines
        .sh("web2", &format!("sync -d /mnt/zk; {AS_APP} cat /mnt/zk/db/sub/z/@data"))
        .fails("denied");
    on_mount(&machines, "web1", "chmod 644 db/password db/sub/z/@data");
    assert_eq!(on_mount(&machines, "web2", &format!("{AS_APP} cat db/sub/z/@data")), "x");
    assert_eq!(on_mount(&machines, "web2", &format!("{AS_APP} cat db/password")), "s3cret");
}

#[test]
fn the_upgrade_notes_list_and_mend_the_files_without_a_mode() {
    let Some(machines) = with_password() else { return };
    let notes = std::fs::read_to_string(source_directory().join("CHANGELOG.md")).unwrap();
    let command = |start| {
        let found = notes.lines().map(str::trim).find(|line| line.starts_with(start));
        found.expect("a command in the upgrade notes")
    };
    on_mount(
        &machines,
        "web1",
        "echo x > db/own; (umask 077; echo x > db/key); znode create '/db/a b' x",
    );
    let list = format!("sync -d /mnt/zk; {}; sort closed", command("find /mnt/zk/db "));
    assert_eq!(machines.sh("web1", &list).ok(), "/mnt/zk/db/a b\n/mnt/zk/db/password\n");
    machines.sh("web1", &format!("sed -i /password/d closed; {}", command("xargs "))).ok();
    let modes = on_mount(&machines, "web2", "cd db; stat -c %a 'a b' key own password | xargs");
    assert_eq!(modes, "644 600 644 600\n");
}

#[test]
fn the_users_of_a_replica_are_no_superusers() {
    let Some(machines) = joined(1) else { return };
    let secret =
        "znode access /db --read db; znode create /db/password s3cret; znode create /motd hi";
    machines.sh("zk1", &format!("{secret}; mkdir /mnt/zk /mnt/own")).ok();
    let options = read_page("docs/mount.md");
    let options = options.split_whitespace().find(|word| word.starts_with("_netdev,")).unwrap();
    let fstab = format!(
        "ln -sf /run/bin/znode-mount mount.znodefs
        ./mount.znodefs /etc/znodefs/client.conf /mnt/zk -o {options} &> log || {{ cat log >&2; false; }}"
    );

    // As after a `join` of 0.11 without `--mount`.
    machines
        .sh("zk1", &format!("rm -f /etc/znodefs/mount.pem; {fstab}"))
        .fails("repeat 'znode ensemble join'");
    machines.sh("admin", "ssh zk1 znode ensemble join - < prod/zk1.bundle").ok();
    let take_over =
        "znode-mount --take-over -o allow_other /etc/znodefs/client.conf /mnt/zk &> log";
    for mount in [&fstab, take_over] {
        machines.sh("zk1", mount).ok();
        assert_eq!(machines.sh("zk1", &format!("{AS_APP} cat /mnt/zk/motd")).ok(), "hi");
        machines.sh("zk1", "cat /mnt/zk/db/password").fails("Permission denied");
    }
    let own = "znode-mount /etc/znodefs/client.conf /mnt/own &> log; cat /mnt/own/db/password";
    assert_eq!(machines.sh("zk1", own).ok(), "s3cret");
}
