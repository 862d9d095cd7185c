//! The commands in a closed ensemble, and on Apache ZooKeeper.

use znodefs_tests::shell::SERVICE_USER;
use znodefs_tests::{Background, DebianZooKeeper, Production, Server};

use crate::hosts::{Hosts, SHORT_SESSION};
use crate::{limit, locks, once, outages, register, watch, write};

#[test]
fn the_commands_work_on_zookeeper() {
    let server = DebianZooKeeper::start();
    let mut hosts = Hosts::of(&server.address(), "timeout=20");
    write::only_the_output_of_a_successful_command_is_stored(&mut hosts);
    write::the_mode_and_the_attributes_stay(&mut hosts);
    once::a_key_runs_once_on_all_hosts(&mut hosts);
    hosts.remote("rm link");
    watch::a_path_is_followed_through_replacements(&mut hosts);
    outages::a_cut_ends_the_job_before_the_next_one_starts(&mut Hosts::of(
        &server.address(),
        SHORT_SESSION,
    ));
}

#[test]
fn limits_lists_and_registrations_work_on_zookeeper() {
    let server = DebianZooKeeper::start();
    let mut hosts = Hosts::of(&server.address(), "timeout=20");
    limit::at_most_the_limit_runs_in_order_and_an_exclusive_lock_runs_alone(&mut hosts);
    limit::the_fencing_token_increases_from_holder_to_holder(&mut hosts);
    register::the_file_lasts_as_long_as_the_command(&mut hosts);
    locks::holders_and_waiters_are_listed_as_by_znode_locks(&mut hosts);
}

#[test]
fn limits_lists_and_registrations_reveal_nothing_closed_in_a_closed_ensemble() {
    const JOB: &str = "sh -c 'echo in; exec sleep 1000'";
    let production = Production::start();
    production.host("admin").sh("znode access /shared --read all --write writers").ok();
    let [web1, web2] = ["web1", "web2"].map(|name| production.host(name).mount(&[]));
    // One directory is closed to the user, and the other to the user's host.
    let secrets = format!(
        "sync -d .; chown {SERVICE_USER} shared; mkdir -m 700 shared/of-root of-host
        chown {SERVICE_USER} of-host; exec flock shared/of-root/secret flock of-host/secret {JOB}"
    );
    let root = Background::in_shell(&web1.shell().user(0), &secrets);
    root.wait_for("in");

    let script = |script: &str| format!("unset ${{!ZNODE_*}}; umask 077; sync -d .; {script}");
    let job = format!(
        "exec znode fs register -d up shared/web/1 znode fs flock --limit 2 shared/lock {JOB}"
    );
    let job = Background::in_shell(&web1.shell(), &script(&job));
    job.wait_for("in");
    let look = "znode fs flock -n --limit 2 shared/lock cat shared/web/1; echo
        znode fs locks | awk 'NR > 1 { print $1, $4 }'";
    assert_eq!(web2.sh(&script(look)).ok(), "up\nshared/lock holds\n");
    for directory in ["shared/of-root", "of-host"] {
        web2.sh(&script(&format!("znode fs locks {directory}")))
            .says_only(1, &["Permission denied"]);
    }
    let as_root = web2.shell().user(0).sh("znode fs locks").ok();
    assert!(as_root.contains("of-root/secret") && !as_root.contains("of-host"), "{as_root}");
}

#[test]
fn a_user_without_a_key_runs_the_commands_in_a_closed_ensemble() {
    let production = Production::start();
    production.host("admin").sh("znode access /shared --read all --write writers").ok();
    let mounts = ["web1", "web2"].map(|name| production.host(name).mount(&["-o", "hard"]));
    mounts[0].shell().user(0).sh(&format!("sync -d .; chown {SERVICE_USER} shared")).ok();
    let script = |script: &str| {
        format!("unset ${{!ZNODE_*}}; umask 077; sync -d .; cd shared || exit; {script}")
    };

    let watch = script("exec znode fs watch value cat value");
    let watcher = Background::in_shell(&mounts[1].shell(), &watch);
    for (index, mount) in mounts.iter().cycle().take(3).enumerate() {
        let job = format!("znode fs flock --once v{index} job znode fs write value echo {index}");
        mount.sh(&script(&format!("{job}; chmod 400 value"))).ok();
        watcher.wait_for(&index.to_string());
    }
    let again = "znode fs flock --once v0 job echo ran; stat -c %a value; ls -A";
    assert_eq!(mounts[1].sh(&script(again)).ok(), "400\njob\nvalue\n");
}
