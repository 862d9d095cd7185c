//! Catches signals in long-running commands, and applies the default action of a caught signal.
//! [`policy`](super::policy) says what they mean while a job runs.

use std::future::poll_fn;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::task::Poll;

use nix::sys::signal::{
    SaFlags, SigAction, SigHandler, SigSet, SigmaskHow, Signal, kill, killpg, raise, sigaction,
};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork, getpgrp};
use tokio::signal::unix::{self, SignalKind};
use znodefs_common::program::is_ignored;

use crate::cli::failure::Failure;

/// Signals to pass on to the child command.
const FORWARDED: [Signal; 8] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
    Signal::SIGTSTP,
];

/// The signals that the caller ignores, of those whose action this process changes in any case.
static IGNORED_BY_CALLER: OnceLock<SigSet> = OnceLock::new();

/// Runs before `main`, since Rust's runtime ignores SIGPIPE and forgets its earlier action.
#[used]
#[unsafe(link_section = ".init_array")]
static NOTE_IGNORED: extern "C" fn() = {
    extern "C" fn note() {
        let changed = [Signal::SIGPIPE, Signal::SIGCONT].into_iter();
        let _ = IGNORED_BY_CALLER.set(changed.filter(|signal| is_ignored(*signal)).collect());
    }
    note
};

/// Ignores what the caller has ignored, just before a program is run. Async-signal-safe.
pub fn restore_ignored() {
    for signal in IGNORED_BY_CALLER.get().into_iter().flatten() {
        // SAFETY: SIG_IGN runs no handler.
        let _ = unsafe { nix::sys::signal::signal(signal, SigHandler::SigIgn) };
    }
}

pub struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// One more signal that ends the wait for a command's start.
    stop_signal: Option<Signal>,
}

impl Signals {
    /// Catches SIGCHLD, SIGCONT and the signals to pass on. Those that were ignored at startup, by
    /// nohup or a shell's `&`, stay ignored, here and in child commands.
    pub fn catch() -> Result<Signals, Failure> {
        let caught = FORWARDED.into_iter().filter(|signal| !is_ignored(*signal));
        let streams = caught.chain([Signal::SIGCONT, Signal::SIGCHLD]).map(stream);
        Ok(Signals { streams: streams.collect::<Result<_, _>>()?, stop_signal: None })
    }

    /// Catches the signal of `--stop-signal`, even if it was ignored at startup. Otherwise it could not
    /// stop a command that a script has started with `&`.
    pub fn catch_stop_signal(&mut self, signal: Option<Signal>) -> Result<(), Failure> {
        self.stop_signal = signal;
        if let Some(signal) = signal.filter(|signal| is_ignored(*signal)) {
            self.streams.insert(0, stream(signal)?);
        }
        Ok(())
    }

    /// Returns the next signal. Of several, SIGCONT and SIGCHLD come last, and equal ones are merged.
    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Returns the terminating signals that have arrived already.
    pub async fn pending_terminating(&mut self) -> Vec<Signal> {
        // The runtime learns of signals only while no task runs.
        tokio::task::yield_now().await;
        poll_fn(|context| {
            let streams = self.streams.iter_mut().filter(|(signal, _)| is_terminating(*signal));
            let arrived = streams.filter_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            Poll::Ready(arrived.collect())
        })
        .await
    }

    /// Returns the next terminating signal, while no child command is running.
    pub async fn next_terminating(&mut self) -> Signal {
        loop {
            match self.next().await {
                signal if is_terminating(signal) || Some(signal) == self.stop_signal => {
                    return signal;
                }
                Signal::SIGTSTP => stop(Signal::SIGTSTP),
                _ => {}
            }
        }
    }
}

fn stream(signal: Signal) -> Result<(Signal, unix::Signal), Failure> {
    let stream = unix::signal(SignalKind::from_raw(signal as i32))
        .map_err(|error| Failure::failed(format!("cannot catch {signal}: {error}")))?;
    Ok((signal, stream))
}

