//! Writes to standard output. Unlike `print!`, these functions do not panic if that fails.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use znodefs_wire::escape;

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

/// Hides a password in the argument that a usage error repeats.
pub fn without_password(mut error: clap::Error) -> clap::Error {
    let option = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    // Without its scheme, a credential cannot be recognized.
    let is_credential = option.is_some_and(|option| option.starts_with("--auth "));
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
    {
        let Some(ContextValue::String(text)) = error.get(kind) else { continue };
        let is_secret = is_credential && kind == ContextKind::InvalidValue && !text.is_empty();
        let shown = if is_secret { "***".into() } else { escape::without_password(text) };
        error.insert(kind, ContextValue::String(shown));
    }
    error
}

/// Prints clap's help, version or usage error, and returns the exit code.
pub fn print_usage(program: &str, error: clap::Error) -> ExitCode {
    let error = without_password(error);
    match error.print() {
        Err(failure) if failure.kind() != ErrorKind::BrokenPipe && !error.use_stderr() => {
            message(format_args!("{program}: cannot write to standard output: {failure}"));
            ExitCode::FAILURE
        }
        _ => ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)),
    }
}
