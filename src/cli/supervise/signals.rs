//! Catches signals in long-running commands, and applies the default action of a caught signal.
//! Passing signals on to a child command is the job of [`child`](super::child).

use std::future::poll_fn;
use std::process::ExitCode;
use std::task::Poll;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, killpg, raise, sigaction};
use nix::unistd::getpgrp;
use tokio::signal::unix::{self, SignalKind};
use znodefs::program::is_ignored;

use crate::cli::failure::Failure;

/// Signals to pass on to the child command.
const FORWARDED: [Signal; 9] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
    Signal::SIGTSTP,
    Signal::SIGCONT,
];

pub struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Catches SIGCHLD and the signals to pass on. Signals that were ignored at startup, by nohup
    /// or a shell's `&`, stay ignored, here and in child commands.
    pub fn catch() -> Result<Signals, Failure> {
        let caught = FORWARDED.into_iter().filter(|signal| !is_ignored(*signal));
        let mut streams = Vec::new();
        for signal in caught.chain([Signal::SIGCHLD]) {
            let stream = unix::signal(SignalKind::from_raw(signal as i32))
                .map_err(|error| Failure::failed(format!("cannot catch {signal}: {error}")))?;
            streams.push((signal, stream));
        }
        Ok(Signals { streams })
    }

    /// Returns the next signal. The kernel merges equal signals that are pending at the same time.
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

    /// Returns a terminating signal that has arrived already, if there is one.
    pub async fn pending_terminating(&mut self) -> Option<Signal> {
        // The runtime learns of signals only while no task runs.
        tokio::task::yield_now().await;
        poll_fn(|context| {
            let streams = self.streams.iter_mut().filter(|(signal, _)| is_terminating(*signal));
            let mut arrived = streams.filter_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            Poll::Ready(arrived.next())
        })
        .await
    }

    /// Returns the next terminating signal, while no child command is running.
    pub async fn next_terminating(&mut self) -> Signal {
        loop {
            match self.next().await {
                signal if is_terminating(signal) => return signal,
                Signal::SIGTSTP => stop(Signal::SIGTSTP),
                _ => {}
            }
        }
    }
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

/// Stops our process group as an uncaught stop signal from the terminal would. Returns when
/// continued, or at once in an orphaned process group, which nothing could continue.
pub fn stop(signal: Signal) {
    signal_own_group(signal);
    with_disposition(signal, SigHandler::SigDfl, || {
        let _ = raise(signal);
    });
}

/// Sends a signal to the other processes of our group.
pub fn signal_own_group(signal: Signal) {
    with_disposition(signal, SigHandler::SigIgn, || {
        let _ = killpg(getpgrp(), signal);
    });
}

/// Dies of a signal, so that the parent process sees it in the wait status.
pub fn die_of(signal: Signal) -> ExitCode {
    with_disposition(signal, SigHandler::SigDfl, || {
        let _ = raise(signal);
    });
    // Reached only if the signal is blocked.
    ExitCode::from(128 + signal as u8)
}
