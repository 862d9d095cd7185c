//! What `status --strict` says of an ensemble that serves, but is not safe to restart.

use super::machines::Machines;
use super::running::{ADMIN, joined};

/// Waits until both peers of the cloned replica have a warning.
fn status_says(machines: &Machines, text: &str) {
    let script =
        format!("! {ADMIN} ensemble status --strict > out && grep -cF '{text}' out | grep -x 2");
    machines.until("admin", &script);
}

/// The lowest ID is dialled by its peers, and the highest dials them.
fn a_clone_is_named_while_it_runs(original: &str) {
    let Some(machines) = joined(3) else { return };
    let strict = format!("{ADMIN} ensemble status --strict");
    machines.until("admin", &strict);
    let clone = format!(
        "ssh web2 'rm -r /etc/znodefs/*'
        ssh {original} 'tar c /etc/znodefs /var/lib/znodefs || true' | ssh web2 tar x -C /
        ssh web2 systemctl start znoded; sed -n 's/ web2$//p' $MACHINES/hosts"
    );
    let address = machines.sh("admin", &clone).ok();
    let address = address.trim();
    status_says(&machines, &format!("stop the clone at {address}"));

    machines.sh(original, "systemctl stop znoded").ok();
    status_says(&machines, &format!("connects from {address}"));
    machines.sh("admin", "! grep firewall out").ok();

    machines.sh("web2", "systemctl stop znoded").ok();
    machines.sh(original, "systemctl start znoded").ok();
    machines.until("admin", &format!("{ADMIN} ensemble status --all > out && ! grep clone out"));
}

#[test]
fn a_clone_of_the_first_replica_is_named() {
    a_clone_is_named_while_it_runs("zk1");
}

#[test]
fn a_clone_of_the_last_replica_is_named() {
    a_clone_is_named_while_it_runs("zk3");
}

#[test]
fn two_voters_pass_with_a_warning_until_there_is_a_third() {
    let Some(machines) = joined(2) else { return };
    let strict = format!("{ADMIN} ensemble status --strict");
    machines.until("admin", &strict);
    machines.sh("admin", &strict).ends_saying(0, &["only two servers vote", "add --replica"]);
    assert_eq!(machines.sh("admin", &format!("{ADMIN} ensemble status --all")).stderr, "");

    let add = "znode ensemble add prod zk3 --replica";
    machines
        .sh("admin", &format!("{add}; ssh zk3 znode ensemble join - < prod/zk3.bundle; {add}"))
        .ok();
    machines.until("admin", &format!("{strict} 2> errors && ! test -s errors"));
}
