//! The destinations of log lines: standard error, a file or syslog. Writing may block; only the log
//! thread does it.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::syslog::{Facility, LogFlags, Priority, Severity, openlog, syslog};
use tracing::Level;

use super::{LogTarget, open_log_file, stderr_is_journal};

pub(super) struct Line {
    pub level: Level,
    pub text: Vec<u8>,
}

pub(super) struct LogSink {
    output: Destination,
    /// The last line was only partly written, for example because the disk was full. The next line
    /// must start with a newline.
    is_torn: bool,
}

enum Destination {
    StandardError,
    /// Standard error connected to journald, which takes the priority from a prefix of each line.
    Journal,
    Syslog,
    File(File, PathBuf),
}

impl LogSink {
    pub(crate) fn open(target: &LogTarget, program: &'static CStr) -> io::Result<LogSink> {
        let output = match target {
            LogTarget::StandardError if stderr_is_journal() => Destination::Journal,
            LogTarget::StandardError => Destination::StandardError,
            LogTarget::Syslog => {
                openlog(Some(program), LogFlags::LOG_PID, Facility::LOG_DAEMON)?;
                Destination::Syslog
            }
            LogTarget::File(path) => Destination::File(open_log_file(path)?, path.clone()),
        };
        Ok(LogSink { output, is_torn: false })
    }

    /// Opens the file again if it was renamed or deleted, as logrotate does.
    pub(crate) fn reopen_if_moved(&mut self) {
        let Destination::File(file, path) = &mut self.output else { return };
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        let opened = file.metadata().map(identity);
        let named = std::fs::metadata(&*path).map(identity);
        if opened.ok() != named.ok()
            && let Ok(reopened) = open_log_file(path)
        {
            *file = reopened;
            self.is_torn = false;
        }
    }

    pub(crate) fn write_line(&mut self, line: &Line) -> Result<(), Errno> {
        let stderr = io::stderr();
        let descriptor = match &self.output {
            // Bypass the lock of the standard library, since other threads may wait for it.
            Destination::StandardError | Destination::Journal => stderr.as_fd(),
            Destination::File(file, _) => file.as_fd(),
            Destination::Syslog => {
                let priority = Priority::new(severity(line.level), Facility::LOG_DAEMON);
                return syslog(priority, &*String::from_utf8_lossy(line.text.trim_ascii_end()));
            }
        };
        if self.is_torn {
            write_all(descriptor, b"\n").map_err(|(errno, _)| errno)?;
            self.is_torn = false;
        }
        let text = match self.output {
            Destination::Journal => &with_priority(line),
            _ => &line.text,
        };
        write_all(descriptor, text).map_err(|(errno, written)| {
            self.is_torn = written > 0 && !self.output.remove_end(written);
            errno
        })
    }
}

impl Destination {
    /// Removes the last bytes written to a file, unless another process has appended more. Returns
    /// whether they are gone.
    fn remove_end(&self, length: usize) -> bool {
        let Destination::File(file, _) = self else { return false };
        let mut at = file;
        let length = length as u64;
        at.stream_position().is_ok_and(|end| {
            file.metadata().is_ok_and(|metadata| metadata.len() == end)
                && file.set_len(end - length).is_ok()
        })
    }
}

/// Writes all bytes. An error includes the number of bytes written before it.
fn write_all(descriptor: BorrowedFd<'_>, bytes: &[u8]) -> Result<(), (Errno, usize)> {
    let mut written = 0;
    while written < bytes.len() {
        match nix::unistd::write(descriptor, &bytes[written..]) {
            Ok(0) => return Err((Errno::ENOSPC, written)),
            Ok(count) => written += count,
            Err(Errno::EINTR) => {}
            // Another process that shares the pipe or terminal may have made it non-blocking.
            Err(Errno::EAGAIN) => {
                let mut writable = [PollFd::new(descriptor, PollFlags::POLLOUT)];
                let _ = poll(&mut writable, PollTimeout::NONE);
            }
            Err(errno) => return Err((errno, written)),
        }
    }
    Ok(())
}

/// Adds the prefix of sd-daemon(3).
fn with_priority(line: &Line) -> Vec<u8> {
    let prefix = format!("<{}>", severity(line.level) as i32);
    let lines = line.text.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|text| [prefix.as_bytes(), text].concat()).collect()
}

fn severity(level: Level) -> Severity {
    match level {
        Level::ERROR => Severity::LOG_ERR,
        Level::WARN => Severity::LOG_WARNING,
        Level::INFO => Severity::LOG_INFO,
        _ => Severity::LOG_DEBUG,
    }
}
