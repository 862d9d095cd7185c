//! Programs that wait for a mount during an outage can be killed.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use znodefs_tests::{Mount, Proxy, Server, Znoded, wait_for, wait_until};

use crate::target::LIMIT;

/// Much shorter than the timeout of an operation.
const AT_ONCE: Duration = Duration::from_secs(3);

/// Returns whether a process waits for the mount, according to the kernel function in which it
/// sleeps.
fn waits_for_mount(pid: u32) -> bool {
    let function = std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
    function == "request_wait_answer" || function.contains("fuse")
}

#[test]
fn a_program_waiting_for_unresponsive_servers_can_be_killed() {
    let mut server = Znoded::start();
    let scripts = [
        "exec cat new",
        "exec ls new-directory",
        "exec mkdir made",
        "exec touch made-too",
        "exec rm file",
        "exec mv file moved",
        "exec dd if=/dev/zero of=file bs=10 count=1 conv=fsync",
        // Python handles SIGINT, so it must get another signal. A shim would wait in a child.
        "exec /usr/bin/python3 -c 'import os; f = os.open(\"file\", os.O_WRONLY); os.write(f, b\"x\"); os.close(f)'",
        "exec ls directory",
    ];
    // Each has a directory of its own, or it would wait for the kernel's lock of the directory and
    // never reach the mount. Another mount fills them, so that the cache cannot answer.
    let for_each = |script| format!("for d in $(seq 0 {}); do {script}; done", scripts.len() - 1);
    let fill = for_each("mkdir -p $d/directory/entry; echo 1 > $d/file");
    Mount::of(&server.address(), &[]).sh(&fill).ok();
    let mount = Mount::of(&server.address(), &[]);
    mount.sh(&for_each("test -f $d/file")).ok();
    let mut waiting = Vec::new();
    server.process().signal(Signal::SIGSTOP);
    for (place, script) in scripts.into_iter().enumerate() {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("cd {place} && {script}")).current_dir(&*mount);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        waiting.push((script, command.spawn().expect("a shell")));
    }
    for (script, child) in &mut waiting {
        wait_until(&format!("{script} waits for the mount"), LIMIT, || {
            assert!(child.try_wait().expect("a state").is_none(), "{script} does not wait");
            waits_for_mount(child.id())
        });
    }
    for (place, (script, child)) in waiting.iter_mut().enumerate() {
        let signal = [Signal::SIGKILL, Signal::SIGTERM, Signal::SIGINT][place % 3];
        kill(Pid::from_raw(child.id() as i32), signal).expect("a running process");
        let ended = wait_for(AT_ONCE, || child.try_wait().expect("a state"));
        let status = ended.unwrap_or_else(|| panic!("{script} still runs after {signal}"));
        assert_eq!(status.signal(), Some(signal as i32), "{script}");
    }
    server.process().signal(Signal::SIGCONT);
    mount.sh("echo 3 > after; cat after").ok();
}

#[test]
fn slow_servers_do_not_interrupt_programs_without_a_signal() {
    let server = Znoded::start();
    let proxy = Proxy::of(&server.address());
    let mount = Mount::of(proxy.address(), &[]);
    proxy.delay(Duration::from_millis(60));
    // The groups precede the signals in /proc/PID/status.
    mount.sh("setpriv --groups $(seq -s, 100000 101000) mkdir many-groups").ok();
    // execve closes the file.
    let script = "import os; os.write(os.open('f', os.O_WRONLY | os.O_CREAT), b'x'); \
                  os.execvp('cat', ['cat', 'f'])";
    assert_eq!(mount.sh(&format!("python3 -c \"{script}\"")).ok(), "x");
}
