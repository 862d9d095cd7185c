//! Output of the tools on standard output, with `say!`. Errors are reported by [`end`], so that a
//! tool that is changing files finishes even if its output is closed.
//!
//! The folder has the formats that several tools print.

pub(super) mod describe;
pub(super) mod progress;
pub(super) mod timestamp;

use std::fmt::Display;
use std::io;
use std::sync::OnceLock;

use znodefs_common::program::output;

use crate::error::tool::ToolError;

/// The first error when writing to standard output.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// Writes a line to standard output. Like `println!`, but does not panic.
macro_rules! say {
    ($($argument:tt)*) => { $crate::tools::report::line(format_args!($($argument)*)) };
}
pub(super) use say;

/// Writes one line unless an earlier write failed.
pub(crate) fn line(text: impl Display) {
    if FAILURE.get().is_none()
        && let Err(error) = output::print(format_args!("{text}\n"))
    {
        let _ = FAILURE.set(error);
    }
}

/// Reports an output error after a tool has finished. It is fatal if the output was the tool's only
/// purpose, and a warning otherwise.
pub(crate) fn end(is_output_only: bool) -> Result<(), ToolError> {
    let Some(error) = FAILURE.get() else { return Ok(()) };
    let error = ToolError::Output(io::Error::new(error.kind(), error.to_string()));
    if is_output_only {
        Err(error)
    } else {
        if error.code() != 0 {
            tracing::warn!(%error, "the command succeeded, but its output is incomplete");
        }
        Ok(())
    }
}
