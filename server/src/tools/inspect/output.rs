//! Writes results as text or as JSON lines.

use std::io::{self, BufWriter, Stdout, Write};

use serde_json::Value;
use znodefs_client::escape;

use crate::error::tool::ToolError;

/// Buffered standard output in one of two formats.
pub(crate) struct Output {
    writer: BufWriter<Stdout>,
    is_json: bool,
}

impl Output {
    pub(crate) fn new(is_json: bool) -> Output {
        Output { writer: BufWriter::new(io::stdout()), is_json }
    }

    /// Writes one result; calls only the closure for the selected format.
    pub(crate) fn item(
        &mut self,
        json: impl FnOnce() -> Value,
        text: impl FnOnce() -> String,
    ) -> Result<(), ToolError> {
        if self.is_json {
            writeln!(self.writer, "{}", escape::json(&json().to_string()))?;
        } else {
            writeln!(self.writer, "{}", text())?;
        }
        Ok(())
    }

    /// Writes a line that JSON output omits.
    pub(crate) fn text(&mut self, text: impl FnOnce() -> String) -> Result<(), ToolError> {
        if !self.is_json {
            writeln!(self.writer, "{}", text())?;
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), ToolError> {
        Ok(self.writer.flush()?)
    }
}