/// Parses the name of a signal that is passed on, and may ask a command to exit.
pub fn parse_stop_signal(text: &str) -> Result<Signal, &'static str> {
    let name = text.to_ascii_uppercase();
    let signal = format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name)).parse().ok();
    signal
        .filter(|signal| FORWARDED.contains(signal) && *signal != Signal::SIGTSTP)
        .ok_or("expected QUIT, HUP, INT, TERM, USR1, USR2 or WINCH")
}

pub fn is_terminating(signal: Signal) -> bool {
    matches!(signal, Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | Signal::SIGQUIT)
}

fn with_disposition(signal: Signal, handler: SigHandler, work: impl FnOnce()) {
    let action = SigAction::new(handler, SaFlags::empty(), SigSet::empty());
    // SAFETY: SIG_DFL and SIG_IGN run no handler, and the previous handler is restored below.
    let Ok(caught) = (unsafe { sigaction(signal, &action) }) else { return };
    work();
    // SAFETY: this handler was installed before.
    let _ = unsafe { sigaction(signal, &caught) };
}

/// Lets the terminating signals kill this process during a call that may wait for a mount.
pub fn interruptible<T>(call: impl FnOnce() -> T) -> T {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    let mut caught = Vec::new();
    for signal in FORWARDED {
        if is_terminating(signal) && !is_ignored(signal) {
            // SAFETY: SIG_DFL runs no handler, and the previous handler is restored below.
            caught.extend(unsafe { sigaction(signal, &default) }.map(|action| (signal, action)));
        }
    }
    let result = call();
    for (signal, action) in caught {
        // SAFETY: this handler was installed before.
        let _ = unsafe { sigaction(signal, &action) };
    }
    result
}

/// Stops this process as an uncaught stop signal would. Returns when it is continued, or at once in an
/// orphaned process group.
pub fn stop(signal: Signal) {
    with_disposition(signal, SigHandler::SigDfl, || {
        let _ = raise(signal);
    });
}

/// Like [`stop`], for our whole group. It is one call, so that no SIGCONT can come between the stops.
pub fn stop_own_group(signal: Signal) {
    with_disposition(signal, SigHandler::SigDfl, || {
        let _ = killpg(getpgrp(), signal);
    });
}

/// Returns whether no shell can continue our process group. No call tells that, so a child tries to stop.
pub fn is_group_orphaned() -> bool {
    let Ok(mask) = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK) else {
        return false;
    };
    // SAFETY: the child makes only async-signal-safe calls.
    let forked = unsafe { fork() };
    if let Ok(ForkResult::Child) = forked {
        let _ = SigSet::from(Signal::SIGTSTP).thread_unblock();
        stop(Signal::SIGTSTP);
        super::fork::exit();
    }
    let _ = mask.thread_set_mask();
    let Ok(ForkResult::Parent { child }) = forked else { return false };
    let status = waitpid(child, Some(WaitPidFlag::WUNTRACED));
    if let Ok(WaitStatus::Stopped(..)) = status {
        let _ = kill(child, Signal::SIGKILL);
    }
    matches!(status, Ok(WaitStatus::Exited(..)))
}

/// Sends a signal to the other processes of our group.
pub fn signal_own_group(signal: Signal) {
    with_disposition(signal, SigHandler::SigIgn, || {
        let _ = killpg(getpgrp(), signal);
    });
}

/// Dies of a signal, so that the parent process sees it in the wait status.
pub fn die_of(signal: Signal) -> ExitCode {
    // After SIGQUIT, our core dump would replace that of the job.
    let _ = nix::sys::prctl::set_dumpable(false);
    with_disposition(signal, SigHandler::SigDfl, || {
        let _ = raise(signal);
    });
    // Reached only if the signal is blocked, or is SIGWINCH.
    ExitCode::from(128 + signal as u8)
}
