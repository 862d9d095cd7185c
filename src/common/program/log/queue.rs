//! The queue between the program and the log thread. Adding a line never blocks; if the queue is
//! full, the line is dropped and counted.
//!
//! `tracing-appender` is not used because it panics if its thread cannot be started, prints to
//! standard output if the reader stalls, and does not count lines that could not be written.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;
use tracing::callsite::Identifier;
use tracing::{Level, Metadata};

use super::limit::Limiter;
use super::sink::{Line, LogSink};

/// The capacity of the queue in bytes.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// The number of lines that one place in the source may log per window.
const LINES_PER_WINDOW: u32 = 20;
const WINDOW: Duration = Duration::from_secs(10);

/// The name of the log itself.
pub(super) const LOG: &str = "log";

pub(super) struct LogQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
    /// Completed when the thread runs.
    pub(super) running: Once,
    started: Instant,
    /// `log`, or the name of another file with lines.
    name: &'static str,
}

struct QueueState {
    lines: VecDeque<Line>,
    /// The total length of `lines` in bytes.
    length: usize,
    /// The log thread is writing lines that it has taken.
    is_writing: bool,
    /// The number of lines dropped since the last report.
    lost: u64,
    limiter: Limiter<Identifier>,
}

impl std::fmt::Debug for LogQueue {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("LogQueue").finish_non_exhaustive()
    }
}

impl LogQueue {
    /// Starts the thread that writes to `sink`, for the rest of the process.
    pub(crate) fn start(sink: LogSink, name: &'static str) -> io::Result<Arc<LogQueue>> {
        let state = QueueState {
            lines: VecDeque::new(),
            length: 0,
            is_writing: false,
            lost: 0,
            limiter: Limiter::new(LINES_PER_WINDOW, WINDOW),
        };
        let queue = Arc::new(LogQueue {
            state: Mutex::new(state),
            changed: Condvar::new(),
            running: Once::new(),
            started: now(),
            name,
        });
        let thread_queue = Arc::clone(&queue);
        std::thread::Builder::new().name(name.replace(' ', "-")).spawn(move || {
            // Other threads handle signals. Blocking SIGTTOU lets a background job write to its
            // terminal instead of being stopped.
            let _ = SigSet::all().thread_block();
            thread_queue.running.call_once(|| {});
            thread_queue.write(sink)
        })?;
        Ok(queue)
    }

    /// Returns whether this place in the source may log another line. Debug and trace lines are not
    /// limited, since the operator asked for them.
    pub(crate) fn admits(&self, metadata: &Metadata<'_>) -> bool {
        if *metadata.level() > Level::INFO || metadata.name() == super::NEVER_SUPPRESSED {
            return true;
        }
        let now = self.started.elapsed();
        let mut state = self.lock();
        let had_suppressed = state.limiter.has_suppressed();
        let admits = state.limiter.admits(metadata.callsite(), now);
        if !had_suppressed && !admits {
            // Wake the log thread, which reports the count when the window ends.
            self.changed.notify_all();
        }
        admits
    }

    /// Adds a line, including its newline.
    pub(crate) fn push(&self, level: Level, text: Vec<u8>) {
        let mut state = self.lock();
        if state.length + text.len() > QUEUED_BYTES_MAX {
            state.lost += 1;
            return;
        }
        state.length += text.len();
        state.lines.push_back(Line { level, text });
        drop(state);
        self.changed.notify_all();
    }

    /// Waits until all lines are written, up to `timeout`.
    pub(crate) fn flush(&self, timeout: Duration) {
        let is_pending = |state: &mut QueueState| state.is_writing || !state.lines.is_empty();
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, is_pending);
        drop(waited);
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, mut sink: LogSink) {
        let name = self.name;
        loop {
            let lines = self.take();
            sink.reopen_if_moved();
            for line in lines {
                let written = sink.write_line(&line);
                let mut state = self.lock();
                match written {
                    Err(error) => {
                        state.lost += 1;
                        let is_first = state.lost == 1;
                        drop(state);
                        if is_first && name != LOG {
                            tracing::error!(
                                %error, "cannot write to the {name}, its lines are lost"
                            );
                        }
                    }
                    Ok(()) => {
                        let lost = std::mem::take(&mut state.lost);
                        drop(state);
                        if lost > 0 {
                            tracing::warn!(
                                lines = lost,
                                "{name} lines lost: cannot write to the {name}"
                            );
                        }
                    }
                }
            }
            self.report_suppressed();
        }
    }

    /// Waits for lines and takes all of them. Returns none when a report of suppressed lines may be
    /// due.
    fn take(&self) -> VecDeque<Line> {
        let mut state = self.lock();
        state.is_writing = false;
        self.changed.notify_all();
        while state.lines.is_empty() {
            if !state.limiter.has_suppressed() {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let waited = self.changed.wait_timeout(state, WINDOW);
            let (after, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            state = after;
            if timeout.timed_out() {
                break;
            }
        }
        state.is_writing = true;
        state.length = 0;
        std::mem::take(&mut state.lines)
    }

    fn report_suppressed(&self) {
        let report = {
            let now = self.started.elapsed();
            self.lock().limiter.take_report(now)
        };
        for (place, lines) in report {
            let place = place.0.metadata();
            let (file, line) = (place.file().unwrap_or("unknown"), place.line().unwrap_or(0));
            let place = format_args!("{file}:{line}");
            tracing::warn!(lines, %place, "suppressed repeated log lines");
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "log rate limits use real time")]
fn now() -> Instant {
    Instant::now()
}
