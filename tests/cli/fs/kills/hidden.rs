//! Processes of a job that `/proc` shows wrongly or not at all.

use znodefs_tests::shell::SERVICE_USER;
use znodefs_tests::{Background, Feature, Server, Znoded, wait_until};

use crate::hosts::{Hosts, SOON, assert_handover};

/// Leaves a daemon that runs `hide`, and then lasts until the test's directory is gone.
fn program(hide: &str) -> String {
    format!(
        r#"
import ctypes, fcntl, os, threading, time
libc = ctypes.CDLL(None)
inside = open("inside", "w"); fcntl.flock(inside, fcntl.LOCK_EX)
os.closerange(10, 100)
def stay(step=lambda: time.sleep(0.1)):
    print("holding", flush=True)
    while os.path.exists("inside"): step()
hidden, tell = os.pipe()
if os.fork():
    os.close(tell); os.read(hidden, 1); open("command", "w").write(str(os.getpid())); os._exit(0)
os.setsid()
{hide}
"#
    )
}

/// `start` gets the command line of `znode`.
fn assert_held_until_killed(hide: &str, start: impl FnOnce(&Hosts, &str) -> Background) {
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    std::fs::write(hosts.home.join("job.py"), program(hide)).unwrap();
    let holder = start(&hosts, "znode fs flock $M/lock python3 -IS job.py");
    holder.wait_for("holding");
    wait_until("the command has exited", SOON, || {
        let pid = std::fs::read_to_string(hosts.home.join("command")).unwrap_or_default();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
        !pid.is_empty() && status.ok().is_none_or(|status| status.contains("zombie"))
    });

    assert_eq!(hosts.there.sh("flock -w 0.5 lock true").code, 1, "the lock is held");
    let next = hosts.queue_plain();
    hosts.locks("--break /lock");
    assert_handover(holder, 75, next);
}

fn as_it_is(hosts: &Hosts, line: &str) -> Background {
    hosts.start_outside(&format!("exec {line}"))
}

#[test]
fn a_process_whose_main_thread_has_exited_counts() {
    let hide = "threading.Thread(target=stay).start(); os.close(tell); libc.pthread_exit(0)";
    assert_held_until_killed(hide, as_it_is);
}

#[test]
fn a_process_that_keeps_forking_and_exiting_counts() {
    assert_held_until_killed("os.close(tell); stay(lambda: os.fork() and os._exit(0))", as_it_is);
}

#[test]
fn a_process_that_hidepid_hides_counts() {
    if !Feature::Root.is_available() || !Feature::PidNamespaces.is_available() {
        return;
    }
    // PR_SET_DUMPABLE.
    assert_held_until_killed("libc.prctl(4, 0); os.close(tell); stay()", |hosts, line| {
        let user = format!("setpriv --reuid {SERVICE_USER} --regid {SERVICE_USER} --clear-groups");
        let script = format!(
            "cd; exec unshare --mount sh -c 'mount -t proc -o hidepid=2 proc /proc && exec {user} {line}'"
        );
        let shell = hosts.there.shell().user(0).variable("M", hosts.here.display());
        Background::in_shell(&shell, &script)
    });
}

#[test]
fn the_proc_of_another_pid_namespace_is_refused() {
    if !Feature::Root.is_available() || !Feature::PidNamespaces.is_available() {
        return;
    }
    let server = Znoded::start();
    let hosts = Hosts::of(&server.address(), "soft");
    let shell = hosts.there.shell().user(0);
    for command in ["fs flock lock", "-s $SERVER lock /l"] {
        let run = |options| shell.sh(&format!("unshare -pf {options} znode {command} echo ran"));
        run("").says_only(69, &["another PID namespace"]);
        assert_eq!(run("--mount-proc").ok(), "ran\n");
    }
}
