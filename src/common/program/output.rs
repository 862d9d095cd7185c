//! Writes to standard output. Unlike `print!`, these functions do not panic if that fails.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use super::log::message;

/// Writes text to standard output and flushes it.
///
/// # Errors
/// The system's error; [`ErrorKind::BrokenPipe`] if the reader has closed the pipe.
pub fn print(text: impl Display) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    write!(stdout, "{text}")?;
    stdout.flush()
}

/// Writes the output of a command and returns the exit code. Reports a failure and returns 1,
/// except if the reader has closed the pipe, as `head` does.
pub fn print_result(program: &str, text: impl Display) -> ExitCode {
    match print(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            message(format_args!("{program}: cannot write to standard output: {error}"));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Prints clap's help, version or usage error, and returns the exit code.
pub fn print_usage(program: &str, error: &clap::Error) -> ExitCode {
    match error.print() {
        Err(failure) if failure.kind() != ErrorKind::BrokenPipe && !error.use_stderr() => {
            message(format_args!("{program}: cannot write to standard output: {failure}"));
            ExitCode::FAILURE
        }
        _ => ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)),
    }
}
