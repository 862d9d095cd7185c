//! The loss of all replicas, an administrator's directory from an older backup, and old bundles.

use znodefs_tests::binaries::source_directory;

use super::machines::Machines;
use super::running::{ADMIN, joined};

const CHECKSUMS: &str = "cksum /etc/znodefs/*";
const BACK_UP: &str =
    "ssh zk1 znode -s zk1:2281 ls /; ssh zk1 znoded backup /etc/znodefs/zoo.cfg - > backup";

fn lose(machines: &Machines, replicas: &[&str]) {
    for replica in replicas {
        machines.sh(replica, "systemctl stop znoded; rm -r /etc/znodefs/* /var/lib/znodefs/*").ok();
    }
}

#[test]
fn mounts_refuse_a_new_tree_until_the_backup_is_restored_and_revocations_hold() {
    let Some(machines) = joined(3) else { return };
    let founded = machines.sh("admin", "date +%s").ok();
    machines.sh("web1", "echo kept > /mnt/zk/f").ok();
    let watcher = machines.start("web1", "inotifywait -m -e delete,create /mnt/zk 2>&1");
    watcher.wait_for("Watches established.");
    machines.sh("admin", &format!("{BACK_UP}; znode ensemble revoke prod web2")).ok();
    let restore = "for h in zk1 zk2 zk3; do
        cat prod/$h.bundle backup | ssh $h znode ensemble join --restore - -; done";
    machines.sh("admin", restore).fails("may be newer");

    lose(&machines, &["zk1", "zk2", "zk3"]);
    // The new tree is recognized by its later epoch, which is the second of its start.
    machines.until("admin", &format!("test $(date +%s) -gt {founded}"));
    let join = "for h in zk1 zk2 zk3; do ssh $h znode ensemble join - < prod/$h.bundle; done";
    machines.sh("admin", join).ok();
    machines.until("web1", "znode ls / && grep -q 'join --restore' $MACHINES/web1.log");
    machines.sh("web1", "! grep connected /mnt/zk/@status/state").ok();
    machines.sh("web2", "znode create /thief").fails("revoked");

    let cut =
        "head -c 100 backup | cat prod/zk1.bundle - | ssh zk1 znode ensemble join --restore - -";
    machines.sh("admin", cut).fails("cannot restore");
    machines.sh("admin", restore).ok();
    machines.until("web1", "grep connected /mnt/zk/@status/state");
    assert_eq!(machines.sh("web1", "touch /mnt/zk/new; cat /mnt/zk/f").ok(), "kept\n");
    machines.sh("web2", "znode create /thief").fails("revoked");
    watcher.wait_for("/mnt/zk/ CREATE new");
    assert!(!watcher.has_said("/mnt/zk/ DELETE f"));

    assert!(machines.sh("admin", restore).ok().contains("already"));
    machines.until("admin", &format!("{ADMIN} ensemble status --all && {ADMIN} stat /new"));
}

#[test]
fn an_ensemble_is_rebuilt_under_other_names() {
    let Some(machines) = joined(1) else { return };
    machines.sh("web1", "echo kept > /mnt/zk/f").ok();
    machines.sh("admin", &format!("{BACK_UP}; cp -r prod old")).ok();
    machines.sh("admin", "znode ensemble rebuild prod zk2 zk3").fails("still has a leader");
    machines.sh("zk1", "systemctl stop znoded").ok();
    machines.sh("admin", "znode ensemble rebuild prod zk2 web1").fails("web1 is a writer");
    let script = "znode ensemble rebuild prod zk2 zk3
        for h in zk2 zk3; do
            ssh $h 'cat > backup' < backup; ssh $h znode ensemble join --restore backup - < prod/$h.bundle
        done
        ssh web1 znode ensemble join - < prod/web1.bundle";
    machines.sh("admin", script).ok();
    assert_eq!(machines.sh("web1", "echo more >> /mnt/zk/f; cat /mnt/zk/f").ok(), "kept\nmore\n");
    machines
        .sh(
            "zk1",
            "znode -s zk2:2281 --tls-ca /etc/znodefs/ca.pem --tls-cert /etc/znodefs/host.pem ls /",
        )
        .fails("revoked");
    is_refused(&machines, "old/web1.bundle", "older list of replicas");
}

#[test]
fn a_rebuilt_ensemble_begins_an_empty_tree_only_on_request() {
    let Some(machines) = joined(1) else { return };
    machines.sh("web1", "echo kept > /mnt/zk/f").ok();
    machines.sh("admin", BACK_UP).ok();
    lose(&machines, &["zk1"]);
    machines.sh("admin", "znode ensemble rebuild prod zk1 zk2 zk3").ok();
    let join = |host: &str, options: &str| {
        machines.sh(
            "admin",
            &format!("ssh {host} znode ensemble join {options} - < prod/{host}.bundle"),
        )
    };
    join("zk1", "").ends_saying(1, &["--restore", "--empty"]);
    assert_eq!(machines.sh("zk1", "ls -A /var/lib/znodefs").ok(), "");

    // A replica with data, a new disk in an ensemble that serves, and a client.
    let restore = "cat prod/$h.bundle backup | ssh $h znode ensemble join --restore - -";
    machines.sh("admin", &format!("h=zk1; {restore}")).ok();
    join("zk1", "").ok();
    machines.sh("admin", &format!("h=zk2; {restore}")).ok();
    machines.until("zk1", "znode get /f");
    join("zk3", "").ok();
    machines.until("zk3", "znode -s zk3:2281 get /f");
    join("web2", "").ok();

    lose(&machines, &["zk1", "zk2", "zk3"]);
    for host in ["zk1", "zk2", "zk3"] {
        join(host, "--empty").ok();
    }
    machines.until("zk1", "znode ls / && ! znode stat /f");
}

