//! Hands the terminal to a command and takes it back, as a shell with job control does with its
//! jobs.

use std::fs::File;
use std::io::IsTerminal;
use std::sync::Arc;

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

/// The controlling terminal.
pub struct Terminal {
    file: Arc<File>,
    /// The command's process group is in the foreground.
    is_given: bool,
    /// The command gets the terminal whenever we are in the foreground.
    is_wanted: bool,
}

impl Terminal {
    /// Opens the controlling terminal; `None` if the process has none.
    pub fn open() -> Option<Terminal> {
        let file = File::options().read(true).write(true).open("/dev/tty").ok()?;
        // In a pipeline, another program of our process group may be interactive. It keeps the
        // terminal until the command tries to use it.
        let is_wanted = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        Some(Terminal { file: Arc::new(file), is_given: false, is_wanted })
    }

    /// Returns whether our process group is in the foreground.
    pub fn is_ours(&self) -> bool {
        tcgetpgrp(&self.file) == Ok(getpgrp())
    }

    /// Returns the descriptor that a new command passes to [`claim_foreground`], if it should have
    /// the terminal. The terminal then counts as given.
    pub fn hand_over_at_start(&mut self) -> Option<Arc<File>> {
        self.is_given = self.is_wanted && self.is_ours();
        self.is_given.then(|| self.file.clone())
    }

    pub fn is_given(&self) -> bool {
        self.is_given
    }

    /// Moves the command's process group to the foreground, if ours is there now.
    pub fn hand_over(&mut self, group: Pid) {
        if self.is_ours() {
            self.is_wanted = true;
            self.is_given = set_foreground(&self.file, group).is_ok();
        }
    }

    pub fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Moves our process group back to the foreground.
    pub fn take_back(&mut self) {
        if std::mem::take(&mut self.is_given) {
            // On failure, the shell takes the terminal back itself.
            let _ = set_foreground(&self.file, getpgrp());
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.take_back();
    }
}

/// Moves a process group to the foreground; works from the background too.
fn set_foreground(terminal: &File, group: Pid) -> nix::Result<()> {
    without_stopping(|| tcsetpgrp(terminal, group))
}

/// Moves the calling process's group to the foreground. Async-signal-safe, for a child between fork
/// and exec.
pub fn claim_foreground(terminal: &File) -> nix::Result<()> {
    set_foreground(terminal, getpgrp())
}

/// Blocks SIGTTOU during `work`: it would stop a background process that sets the foreground group.
fn without_stopping<T>(work: impl FnOnce() -> T) -> T {
    let mut blocked = SigSet::empty();
    blocked.add(Signal::SIGTTOU);
    let before = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = work();
    if let Ok(before) = before {
        let _ = before.thread_set_mask();
    }
    result
}
