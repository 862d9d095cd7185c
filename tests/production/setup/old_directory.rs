//! An administrator's directory that knows other replicas than the running ensemble has.

use super::machines::Machines;
use super::running::ADMIN;

/// Gives a new replica of a directory its vote.
fn add_replica(directory: &str, name: &str, options: &str) -> String {
    let add = format!("znode ensemble add {directory} {name} --replica {options}");
    format!("{add}; ssh {name} znode ensemble join - < {directory}/{name}.bundle; {add}")
}

/// Returns an ensemble in which zk4 has replaced zk3, which the directory `old` does not know.
fn after_a_replacement() -> Option<Machines> {
    let machines = Machines::boot(&["zk1", "zk2", "zk3", "zk4", "zk7"])?;
    let script = format!(
        "znode ensemble init prod zk1 zk2 zk3; cp -r prod old
        for h in zk1 zk2 zk3; do ssh $h znode ensemble join - < prod/$h.bundle; done
        {}; ssh zk3 systemctl stop znoded
        znode ensemble hosts prod; znode ensemble renew prod",
        add_replica("prod", "zk4", "--replace zk3")
    );
    let ran = machines.sh("admin", &script);
    assert_eq!(ran.stderr, "");
    ran.ok();
    Some(machines)
}

#[track_caller]
fn assert_voters(machines: &Machines, voters: &str) {
    let listed = machines.sh("admin", &format!("{ADMIN} config --connect")).ok();
    assert_eq!(listed.replace(":2281", "").trim(), voters);
}

#[test]
fn a_voter_that_the_directory_lacks_is_named_and_gets_a_new_key() {
    let Some(machines) = after_a_replacement() else { return };
    let remedy = "znode ensemble add old zk4 --replica";
    for command in
        ["revoke old --again", "hosts old", "hosts old --json", "renew old", "add old web1"]
    {
        machines.sh("admin", &format!("znode ensemble {command}")).ends_saying(0, &[remedy]);
    }

    let script = format!(
        "{remedy} | grep 'stored member'
        ssh zk4 znode ensemble join - < old/zk4.bundle; znode ensemble renew old
        for h in zk1 zk2 zk4; do ssh $h znode ensemble join - < old/$h.bundle; done
        ssh zk4 systemctl restart znoded; znode ensemble hosts old | grep 'zk4 .* valid'"
    );
    let ran = machines.sh("admin", &script);
    assert_eq!(ran.stderr, "");
    ran.ok();
    machines.until("admin", "ZNODE_CONFIG=old/client.conf znode ensemble status --strict");
    assert_voters(&machines, "zk1,zk2,zk4");
}

#[test]
fn a_voter_that_the_directory_lacks_can_be_replaced() {
    let Some(machines) = after_a_replacement() else { return };
    machines.sh("admin", "znode ensemble revoke old --again").ok();
    machines.sh("admin", "znode ensemble revoke old zk4").fails("--replace zk4");
    machines.sh("admin", "znode ensemble revoke old zk44").ok();
    machines.sh("admin", "znode ensemble add old zk7 --replica --replace zk44").fails("unknown");

    let replaced = machines.sh("admin", &add_replica("old", "zk7", "--replace zk4"));
    assert!(!replaced.stderr.contains("spelling"), "{replaced:?}");
    replaced.ok();
    assert_voters(&machines, "zk1,zk2,zk7");
    machines.sh("zk4", "znode -s zk1:2281 ls /").fails("revoked");
}

#[test]
fn a_replacement_spares_the_member_that_has_only_the_id_of_the_named_host() {
    let Some(machines) = after_a_replacement() else { return };
    let add = "znode ensemble add old zk7 --replica --replace zk6";
    let script = format!(
        "znode ensemble add old zk6 --replica; {add}; ssh zk7 znode ensemble join - < old/zk7.bundle
        cp old/hosts.json before"
    );
    machines.sh("admin", &script).ok();
    machines.sh("admin", add).ends_saying(1, &["zk6 is not a member", "server.4 is zk4"]);
    machines.sh("admin", "cmp old/hosts.json before").ok();
    assert_voters(&machines, "zk1,zk2,zk4");

    let learned = machines.sh("admin", "znode ensemble revoke old --again");
    learned.ends_saying(0, &["unless it is the machine zk6"]);
    machines.sh("admin", "znode ensemble hosts old | grep 'zk6 .* no vote'").ok();
    let remedy = "znode ensemble add DIR zk4 --replica";
    machines.sh("admin", "znode ensemble revoke old zk6").fails(remedy);
    machines.sh("admin", "znode ensemble add old zk4 --replica --replace zk6").fails("leave out");
    machines.sh("admin", &remedy.replace("DIR", "old")).ok();
    machines.sh("admin", "znode ensemble revoke old zk6").ok();
    machines.sh("admin", "znode ensemble add old zk7 --replica --replace zk4").ok();
    assert_voters(&machines, "zk1,zk2,zk7");
}

#[test]
fn a_stored_member_that_has_left_is_added_after_an_update() {
    let Some(machines) = after_a_replacement() else { return };
    let update = "znode ensemble revoke DIR --again";
    machines.sh("admin", &update.replace("DIR", "old")).ok();
    machines.sh("admin", &format!("{ADMIN} reconfig --remove 4")).ok();

    let add = "znode ensemble add old zk4 --replica --replace zk2";
    machines.sh("admin", add).fails(update);
    machines.sh("admin", &update.replace("DIR", "old")).ok();
    assert!(machines.sh("admin", add).ok().contains("repeat this command to give it a vote"));
}