#[test]
fn the_nightly_backup_keeps_the_last_one_while_its_member_does_not_serve() {
    let Some(machines) = joined(2) else { return };
    let page = std::fs::read_to_string(source_directory().join("docs/backup.md")).unwrap();
    let nightly = page.lines().find(|line| line.contains("nightly.new")).unwrap();
    let nightly = nightly.trim_start_matches("admin$ ");
    machines.sh("admin", &format!("{nightly}; cp nightly.znodefs last")).ok();
    machines.sh("web1", "echo later > /mnt/zk/f").ok();
    // As from a container beside that of the replica.
    machines
        .sh("zk1", "unshare --pid --fork --mount-proc znoded backup /etc/znodefs/zoo.cfg beside")
        .ok();

    machines.sh("zk2", "systemctl stop znoded").ok();
    machines.until("zk1", "test -e /var/lib/znodefs/znodefs-1/cutOff");
    machines.sh("admin", nightly).ends_saying(1, &["no quorum", "--accept-stale"]);
    machines.sh("zk1", "systemctl stop znoded").ok();
    machines.sh("admin", nightly).ends_saying(1, &["not known to run", "--accept-stale"]);
    machines.sh("admin", "cmp nightly.znodefs last").ok();
    let backup = "znoded backup /etc/znodefs/zoo.cfg";
    machines.sh("zk1", &format!("{backup} a --accept-stale; {backup} b --to 1ms")).ok();
}

#[track_caller]
fn is_refused(machines: &Machines, bundle: &str, reason: &str) {
    let before = machines.sh("web1", CHECKSUMS).ok();
    machines.sh("admin", &format!("ssh web1 znode ensemble join - < {bundle}")).fails(reason);
    assert_eq!(machines.sh("web1", CHECKSUMS).ok(), before);
}

#[test]
fn an_older_directory_revokes_keys_and_hosts_that_it_does_not_know() {
    let Some(machines) = joined(1) else { return };
    let script = "cp -r prod old; znode ensemble revoke prod web1
        faketime -f +10m znode ensemble add prod web1 --write; znode ensemble add prod zk2 --write
        for h in web1 zk2; do ssh $h znode ensemble join - < prod/$h.bundle; ssh $h znode ls /; done
        faketime -f +20m znode ensemble renew old web1";
    machines.sh("admin", script).ok();
    is_refused(&machines, "old/web1.bundle", "cannot join");

    machines.sh("admin", "faketime -f -1m znode ensemble revoke old web1").ok();
    machines.sh("admin", "znode ensemble revoke old zk2").ends_saying(0, &["does not list zk2"]);
    for host in ["web1", "zk2"] {
        machines.sh(host, "znode ls /").fails("revoked");
    }
    machines.sh("admin", "znode ensemble renew prod web1").ok();
    is_refused(&machines, "prod/web1.bundle", "has revoked this bundle");
    let again =
        "znode ensemble add old web1 --write; ssh web1 znode ensemble join - < old/web1.bundle";
    machines.sh("admin", again).ok();
    machines.sh("web1", "echo x > /mnt/zk/f").ok();
}

#[test]
fn an_older_certificate_is_refused_and_the_directory_keeps_its_identity() {
    let Some(machines) = joined(1) else { return };
    let script = "cp prod/web1.bundle first; znode ensemble renew prod web1
        ssh web1 znode ensemble join - < prod/web1.bundle
        znode ensemble add prod alice --admin --valid-for 20y; openssl x509 -subject -noout -in prod/host.pem";
    assert!(machines.sh("admin", script).ok().ends_with("admin\n"));
    is_refused(&machines, "first", "newer certificate");
}

#[test]
fn bans_bind_only_their_own_authority_and_a_host_returns_from_a_drill() {
    let Some(machines) = joined(1) else { return };
    // The first ban has the form of 0.4. The others are later than the new authority.
    let script = format!(
        r#"{ADMIN} create -p "/zookeeper/revoked/CN=zk2;$(date +%s)001" zk2
        znode ensemble init drill zk2; znode ensemble add prod alice --admin
        for h in admin web2; do faketime -f +1m znode ensemble revoke prod $h; done
        {BACK_UP}; cat drill/zk2.bundle backup | ssh zk2 znode ensemble join --restore - -
        for h in web1 web2; do
            znode ensemble add drill $h --write
            ssh $h 'systemctl stop znode-mount@mnt-zk.service; rm -r /etc/znodefs/*'
            ssh $h znode ensemble join --mount /mnt/zk - < drill/$h.bundle
        done
        znode ensemble revoke drill --again; ssh web2 mkdir /mnt/zk/drill; ssh zk2 znode ls /
        znode ensemble revoke drill web2"#
    );
    machines.sh("admin", &script).ok();
    machines.sh("web2", "znode ls /").fails("revoked");
    let way_back = "rm /etc/znodefs/{ca.pem,host.pem,client.conf}";
    is_refused(&machines, "prod/web1.bundle", way_back);
    machines.sh("web1", &format!("systemctl stop znode-mount@mnt-zk.service; {way_back}")).ok();
    machines.sh("admin", "ssh web1 znode ensemble join --mount /mnt/zk - < prod/web1.bundle").ok();
    machines.sh("web1", "mkdir /mnt/zk/drill").ok();
}
