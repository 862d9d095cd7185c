//! `znode ensemble add --new-key` and `revoke --older`.

use znodefs_tests::{LastRelease, Production};

use super::running::{ADMIN, joined};

#[test]
fn a_host_loses_a_group_without_a_gap_and_keeps_its_files_and_locks() {
    let Some(machines) = joined(1) else { return };
    let set_up = format!(
        "for g in db web; do {ADMIN} access /$g --write $g; done
        znode ensemble add prod web1 --write --group db,web
        ssh web1 znode ensemble join - < prod/web1.bundle"
    );
    machines.sh("admin", &set_up).ok();
    machines.sh("web1", "cd /mnt/zk; umask 77; echo secret | tee private db/f").ok();
    let job = "znode fs flock /mnt/zk/web/lock sh -c 'echo held
        until test -e /run/go; do cat /mnt/zk/private >/dev/null || exit; sleep 0.1; done'";
    let mut holders = [job, "flock /mnt/zk/db/lock -c 'echo held; sleep 600'"]
        .map(|script| machines.start("web1", script));
    for holder in &holders {
        holder.wait_for("held");
    }
    let _mirror = machines.start("web1", "znode mirror /web /run/copy");
    machines.until("web1", "test -e /run/copy/lock");

    let join = "ssh web1 znode ensemble join - < prod/web1.bundle";
    let rotate = "znode ensemble add prod web1 --new-key --write --group web";
    let revoke = "znode ensemble revoke prod web1 --older";
    let lists_older_key =
        || machines.sh("admin", "znode ensemble hosts prod").ok().contains("older key");
    machines.sh("admin", revoke).fails("lists no older key");
    assert!(machines.sh("admin", rotate).ok().ends_with(&format!("  {revoke}\n")));
    assert!(lists_older_key());
    let refusal = machines.sh("admin", revoke).fails("--force");
    assert_eq!(refusal.matches("uses an older key: web1 at ").count(), 2, "{refusal}");

    machines.sh("admin", join).says_only(0, &["may not take the lock /db/lock, which web1:"]);
    machines.until("admin", revoke);
    assert!(!lists_older_key());
    machines.sh("web1", "cat /mnt/zk/db/f").fails("Permission denied");

    // Only the key changes.
    assert_eq!(machines.sh("admin", &format!("{rotate}; {join}")).stderr, "");
    machines.until("admin", revoke);
    machines.sh("web1", "touch /run/go").ok();
    assert_eq!(holders[0].code(), 0);
}

#[test]
fn join_names_the_locks_of_a_writer_that_becomes_a_reader() {
    let Some(machines) = joined(1) else { return };
    machines.sh("web1", "mkdir /mnt/zk/lock@eph").ok();
    let rotate = "znode ensemble add prod web1 --new-key
        ssh web1 znode ensemble join - < prod/web1.bundle";
    let warning = ["the new key may not take the lock /lock", "and then restart the mount"];
    machines.sh("admin", rotate).says_only(0, &warning);
    machines.sh("admin", "znode ensemble revoke prod web1 --older").ok();
    machines.sh("web1", "systemctl restart znode-mount@mnt-zk").ok();
    machines.until("web2", "mkdir /mnt/zk/lock@eph && rmdir /mnt/zk/lock");
    machines.sh("web1", "sync -d /mnt/zk").ok();
    machines.sh("web1", "mkdir /mnt/zk/lock").fails("Permission denied");
}

#[test]
fn an_older_key_outlives_other_revocations_also_by_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let mut production = Production::start();
    production.add_host("billing", "--service --group billing");
    let admin = production.host("admin").shell().variable("OLD", release.binary("znode").display());
    let older_key = |host: &str| production.host(host).sh("znode config");
    let script = "cp -r prod stale
        znode ensemble add prod billing --new-key --service --group billing
        for host in web1 web2; do znode ensemble add prod $host --new-key; done
        znode ensemble revoke prod web3; $OLD ensemble revoke prod reader
        $OLD ensemble revoke prod --again; $OLD ensemble renew prod; znode ensemble revoke prod --again
        for host in billing web1 web2; do znode ensemble join --root new/$host prod/$host.bundle; done";
    admin.sh(script).ok();
    for host in ["billing", "web1", "web2"] {
        older_key(host).ok();
    }
    assert_eq!(admin.sh("znode ensemble hosts prod | grep -c 'older key'").ok(), "3\n");

    let new_key = |host: &str| {
        admin.sh(&format!("ZNODE_TLS_CERT=new/{host}/etc/znodefs/host.pem znode config"))
    };
    // A directory that knows no new key revokes it too, even if its clock is late.
    let script = "znode ensemble revoke prod billing --older; $OLD ensemble revoke prod web1
        faketime -f -1m znode ensemble revoke stale web2; $OLD ensemble revoke prod --again";
    admin.sh(script).ok();
    new_key("billing").ok();
    for host in ["billing", "web1", "web2"] {
        older_key(host).fails("revoked");
    }
    for host in ["web1", "web2"] {
        new_key(host).fails("revoked");
    }
}
