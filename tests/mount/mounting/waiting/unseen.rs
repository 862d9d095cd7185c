//! Callers whose signals `/proc` does not show to the mount.

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Mount, Proxy, Server, Znoded, free_port, wait_until};

use super::Host;
use crate::LIMIT;
use crate::health::metric;

const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";

#[test]
fn outside_the_pid_namespace_only_root_times_out_and_a_kill_ends_the_wait() {
    let server = Znoded::start();
    server.mount(&[]).sh("mkdir deny other; touch deny/a").ok();
    let (link, port) = (Proxy::of(&server.address()), free_port());
    let options = format!("allow_other,timeout=4,metrics=127.0.0.1:{port}");
    let mount = Mount::in_pid_namespace(link.address(), &["-o", &options]);
    mount.sh("stat deny other").ok();
    link.cut();
    wait_until("it is cut off", LIMIT, || metric(port, "connected") == Some(0));
    let [pattern, mut killed] = ["deny", "other"]
        .map(|name| Background::start(&mount, &format!("exec {AS_NOBODY} sh -c 'echo {name}/*'")));
    wait_until("both wait", LIMIT, || metric(port, "waiting_calls") == Some(2));
    mount.sh("chmod 700 .").fails("timed out");
    killed.process().signal(Signal::SIGKILL);
    assert_eq!(killed.code(), 137);
    link.mend();
    pattern.wait_for("deny/a");
}

#[test]
fn before_the_first_connection_a_sidecar_outlasts_the_exit_of_its_child() {
    let server = Znoded::start();
    server.mount(&[]).sh("mkdir deny; touch deny/a").ok();
    let (link, port) = (Proxy::of(&server.address()), free_port());
    link.cut();
    let options = format!("early,allow_other,timeout=40,metrics=127.0.0.1:{port}");
    let mount = Mount::in_pid_namespace(link.address(), &["-o", &options]);
    let script = "(cd /; sleep 1; echo exits) & echo deny/*";
    let pattern = Background::start(&mount, &format!("exec {AS_NOBODY} bash -c '{script}'"));
    wait_until("it waits", LIMIT, || metric(port, "waiting_calls") == Some(1));
    pattern.wait_for("exits");
    // Nothing shows that the mount has had the INTERRUPT.
    std::thread::sleep(std::time::Duration::from_millis(500));
    link.mend();
    pattern.wait_for("deny/a");
}

#[test]
fn after_ctrl_z_a_fatal_ctrl_c_ends_the_wait_although_no_thread_gets_it() {
    let host = Host::new("hard", ":");
    let mut program = host.start(
        "exec python3 -Iuc \"import os, signal; from threading import Thread; os.setpgrp(); \
         [os.stat(name) for name in ('d/a', 'e/b')]; signal.signal(signal.SIGINT, signal.SIG_DFL); \
         print('prepared'); input(); \
         [Thread(target=os.unlink, args=[name]).start() for name in ('d/a', 'e/b')]; \
         signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])\" \
         < <(cd /; stand_by >&2; echo)",
    );
    program.wait_for("prepared");
    host.cut();
    host.go_on();
    host.has_waiting(2);
    program.process().signal(Signal::SIGTSTP);
    // Nothing shows that the mount has looked at the signal.
    std::thread::sleep(std::time::Duration::from_secs(1));
    host.has_waiting(2);
    program.process().signal(Signal::SIGCONT);
    program.process().signal(Signal::SIGINT);
    assert_eq!(program.code(), 130);
}
