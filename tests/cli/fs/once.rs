//! `znode fs flock --once`.

use nix::sys::signal::Signal;
use znodefs_tests::Background;

use crate::hosts::{Hosts, soft_and_hard, wait_for_start};

pub fn a_key_runs_once_on_all_hosts(hosts: &mut Hosts) {
    let script =
        "for n in 1 2 3; do znode fs flock --once v1 job echo ran || echo failed & done; wait";
    let runs = [&hosts.here, &hosts.there].map(|host| Background::in_shell(&host.shell(), script));
    let outputs = runs.map(|mut run| {
        assert_eq!(run.code(), 0);
        run.process().log_text()
    });
    assert_eq!(outputs.concat(), "ran\n");
    assert_eq!(hosts.sh("znode fs flock --once v2 job echo ran").ok(), "ran\n");
    assert_eq!(hosts.remote("znode fs flock --once v1 job echo ran; cat job"), "v1\nv2\n");
}

fn the_last_hundred_keys_are_kept(hosts: &mut Hosts) {
    hosts.remote("seq -f 'a long key %g' 100 > job");
    hosts.sh("znode fs flock --once new job true").ok();
    assert_eq!(hosts.remote("cat job"), hosts.remote("seq -f 'a long key %g' 2 100; echo new"));
}

fn a_run_that_does_not_succeed_records_nothing(hosts: &mut Hosts) {
    assert_eq!(hosts.sh("znode fs flock --once v1 lock sh -c 'exit 3'").code, 3);
    let job = "sh -c 'trap \"exit 0\" TERM; echo in; while :; do sleep 0.05; done'";
    for (signal, code) in [(Some(Signal::SIGTERM), 0), (Some(Signal::SIGKILL), 137), (None, 75)] {
        let mut holder = hosts.start(&format!("exec znode fs flock --once v1 lock {job}"));
        holder.wait_for("in");
        wait_for_start(&mut holder);
        match signal {
            Some(signal) => holder.process().signal(signal),
            None => drop(hosts.locks("--break /lock")),
        }
        assert_eq!(holder.code(), code);
    }
    assert_eq!(hosts.remote("znode fs flock --once v1 lock echo ran"), "ran\n");
}

fn a_job_whose_key_cannot_be_recorded_does_not_run(hosts: &mut Hosts) {
    let ran = hosts.sh("touch job && chmod 444 job && znode fs flock --once v1 job echo ran");
    ran.says_only(1, &["cannot record a key", "Permission denied"]);
    assert_eq!(ran.stdout, "");
}

soft_and_hard![
    a_key_runs_once_on_all_hosts,
    the_last_hundred_keys_are_kept,
    a_run_that_does_not_succeed_records_nothing,
    a_job_whose_key_cannot_be_recorded_does_not_run,
];
