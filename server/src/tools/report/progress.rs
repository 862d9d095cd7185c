//! Progress bars for long operations; shown only on a terminal.

use std::io::Read;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A progress bar on standard error; hidden unless that is a terminal.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar that counts steps.
    pub(crate) fn new(what: &'static str, steps: usize) -> Progress {
        Progress::start(what, Some(steps as u64), "{msg} [{bar:30}] {pos}/{len} {elapsed}")
    }

    /// Creates a bar that counts bytes; `None` if the total is unknown.
    pub(crate) fn bytes(what: &'static str, length: Option<u64>) -> Progress {
        Progress::start(what, length, "{msg} [{bar:30}] {bytes}/{total_bytes} {elapsed}")
    }

    fn start(what: &'static str, length: Option<u64>, template: &str) -> Progress {
        // indicatif hides it unless standard error is a terminal.
        let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr());
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(what);
        Progress(bar)
    }

    pub(crate) fn advance(&self, length: u64) {
        self.0.inc(length);
    }

    /// Wraps a reader so that reading advances the bar.
    pub(crate) fn reading<R: Read>(&self, source: R) -> impl Read + use<R> {
        self.0.wrap_read(source)
    }

    pub(crate) fn step(&self) {
        self.0.inc(1);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
