//! Reads the lines of an input file as editors on any system save them: UTF-8, or UTF-16 with a
//! byte order mark, and LF or CRLF. Skips empty lines and comments.

use std::io::{self, BufRead, Read};

/// A problem in an input file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct LineError {
    pub line: usize,
    pub reason: String,
}

/// Decodes a code unit of UTF-16 in one byte order.
type ByteOrder = fn([u8; 2]) -> u16;

pub struct Lines<R> {
    input: R,
    length_max: usize,
    number: usize,
    /// `None` for UTF-8.
    utf16: Option<ByteOrder>,
}

impl<R: BufRead> Lines<R> {
    /// Accepts lines that are long enough for a quoted value of `value_length_max` bytes.
    pub fn new(input: R, value_length_max: usize) -> Lines<R> {
        let length_max = value_length_max.saturating_mul(r"\u0000".len() + 1);
        Lines { input, length_max, number: 0, utf16: None }
    }

    /// Returns the length of the longest text that can stand for a value.
    pub fn length_max(&self) -> usize {
        self.length_max
    }

    /// Returns the number of the last line read, from 1.
    pub fn number(&self) -> usize {
        self.number.max(1)
    }

    /// Returns an error in the last line read.
    pub fn error(&self, reason: impl Into<String>) -> LineError {
        LineError { line: self.number(), reason: reason.into() }
    }

    /// Returns the next line without its end; `None` at the end of the input.
    pub fn next_line(&mut self) -> Result<Option<String>, LineError> {
        loop {
            let read = self.read_line();
            let read = read
                .map_err(|error| LineError { line: self.number + 1, reason: error.to_string() })?;
            if read.is_empty() {
                return Ok(None);
            }
            self.number += 1;
            let line = match read.strip_prefix('\u{feff}') {
                Some(rest) if self.number == 1 => rest,
                _ => &read,
            };
            let line = line.strip_suffix('\n').unwrap_or(line);
            let line = line.strip_suffix('\r').unwrap_or(line);
            if line.trim_start().starts_with(|first| first != '#') {
                return Ok(Some(line.into()));
            }
        }
    }

    fn read_line(&mut self) -> io::Result<String> {
        if self.number == 0 {
            // Neither byte occurs in UTF-8.
            self.utf16 = match self.input.fill_buf()?.first() {
                Some(0xff) => Some(u16::from_le_bytes),
                Some(0xfe) => Some(u16::from_be_bytes),
                _ => None,
            };
        }
        let mut input = (&mut self.input).take(self.length_max as u64);
        let text = match self.utf16 {
            None => {
                let mut bytes = Vec::new();
                input.read_until(b'\n', &mut bytes)?;
                String::from_utf8(bytes).ok()
            }
            Some(decode) => {
                let mut units = Vec::new();
                let mut unit = [0; 2];
                while units.last() != Some(&b'\n'.into()) && !input.fill_buf()?.is_empty() {
                    input.read_exact(&mut unit)?;
                    units.push(decode(unit));
                }
                String::from_utf16(&units).ok()
            }
        };
        if input.limit() == 0 {
            return Err(io::Error::other("line too long"));
        }
        text.ok_or_else(|| io::Error::other("invalid UTF-8 (write binary data as base64)"))
    }
}
