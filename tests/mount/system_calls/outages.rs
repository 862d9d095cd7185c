//! Programs during an outage, with a server that is unreachable or does not respond.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::deadline::{Deadline, pause};
use znodefs_tests::{Mount, Process, Proxy, Server, Shell, WireClient, Znoded, binary, wait_until};

const LIMIT: Duration = Duration::from_secs(20);

/// Runs a test with a server that was killed, and with one that is suspended and keeps its
/// connections.
fn with_each_outage(prepare: &str, test: impl Fn(&Mount, &mut Znoded, bool)) {
    for is_killed in [true, false] {
        let mut server = Znoded::start();
        let mount = Mount::of(&server.address(), &["-o", "timeout=60"]);
        mount.sh(prepare).ok();
        test(&mount, &mut server, is_killed);
    }
}

fn begin_outage(server: &mut Znoded, is_killed: bool) {
    if is_killed { server.kill() } else { server.process().signal(Signal::SIGSTOP) }
}

fn end_outage(server: &mut Znoded, is_killed: bool) {
    if is_killed { server.start_again() } else { server.process().signal(Signal::SIGCONT) }
}

#[test]
fn stat_and_df_return_quickly_during_an_outage() {
    with_each_outage("mkdir d; echo value > d/f; stat d/f; df .", |mount, server, is_killed| {
        let shell = Shell::new(Path::new("/")).variable("M", mount.display());
        let looks =
            "mountpoint -q $M && stat --format=%F%s $M/d/f && df --output=target $M | tail -1";
        let before = shell.sh(looks).ok();
        begin_outage(server, is_killed);
        // Wait until the kernel's cached attributes have expired.
        pause(Duration::from_millis(1100));
        let deadline = Deadline::after(Duration::from_secs(4));
        assert_eq!(shell.sh(looks).ok(), before);
        assert!(!deadline.has_passed(), "killed: {is_killed}");
        end_outage(server, is_killed);
        mount.sh("echo more >> d/f").ok();
        wait_until("the new size is shown", LIMIT, || shell.sh(looks).stdout.contains("file11"));
    });
}

#[test]
fn df_repeats_the_last_figures_of_a_quota_during_an_outage() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let shell = Shell::new(Path::new("/"));
    shell.sh(&format!("{znode} create /team && {znode} quota set /team --hard-bytes 409600")).ok();
    let link = Proxy::of(&server.address());
    let mount = Mount::of(&format!("{}/team", link.address()), &[]);
    let df = || shell.sh(&format!("df -k --output=size,used {} | sed 1d | xargs", mount.display()));
    mount.sh("head -c 40960 /dev/zero > f").ok();
    assert_eq!(df().ok(), "400 40\n");
    link.cut();
    assert_eq!(df().ok(), "400 40\n");

    shell.sh(&format!("{znode} quota rm /team")).ok();
    link.mend();
    mount.sh("sync -d .").ok();
    assert!(df().ok().starts_with("1073741824 "));
}

#[test]
fn a_program_can_exit_during_an_outage_without_losing_writes() {
    with_each_outage("true", |mount, server, is_killed| {
        let directory = znodefs_tests::Directory::new();
        let script = "import os, sys, time
file = open(sys.argv[1], 'w'); file.write('last words'); file.flush()
print('written', flush=True)
while not os.path.exists(sys.argv[2]): time.sleep(0.01)
os._exit(0)";
        let end = directory.join("end");
        let mut command = Command::new("/usr/bin/python3");
        command.args(["-c", script]).arg(mount.join("f")).arg(&end);
        let mut program = Process::spawn(&mut command, &directory.join("log"));
        wait_until("it has written", LIMIT, || program.log_text().contains("written"));
        begin_outage(server, is_killed);
        std::fs::write(&end, "").unwrap();
        assert!(program.wait(Duration::from_secs(5)).is_some(), "killed: {is_killed}");
        end_outage(server, is_killed);
        let mut client = WireClient::connect(&server.address());
        wait_until("it arrives", LIMIT, || client.data("/f").as_deref() == Some(b"last words"));
    });
}
