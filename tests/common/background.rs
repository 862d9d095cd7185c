//! Background commands in the directory of a mount, and their output.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::{Directory, Process, Shell, wait_for};

/// The timeout for events that should happen immediately.
const SOON: Duration = Duration::from_secs(20);

/// A bash script that runs until it ends or the test does.
pub struct Background {
    process: Process,
    _directory: Directory,
}

impl Background {
    /// Starts a script with the working directory `place`. If its last command starts with `exec`,
    /// that becomes the process.
    pub fn start(place: &Path, script: &str) -> Background {
        Background::spawn(Command::new("bash").current_dir(place), script)
    }

    /// Like [`Background::start`], with the directory, environment and user of a shell.
    pub fn in_shell(shell: &Shell, script: &str) -> Background {
        Background::spawn(shell.prepare(&mut Command::new("bash")), script)
    }

    fn spawn(bash: &mut Command, script: &str) -> Background {
        let directory = Directory::new();
        let process = Process::spawn(bash.arg("-c").arg(script), &directory.join("output"));
        Background { process, _directory: directory }
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Returns whether it has printed this line.
    pub fn has_said(&self, line: &str) -> bool {
        self.process.log_text().lines().any(|said| said == line)
    }

    /// Waits until it has printed this line.
    #[track_caller]
    pub fn wait_for(&self, line: &str) {
        if wait_for(SOON, || self.has_said(line).then_some(())).is_none() {
            panic!("not within {SOON:?}: '{line}' in:\n{}", self.process.log_text());
        }
    }

    /// Waits until it exits, and returns its exit code, or 128 + N for signal N.
    #[track_caller]
    pub fn code(&mut self) -> i32 {
        use std::os::unix::process::ExitStatusExt;
        let status = self.process.wait(SOON);
        let status = status.unwrap_or_else(|| panic!("still runs: {}", self.process.log_text()));
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
    }
}
