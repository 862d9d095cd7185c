//! Starts the mount process in the background and reports to its parent whether the mount works.
//!
//! The process must fork before it starts threads. The parent waits for the status and message of
//! its child on a pipe.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::ExitCode;

use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, dup2_stderr, dup2_stdin, dup2_stdout, fork, pipe2, setsid};
use znodefs_common::program::log::{self, LogEnd, LogOptions, LogTarget};
use znodefs_common::program::output;

/// The result of [`into_background`].
pub(crate) enum ForkedProcess {
    /// The original process, which exits with this status.
    Parent(ExitCode),
    /// The background process, which mounts.
    Child(Readiness),
}

/// Reports the result of the start, once.
pub(crate) struct Readiness {
    /// The pipe to the parent; `None` in the foreground.
    pipe: Option<File>,
    program: String,
}

impl Readiness {
    /// Creates a reporter for a process that stays in the foreground.
    pub(crate) fn foreground(program: &str) -> Readiness {
        Readiness { pipe: None, program: program.to_owned() }
    }

    /// Reports that the mount works, with a text for standard output, and detaches from the
    /// terminal.
    ///
    /// # Errors
    ///
    /// The parent has exited. The caller should unmount then.
    pub(crate) fn ready(self, text: &str) -> io::Result<()> {
        let Some(mut pipe) = self.pipe else {
            // The mount works even if standard output is closed.
            let _ = output::print(text);
            return Ok(());
        };
        // Leave the process group only now: until the mount is ready, autofs admits only the
        // automounter's group.
        setsid()?;
        // From here on, the mount outlives its parent.
        nix::sys::prctl::set_pdeathsig(None)?;
        pipe.write_all(format!("0\n{text}").as_bytes())?;
        dup2_stderr(open_null()?)?;
        Ok(())
    }

    /// Reports that the mount failed. `reason` is one line without the program name.
    pub(crate) fn failed(self, reason: &str) -> ExitCode {
        let message = format!("{}: {reason}", self.program);
        match self.pipe {
            // Ignore errors: the parent may have exited.
            Some(mut pipe) => drop(pipe.write_all(format!("1\n{message}\n").as_bytes())),
            None => log::message(message),
        }
        ExitCode::from(1)
    }
}

pub(super) fn start_logging(target: &LogTarget, verbosity: u8) -> io::Result<LogEnd> {
    let level = ["info", "debug", "trace"][usize::from(verbosity.min(2))];
    // fuser logs every unmount as a warning.
    let filter = &format!("{level},fuser=error");
    log::start(&LogOptions { program: c"znode-mount", target, filter, shows_module: verbosity > 0 })
}

/// Forks. The child works in `/` without standard input and output. Until it has reported that it
/// is ready, it stays in its parent's process group and dies with its parent.
pub(crate) fn into_background(program: &str) -> io::Result<ForkedProcess> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
    let parent = Pid::this();
    // SAFETY: the process has only one thread, so the child may continue normally.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => {
            drop(writer);
            Ok(ForkedProcess::Parent(wait_for_verdict(File::from(reader), child, program)))
        }
        ForkResult::Child => {
            drop(reader);
            settle_in_background(&writer, parent)?;
            let pipe = Some(File::from(writer));
            Ok(ForkedProcess::Child(Readiness { pipe, program: program.to_owned() }))
        }
    }
}

fn settle_in_background(pipe: &OwnedFd, parent: Pid) -> io::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?;
    if nix::unistd::getppid() != parent {
        return Err(io::Error::other("the parent process has exited"));
    }
    std::env::set_current_dir("/")?;
    dup2_stdin(open_null()?)?;
    dup2_stdout(open_null()?)?;
    // Close inherited descriptors, which may be locks and pipes.
    let kept = pipe.as_raw_fd().unsigned_abs();
    // SAFETY: this process uses only standard streams and the pipe so far.
    unsafe {
        if kept > 3 {
            libc::close_range(3, kept - 1, 0);
        }
        libc::close_range(kept + 1, libc::c_uint::MAX, 0);
    }
    Ok(())
}

fn open_null() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/null")
}

/// Reads the child's report, prints its text and returns the exit status.
fn wait_for_verdict(mut pipe: File, child: Pid, program: &str) -> ExitCode {
    let mut verdict = String::new();
    // A read error counts as an empty report: the child has died.
    let _ = pipe.read_to_string(&mut verdict);
    match verdict.split_once('\n') {
        Some(("0", text)) => {
            // The mount works even if standard output is closed.
            let _ = output::print(text);
            ExitCode::SUCCESS
        }
        Some((_, text)) => {
            log::message(text.trim_end());
            // Wait until the child has cleaned up, so that the user can retry at once.
            let _ = waitpid(child, None);
            ExitCode::from(1)
        }
        None => {
            let how = match waitpid(child, None) {
                Ok(WaitStatus::Signaled(_, signal, _)) => format!("was killed by {signal}"),
                Ok(WaitStatus::Exited(_, status)) => format!("exited with status {status}"),
                _ => String::from("exited"),
            };
            log::message(format_args!(
                "{program}: the background process {how} before the mount was ready (use -f to see \
                 its log)"
            ));
            ExitCode::from(1)
        }
    }
}
