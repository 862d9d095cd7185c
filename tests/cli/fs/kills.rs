//! A job ends with its lock: when `znode`, its helper or the mount dies, and when the lock is broken.
//! `scripts/campaigns/test-kernels` runs these too.

use nix::sys::signal::{Signal, kill};
use znodefs_tests::{Background, Server, Znoded, wait_until};

use crate::hosts::{Hosts, NEXT_JOB, SOON, assert_handover, helper_of, soft_and_hard};

fn a_killed_znode_takes_all_processes_of_the_job_along(hosts: &mut Hosts) {
    let mut holder = hosts.hold("");
    let next = hosts.queue();
    holder.process().signal(Signal::SIGKILL);
    assert_handover(holder, 137, next);
}

/// `timeout` and `znode fs write` each start a process group, and Python closes a child's files.
fn a_killed_znode_takes_along_children_without_the_descriptor(hosts: &mut Hosts) {
    let inner =
        "exec 8> ~/inside; flock 8; echo holding >&2; while [ -e ~/inside ]; do sleep 0.2; done";
    let program = format!("import subprocess; subprocess.run(['sh', '-c', '{inner}'])");
    std::fs::write(hosts.home.join("job.py"), program).unwrap();
    for job in
        ["sh -c 'timeout 60 python3 -IS job.py; true'", "znode fs write $M/f python3 -IS job.py"]
    {
        let mut holder = hosts.start_outside(&format!("exec znode fs flock $M/lock {job}"));
        holder.wait_for("holding");
        let next = hosts.queue();
        holder.process().signal(Signal::SIGKILL);
        assert_handover(holder, 137, next);
    }
}

fn a_killed_helper_ends_the_job(hosts: &mut Hosts) {
    let mut holder = hosts.hold("");
    let next = hosts.queue();
    kill(helper_of(&mut holder), Signal::SIGKILL).unwrap();
    assert_handover(holder, 75, next);
}

fn a_broken_lock_ends_the_job(hosts: &mut Hosts) {
    let holder = hosts.hold("");
    let next = hosts.queue();
    hosts.locks("--break /lock");
    assert_handover(holder, 75, next);
}

fn the_end_of_the_mount_ends_the_job(hosts: &mut Hosts) {
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let holder = hosts.hold("");
        let next = hosts.queue();
        hosts.restart(signal);
        assert_handover(holder, 75, next);
    }
}

#[test]
fn a_killed_znode_lock_takes_the_group_of_its_job_along() {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    let job = "sh -c 'exec 8> ~/inside; flock 8; (echo holding; exec sleep 60); true'";
    let script = format!("exec znode -s $SERVER lock /l {job}");
    let mut holder = Background::in_shell(&hosts.there.shell(), &script);
    holder.wait_for("holding");
    holder.process().signal(Signal::SIGKILL);
    wait_until("the job has ended", SOON, || hosts.there.sh(NEXT_JOB).code == 0);
}

soft_and_hard![
    "timeout=10";
    a_killed_znode_takes_all_processes_of_the_job_along,
    a_killed_znode_takes_along_children_without_the_descriptor,
    a_killed_helper_ends_the_job,
    a_broken_lock_ends_the_job,
    the_end_of_the_mount_ends_the_job,
];
