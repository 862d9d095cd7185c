//! Escapes and truncates untrusted text from clients, peers and files for logs and terminals. No
//! I/O.

use std::fmt::{self, Display, Write};

/// The maximum length of the output of [`foreign`] in characters.
pub const FOREIGN_LENGTH_MAX: usize = 100;

/// Formats untrusted text: escapes control characters and truncates to 100 characters.
pub fn foreign(text: impl Display) -> impl Display {
    fmt::from_fn(move |out| {
        let mut escaper = Escaper::new(out, FOREIGN_LENGTH_MAX);
        write!(escaper, "{text}")
    })
}

/// Formats untrusted text of any length: escapes control characters.
pub fn whole(text: impl Display) -> impl Display {
    fmt::from_fn(move |out| write!(Escaper::new(out, usize::MAX), "{text}"))
}

/// Returns a rejected argument without the parts in which users put a password: what precedes the
/// `@` of `user:password@host`, and what follows the scheme of a credential or of an ACL entry.
pub fn without_password(text: &str) -> String {
    if text.trim_start_matches('.').starts_with('/') {
        return text.into();
    }
    let mut start = 0;
    for entry in text.split([',', '=', ' ', '\t', '\n']) {
        if let Some((scheme, _)) = entry.split_once(':')
            && (["digest", "sasl"].contains(&scheme)
                || scheme.to_lowercase().starts_with("digest-sha"))
        {
            return format!("{}:***", &text[..start + scheme.len()]);
        }
        start += entry.len() + 1;
    }
    match text.rsplit_once('@') {
        Some((user, host)) if user.contains(':') && !user.contains("x509:") => {
            format!("***@{host}")
        }
        _ => text.into(),
    }
}

/// Escapes the control characters that JSON allows in strings. The value stays the same.
pub fn json(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        // Those below the space are escaped already, or are white space between values.
        if character > ' ' && is_unsafe(character) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// A writer that escapes control characters and truncates the text.
pub struct Escaper<'a> {
    out: &'a mut dyn Write,
    /// The number of characters that still fit.
    remaining: usize,
    is_truncated: bool,
}

impl<'a> Escaper<'a> {
    /// Creates a writer that passes at most `length_max` characters of the original text to `out`.
    pub fn new(out: &'a mut dyn Write, length_max: usize) -> Escaper<'a> {
        Escaper { out, remaining: length_max, is_truncated: false }
    }
}

impl Write for Escaper<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        // The start of the text that is not written yet and needs no escaping.
        let mut start = 0;
        for (position, character) in text.char_indices() {
            if self.remaining == 0 {
                self.out.write_str(&text[start..position])?;
                // Write the ellipsis only once.
                return if std::mem::replace(&mut self.is_truncated, true) {
                    Ok(())
                } else {
                    self.out.write_str("…")
                };
            }
            self.remaining -= 1;
            if is_unsafe(character) {
                self.out.write_str(&text[start..position])?;
                write!(self.out, "{}", character.escape_default())?;
                start = position + character.len_utf8();
            }
        }
        self.out.write_str(&text[start..])
    }
}

/// Returns whether a character can forge lines, control a terminal or change the direction of text.
pub fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let text = "a\nb\r\x1b[2J\x07\u{9b}31m\u{202e}c\u{2028}d é";
        let shown = foreign(text).to_string();
        assert_eq!(shown, r"a\nb\r\u{1b}[2J\u{7}\u{9b}31m\u{202e}c\u{2028}d é");
    }

    #[test]
    fn long_text_is_truncated_once() {
        let whole = "é".repeat(FOREIGN_LENGTH_MAX);
        assert_eq!(foreign(&whole).to_string(), whole);
        assert_eq!(foreign(format!("{whole}x")).to_string(), format!("{whole}…"));
        let mut out = String::new();
        let mut escaper = Escaper::new(&mut out, 3);
        for part in ["ab", "", "cd", "ef"] {
            escaper.write_str(part).unwrap();
        }
        assert_eq!(out, "abc…");
    }

    #[test]
    fn json_keeps_its_lines_and_loses_its_control_characters() {
        assert_eq!(json("[\n\"\u{9b}é\u{2028}\"]"), "[\n\"\\u009bé\\u2028\"]");
    }

    #[test]
    fn a_password_is_hidden_and_other_text_stays() {
        for (text, shown) in [
            ("zk://bob:p@/,w@a:1/app", "***@a:1/app"),
            ("digest:bob:p@ss", "digest:***"),
            ("digest-SHA-256:bob:secret", "digest-SHA-256:***"),
            ("bob:secret@zk-sasl:2181", "***@zk-sasl:2181"),
            ("world:anyone:r,digest:bob:secret:r", "world:anyone:r,digest:***"),
            ("world:anyone:r, digest:bob:secret", "world:anyone:r, digest:***"),
            ("auth=digest-sha256:bob:secret", "auth=digest-sha256:***"),
            (".bob:secret@a:x", "***@a:x"),
            ("sasl:secret", "sasl:***"),
            ("a:1,b:x/app", "a:1,b:x/app"),
            ("bob@host", "bob@host"),
            ("digest-zk1:218x,zk-sasl:1/digest:a", "digest-zk1:218x,zk-sasl:1/digest:a"),
            ("--digest-algorithm", "--digest-algorithm"),
            ("./secrets/digest:prod", "./secrets/digest:prod"),
            ("x509:bob@example.com:rx", "x509:bob@example.com:rx"),
            ("/digest:a/b@c/", "/digest:a/b@c/"),
        ] {
            assert_eq!(without_password(text), shown);
        }
    }
}
