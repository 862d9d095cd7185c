//! Signals in an outage that is shorter than the session timeout.

use std::time::Duration;

use nix::sys::signal::Signal;
use znodefs_tests::{Background, Proxy};

use super::Host;

/// Ends an outage once the mount has had time to fail a call. The mount does not report that it
/// has ignored a signal, so there is no condition to wait for.
fn mend_later(link: &Proxy) {
    std::thread::sleep(Duration::from_secs(1));
    link.mend();
}

/// Starts Python with a handler for `signal`. It runs `before` at once, and `call` after
/// [`Host::go_on`]. `flock` is the C library's, since Python's own retries after EINTR.
fn python(host: &Host, signal: Signal, before: &str, call: &str) -> Background {
    let program = host.start(&format!(
        "exec python3 -Iuc \"import ctypes, os, signal; from fcntl import LOCK_EX, LOCK_UN; \
         flock = ctypes.CDLL(None).flock; \
         signal.signal(signal.{signal}, lambda *_: print('handled')); \
         {before}; print('prepared'); input(); {call}\" < <(cd /; stand_by >&2; echo)"
    ));
    program.wait_for("prepared");
    program
}

const LOCK: &str = "f = os.open('d/a', 0); flock(f, LOCK_EX)";
const UNLOCK: &str = "exit(flock(f, LOCK_UN))";

/// A daemon that is asked to stop must finish its work, even if a replica is restarting.
#[test]
fn a_handled_signal_does_not_interrupt_a_call() {
    let host = Host::new("timeout=40", "mkdir x y; touch x/pid y/old");
    let mut programs = [
        (Signal::SIGTERM, "os.stat('x/pid')", "os.unlink('x/pid')"),
        (Signal::SIGALRM, "os.stat('y/old')", "os.rename('y/old', 'y/new')"),
        (Signal::SIGINT, LOCK, UNLOCK),
        (Signal::SIGQUIT, "pass", "os.stat('e/b')"),
    ]
    .map(|(signal, before, call)| (python(&host, signal, before, call), signal));
    host.cut();
    host.go_on();
    // `rename` and `stat` are in a lookup, which counts only after its first attempt.
    host.has_waiting(2);
    for (program, signal) in &mut programs {
        program.process().signal(*signal);
    }
    mend_later(&host.link);
    for (program, _) in &mut programs {
        assert_eq!(program.code(), 0, "{}", program.process().log_text());
        program.wait_for("handled");
    }
    assert_eq!(host.mount.sh("flock -n d/a echo [xy]/*").ok(), "y/new\n");
}

#[test]
fn a_handled_signal_does_not_interrupt_a_call_after_a_take_over() {
    let mut host = Host::new("timeout=40", ":");
    let mut program = python(&host, Signal::SIGTERM, LOCK, UNLOCK);
    host.cut();
    assert!(host.mount.try_take_over(&["-o", &host.options, host.link.address()]));
    host.go_on();
    host.has_waiting(1);
    program.process().signal(Signal::SIGTERM);
    mend_later(&host.link);
    assert_eq!(program.code(), 0);
}

/// While a handled signal is pending, the kernel does not turn a fatal one into SIGKILL.
#[test]
fn a_fatal_signal_cancels_a_change_at_once_even_after_a_handled_one() {
    let host = Host::new("timeout=40", ":");
    let mut removal = python(&host, Signal::SIGALRM, "os.stat('d/a')", "os.unlink('d/a')");
    host.cut();
    host.go_on();
    host.has_waiting(1);
    removal.process().signal(Signal::SIGALRM);
    removal.process().signal(Signal::SIGTERM);
    host.has_waiting(0);
    assert_eq!(removal.code(), 143);
    host.link.mend();
    host.mount.sh("sync -d .; test -e d/a").ok();
}

#[test]
fn a_handled_signal_interrupts_the_wait_for_the_first_connection() {
    let host = Host::new("early,timeout=40", ":");
    let mut program = host.start("trap 'echo handled' TERM; test -e e/b; :");
    host.has_waiting(1);
    program.process().signal(Signal::SIGTERM);
    program.wait_for("handled");
}
