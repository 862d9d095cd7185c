//! Callers whose signals `/proc` does not show to the mount.

use nix::sys::signal::Signal;
use znodefs_tests::{
    Background, Mount, Proxy, Server, Shell, Znoded, binary, free_port, wait_until,
};

use super::Host;
use crate::health::metric;
use crate::{LIMIT, Place};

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

/// The second program has data to commit when it is killed, and its exit causes no INTERRUPT.
#[test]
fn a_kill_ends_the_wait_of_a_caller_that_hidepid_hides() {
    let server = Znoded::start();
    server.mount(&[]).sh("mkdir d; touch out").ok();
    let (link, place, port) = (Proxy::of(&server.address()), Place::new(), free_port());
    // Only root may open the device here, so the mount keeps that user, without the right to look
    // into the processes of others.
    let script = format!(
        "exec unshare --mount --propagation private sh -c '
            mount -t proc -o hidepid=invisible,gid=7 proc /proc
            exec setpriv --bounding-set -sys_ptrace {} -f \
                -o allow_other,umask=0,timeout=4,metrics=127.0.0.1:{port} {} mnt'",
        binary("znode-mount").display(),
        link.address()
    );
    // After a failure, only the end of the mount lets these exit.
    let (mut writer, mut reader);
    let mut mount = Background::start(&place.directory, &script);
    mount.process().wait_for_log("mounted ");
    let root = format!("/proc/{}/cwd/mnt", mount.process().pid());
    let start = |script: &str| {
        Background::start(
            &place.directory,
            &format!("cd {root}; exec {AS_NOBODY} sh -c '{script}'"),
        )
    };
    writer = start("exec 3> out; echo data >&3; echo ready; exec sleep 60");
    writer.wait_for("ready");
    link.cut();
    wait_until("it is cut off", LIMIT, || metric(port, "connected") == Some(0));
    reader = start("echo d/*");
    wait_until("it waits", LIMIT, || metric(port, "waiting_calls") == Some(1));
    for program in [&mut reader, &mut writer] {
        program.process().signal(Signal::SIGKILL);
    }
    assert_eq!([reader.code(), writer.code()], [137; 2]);
    link.mend();
    let shell = Shell::new(&place.directory);
    wait_until("the data arrives", LIMIT, || {
        shell.sh(&format!("cat {root}/out")).stdout == "data\n"
    });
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
