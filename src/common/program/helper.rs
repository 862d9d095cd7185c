//! Helper processes: the same program, started again with an `argv[0]` that selects another `main`.

use std::ffi::{CStr, OsStr};
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// A kind of helper process.
#[derive(Clone, Copy)]
pub struct Helper {
    /// Its `argv[0]`.
    pub title: &'static str,
    /// Its name in ps(1), which would otherwise be `exe`.
    pub name: &'static CStr,
}

/// The parent of a job of `znode`, which adopts its orphans. Its name lacks "znode", so that `pkill
/// znode` leaves it to end the job.
pub const JOB_KEEPER: Helper = Helper { title: "job-keeper", name: c"job-keeper" };

impl Helper {
    /// Returns the command that starts it, in a directory that keeps no mount busy.
    pub fn command(self) -> Command {
        // This path also works after an upgrade has replaced the program.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(self.title).current_dir("/");
        command
    }

    /// Returns whether a process with this `argv[0]` is such a helper.
    pub fn is_selected(self, program: &OsStr) -> bool {
        program == self.title
    }

    /// Names this process, and closes all descriptors but the standard streams: inherited ones may
    /// be locks and pipes. The process must not have opened anything yet.
    pub fn enter(self) {
        let _ = nix::sys::prctl::set_name(self.name);
        let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        // Collect first, since the listing has a descriptor itself.
        let numbers: Vec<RawFd> =
            entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        for number in numbers.into_iter().filter(|number| *number > libc::STDERR_FILENO) {
            // SAFETY: nothing in this process owns a descriptor yet.
            unsafe { libc::close(number) };
        }
    }
}
