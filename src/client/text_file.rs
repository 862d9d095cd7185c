//! Decodes the files that people write, such as settings, credentials and certificates. No I/O.
//!
//! Bytes that do not decode must do no harm in a comment. So [`decode`] accepts everything, and a
//! parser [checks](check) the parts that it uses.

/// The text had bytes that do not decode. The message never quotes it, since it may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid bytes for UTF-8 (save the file as UTF-8, or as UTF-16 with a byte order mark)")]
pub struct Undecodable;

/// Decodes UTF-8, or UTF-16 with a byte order mark. Invalid bytes become U+FFFD.
pub fn decode(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Fails if a part of a decoded file had invalid bytes. NUL is one, since no text has it.
pub fn check(part: &str) -> Result<(), Undecodable> {
    if part.contains([char::REPLACEMENT_CHARACTER, '\0']) { Err(Undecodable) } else { Ok(()) }
}

/// Checks each line that does not begin with one of the marks of `comments`. The error names it.
pub fn check_lines(text: &str, comments: &[char]) -> Result<(), String> {
    for (number, line) in (1..).zip(text.lines()) {
        if !line.trim_start().starts_with(comments) {
            check(line).map_err(|error| format!("line {number}: {error}"))?;
        }
    }
    Ok(())
}
