//! Shows the progress of a run with many seeds: a bar on a terminal, or a line per minute in a log.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The interval between lines in a log.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The progress on standard error.
pub struct Progress {
    bar: ProgressBar,
    started: Instant,
    report_at: Mutex<Instant>,
}

#[allow(clippy::disallowed_methods, reason = "shows progress in real time")]
impl Progress {
    /// Starts with no finished seeds.
    pub fn new(seeds: u64) -> Progress {
        let target = ProgressDrawTarget::stderr();
        let bar = ProgressBar::with_draw_target(Some(seeds), target);
        let template = "[{bar:30}] {pos}/{len} seeds {elapsed}, {eta} left {msg}";
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        let started = Instant::now();
        Progress { bar, started, report_at: Mutex::new(started + REPORT_INTERVAL) }
    }

    /// Counts a finished seed. `failed` is the number of failures so far.
    pub fn step(&self, failed: u64) {
        self.bar.inc(1);
        if failed > 0 {
            self.bar.set_message(format!("{failed} failed"));
        }
        let (Ok(mut report_at), true) = (self.report_at.lock(), self.bar.is_hidden()) else {
            return;
        };
        let now = Instant::now();
        if now < *report_at {
            return;
        }
        *report_at = now + REPORT_INTERVAL;
        let (done, seeds) = (self.bar.position(), self.bar.length().unwrap_or_default());
        let seconds = self.started.elapsed().as_secs_f64();
        let minutes_left = seconds * seeds.saturating_sub(done) as f64 / done as f64 / 60.0;
        eprintln!("{done} of {seeds} seeds, {failed} failed, {minutes_left:.0} min left");
    }

    /// Prints a line on standard output, above the bar.
    pub fn say(&self, text: &str) {
        self.bar.suspend(|| println!("{text}"));
    }

    /// Removes the bar, and returns the number of seeds and the time in seconds.
    pub fn finish(self) -> (u64, f64) {
        let seeds = self.bar.position();
        self.bar.finish_and_clear();
        (seeds, self.started.elapsed().as_secs_f64())
    }
}
