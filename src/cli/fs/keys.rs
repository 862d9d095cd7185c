//! The keys of `znode fs flock --once` in the lock's file: one per line, the oldest first. No I/O.

use znodefs_client::text_file;

/// The oldest keys are dropped from a list that exceeds both limits.
const LIST_LENGTH_MAX: usize = 64 * 1024;
const KEYS_KEPT_MIN: usize = 100;

const KEY_LENGTH_MAX: usize = 1000;

/// Rejects the empty key too, which a failed `$(…)` would leave.
pub fn parse(text: &str) -> Result<String, String> {
    if text.is_empty() || !fits_a_line(text) {
        return Err(format!("expected 1 to {KEY_LENGTH_MAX} bytes, without control characters"));
    }
    if text.starts_with(SCRIPT_MARK) {
        return Err(format!("must not begin with '{SCRIPT_MARK}', as a script does"));
    }
    Ok(text.into())
}

const SCRIPT_MARK: &str = "#!";

fn fits_a_line(text: &str) -> bool {
    text.len() <= KEY_LENGTH_MAX && !text.contains(char::is_control)
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a list of keys, so --once would damage it (lock another file, such as JOB.lock)")]
pub struct NotAKeyList;

pub struct Keys(Vec<String>);

impl Keys {
    /// Accepts what editors add: a byte order mark, CRLF and trailing blanks.
    pub fn read(content: &[u8]) -> Result<Keys, NotAKeyList> {
        let text = text_file::decode(content);
        // A key may have the character that stands for invalid bytes.
        let is_text = std::str::from_utf8(content).is_ok() || text_file::check(&text).is_ok();
        let lines = text.lines().filter(|line| !line.is_empty());
        let is_list = lines.clone().all(|line| fits_a_line(line.trim_end()));
        if !is_text || !is_list || text.starts_with(SCRIPT_MARK) {
            return Err(NotAKeyList);
        }
        Ok(Keys(lines.map(String::from).collect()))
    }

    pub fn contains(&self, key: &str) -> bool {
        // A key that begins with U+FEFF loses it in the first line, as a byte order mark.
        let key = key.trim_start_matches('\u{feff}');
        let lines = self.0.iter().map(|line| line.trim_start_matches('\u{feff}'));
        lines.filter_map(|line| line.strip_prefix(key)).any(|rest| rest.trim_end().is_empty())
    }

    /// Returns the content with one more key, and without those that are too old.
    pub fn with(mut self, key: &str) -> Vec<u8> {
        self.0.push(key.into());
        let mut length = 0;
        let fitting = self.0.iter().rev().take_while(|key| {
            length += key.len() + 1;
            length <= LIST_LENGTH_MAX
        });
        let dropped = self.0.len().saturating_sub(fitting.count().max(KEYS_KEPT_MIN));
        (self.0[dropped..].join("\n") + "\n").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(content: &[u8]) -> Keys {
        Keys::read(content).unwrap()
    }

    #[test]
    fn as_many_keys_as_fit_are_kept_and_never_fewer_than_a_hundred() {
        for (width, count) in [(15, 4096), (1000, 100)] {
            let key = |number: usize| format!("{number:0width$}");
            let full: String = (0..count).map(|number| key(number) + "\n").collect();
            let kept = keys(&keys(full.as_bytes()).with(&key(count)));
            assert!(!kept.contains(&key(0)));
            assert!(kept.contains(&key(1)) && kept.contains(&key(count)));
        }
    }

    #[test]
    fn only_a_whole_line_is_a_key() {
        assert!(!keys(b"v42\n").contains("v4") && !keys(b"v42\n").contains("42"));
        assert!(!keys(b"v4\n").contains("v4 ") && keys(b"v4 \n").contains("v4 "));
        assert_eq!(keys(b"v1\n\nv2").with("v3"), b"v1\nv2\nv3\n");
        assert!(parse("").is_err() && parse("a\nb").is_err() && parse("#!").is_err());
    }

    #[test]
    fn an_editor_changes_no_key() {
        let utf16 = b"\xff\xfea\0\r\0\n\0b\0";
        for content in [&b"a\r\nb\r\n"[..], b"\xef\xbb\xbfa\nb", b"a \t\nb  \r", utf16] {
            let kept = keys(&keys(content).with("c"));
            assert!(["a", "b", "c"].iter().all(|key| kept.contains(key)), "{content:?}");
        }
    }

    #[test]
    fn scripts_and_binary_files_are_no_lists() {
        let long = [b'x'; KEY_LENGTH_MAX + 1];
        for content in [&b"#!/bin/sh\njob\n"[..], b"\x7fELF\0", b"\x89PNG", b"a:\n\tb\n", &long] {
            assert_eq!(Keys::read(content).err(), Some(NotAKeyList), "{content:?}");
        }
    }
}
