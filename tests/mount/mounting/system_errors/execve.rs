//! Programs call execve(2) with open files of the mount, which the kernel closes inside that call.
//! On some kernels, reads of `/proc` wait for the call meanwhile: `scripts/campaigns/test-kernels`
//! runs these tests there.

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Feature, Mount, Server, Znoded, binary, wait_for, wait_until};

use crate::{LIMIT, Place, processes};

/// Scripts that call exec with a file that has `FD_CLOEXEC`, and what `f` holds afterwards. dash
/// keeps such a copy of its output during a redirection.
const SCRIPTS: [(&str, &str); 5] = [
    ("dash -c 'echo start; exec /bin/echo end 2>&1' >> f 2>&1", "start\nend\n"),
    ("dash -c 'exec > f 2>&1; echo start; exec /bin/echo end 2>&1'", "start\nend\n"),
    (
        r#"python3 -IS -c 'import fcntl, os
f = open("f", "w"); fcntl.flock(f, fcntl.LOCK_EX); os.execv("/bin/true", ["true"])'"#,
        "",
    ),
    (
        r#"python3 -IS -c 'import os
f = open("f", "w"); f.write("pid"); f.flush(); os.execv("/bin/true", ["true"])'"#,
        "pid",
    ),
    (r#"perl -e 'open(F, "+>>", "f"); flock(F, 2); syswrite(F, "pid"); exec "/bin/true"'"#, "pid"),
];

#[test]
fn programs_call_exec_with_open_files() {
    let server = Znoded::start();
    for options in ["soft", "hard"] {
        let mount = Mount::of(&server.address(), &["-o", options]);
        for (script, expected) in SCRIPTS {
            let script = format!("rm -f f; {script}");
            assert_eq!(Background::start(&mount, &script).code(), 0, "{script}");
            assert_eq!(mount.sh("cat f").ok(), expected, "{script}");
        }
    }
}

/// Stops the mount, whose PID is the argument, until a job is in a write and its parent in execve(2).
const EXEC_DURING_A_WRITE: &str = "
import fcntl, os, signal, sys, time
def wait_until(pid, states):
    while not any('State:\t' + state in open(f'/proc/{pid}/status').read() for state in states):
        time.sleep(0.01)
mount, parent = int(sys.argv[1]), os.getpid()
fcntl.flock(os.open('lock', os.O_RDONLY | os.O_CREAT), fcntl.LOCK_EX)
log = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)
os.write(log, b'parent ')
os.kill(mount, signal.SIGSTOP)
wait_until(mount, 'T')
job = os.fork()
if job == 0:
    os.write(log, b'job')
    os._exit(0)
wait_until(job, 'S')
if os.fork() == 0:
    wait_until(parent, 'SD')
    os.kill(mount, signal.SIGCONT)
    os._exit(0)
os.execv('/bin/true', ['true'])";

/// The kernel keeps the log's inode locked during the job's write, for which the mount looks at the
/// job's parent. The parent's close of the log needs that lock.
#[test]
fn a_holder_calls_exec_while_its_job_writes_to_the_same_log() {
    let server = Znoded::start();
    let mut mount = Mount::of(&server.address(), &[]);
    let program = EXEC_DURING_A_WRITE.replace('\'', "\"");
    let script = format!("exec python3 -IS -c '{program}' {}", mount.process().pid());
    assert_eq!(Background::start(&mount, &script).code(), 0);
    // The job has inherited the lock.
    assert_eq!(mount.sh("flock lock cat log").ok(), "parent job");
}

#[test]
fn a_container_names_a_process_while_another_hangs_in_exec() {
    if !Feature::PidNamespaces.is_available() {
        return;
    }
    let server = Znoded::start();
    let [mount, mut hung] = [(); 2].map(|()| Mount::of(&server.address(), &[]));
    let program = r#"exec python3 -uIS -c 'import os, signal
f = open("f", "w"); f.write("x"); f.flush()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); print("open")
signal.sigwait([signal.SIGUSR1]); os.execv("/bin/true", ["true"])'"#;
    let mut program = Background::start(&hung, program);
    program.wait_for("open");
    hung.process().signal(Signal::SIGSTOP);
    let pid = program.process().pid();
    let read = |name| std::fs::read(format!("/proc/{pid}/{name}")).unwrap();
    let line = read("cmdline");
    program.process().signal(Signal::SIGUSR1);
    // Some kernels close its files before they replace its command line.
    let has_left = || read("cmdline") != line || read("wchan") == b"request_wait_answer";
    let is_in_execve = wait_for(LIMIT, || has_left().then_some(())).is_some();

    // Not an ancestor, so the mount must search for it.
    let script = "exec unshare -pf --mount-proc sh -c 'sleep 1000 & mkdir x@pid=$!'";
    let status = Background::start(&mount, script).process().wait(LIMIT);
    hung.process().signal(Signal::SIGCONT);
    assert!(is_in_execve);
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
}

/// Shows on any kernel that the mount would not wait for the caller.
#[test]
fn a_close_reads_only_what_does_not_wait_for_exec() {
    if !Feature::Tracing.is_available() {
        return;
    }
    let server = Znoded::start();
    let place = Place::new();
    let mount = format!(
        "exec strace -f -y -o trace -e trace=openat,readlink,readlinkat,kcmp {} -f {} {}",
        binary("znode-mount").display(),
        server.address(),
        place.mountpoint.display()
    );
    let mut mount = Background::start(&place.directory, &mount);
    mount.process().wait_for_log("mounted ");

    // The files stand for the three kinds of closes that look at the caller's descriptors.
    let program = r#"exec python3 -u -c 'import os, signal
unwritten = open("mnt/unwritten", "w")
written = open("mnt/written", "w"); written.write("x"); written.flush()
output = os.open("mnt/output", os.O_WRONLY | os.O_CREAT); saved = os.dup(1)
os.dup2(output, 1); os.close(output); os.write(1, b"x"); os.dup(1); os.dup2(saved, 1)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); print("open")
signal.sigwait([signal.SIGUSR1]); os.execv("/bin/true", ["true"])'"#;
    let mut program = Background::start(&place.directory, program);
    program.wait_for("open");
    let trace = || std::fs::read_to_string(place.directory.join("trace")).unwrap();
    let before = trace().len();
    program.process().signal(Signal::SIGUSR1);
    assert_eq!(program.code(), 0);

    place.sh("umount $MNT").ok();
    wait_until("the mount has ended", LIMIT, || {
        processes("znode-mount", &place.mountpoint).is_empty()
    });
    assert_eq!(mount.code(), 0);
    let trace = trace();
    let caller = format!("/proc/{}/", program.process().pid());
    let is_about_caller = |line: &&str| line.contains(&caller) || line.contains("kcmp(");
    let reads: Vec<_> = trace[before..].lines().filter(is_about_caller).collect();
    assert!(reads.iter().any(|line| line.contains("/fdinfo/")), "{reads:#?}");
    for read in reads {
        let waits = ["readlink", "kcmp(", "/stat\"", "/syscall\"", "/environ\"", "/wchan\""];
        assert!(!waits.iter().any(|call| read.contains(call)), "{read}");
    }
}
