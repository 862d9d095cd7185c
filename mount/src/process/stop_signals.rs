//! The signals that stop a mount, and the timeouts for the steps of a shutdown.

use std::io;
use std::time::Duration;

use nix::sys::signal::{SigHandler, Signal};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use znodefs_common::program::is_ignored;

/// The timeout of each shutdown step.
pub(super) const STOP_STEP_LIMIT: Duration = Duration::from_secs(5);

pub(super) async fn within_limit<T>(what: &str, step: impl Future<Output = T>) {
    if tokio::time::timeout(STOP_STEP_LIMIT, step).await.is_err() {
        tracing::warn!(step = what, timeout = ?STOP_STEP_LIMIT, "shutdown step timed out");
    }
}

pub(crate) struct StopSignals {
    terminate: SignalStream,
    interrupt: SignalStream,
    /// SIGHUP. Handled only in the foreground, where it means that the terminal was closed.
    hangup: Option<SignalStream>,
}

impl StopSignals {
    /// Handles the signals from now on. Without `foreground`, SIGHUP is ignored.
    pub(crate) fn new(foreground: bool) -> io::Result<StopSignals> {
        let hangup = if foreground && !is_ignored(Signal::SIGHUP) {
            Some(signal(SignalKind::hangup())?)
        } else {
            // SAFETY: ignoring a signal installs no handler.
            unsafe { nix::sys::signal::signal(Signal::SIGHUP, SigHandler::SigIgn)? };
            None
        };
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup,
        })
    }

    /// Waits for the next signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hangup => "SIGHUP",
        }
    }
}
