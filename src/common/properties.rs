//! The only parser for the syntax of zoo.cfg: Java properties, as `java.util.Properties.load` reads them.
//! Knows no keys and does no I/O.
//!
//! Unlike Java, which assumes ISO-8859-1, it expects what [`decode`] reads: editors have written UTF-8
//! for decades.

use std::fmt;

pub use znodefs_client::text_file::decode;
use znodefs_client::text_file::{self, Undecodable};

/// One `key=value` pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// The line on which it starts.
    pub place: FileLine,
    pub key: String,
    /// Trimmed; may be empty.
    pub value: String,
}

/// A line of a file, shown as `zoo.cfg:7`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileLine {
    /// The path as the operator wrote it.
    pub file: String,
    /// Counted from 1.
    pub line: usize,
}

impl fmt::Display for FileLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A line that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("{0}: '{1}': expected four hexadecimal digits after \\u; write \\\\ for a backslash")]
    Escape(FileLine, String),
    #[error("{0}: {1}")]
    Encoding(FileLine, Undecodable),
}

const BLANK: [char; 3] = [' ', '\t', '\x0c'];

/// Parses all properties in order. `file` is the name for error messages.
///
/// Comments start with `#` or `!`; a key ends at the first `=`, `:` or white space without a
/// backslash before it; a backslash at the end of a line joins the next line to it.
pub fn parse(file: &str, text: &str) -> Result<Vec<Property>, SyntaxError> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = text.split('\n').map(|line| line.trim_start_matches(BLANK)).enumerate();
    let mut properties = Vec::new();
    while let Some((index, first)) = lines.next() {
        if first.starts_with(['#', '!']) {
            continue;
        }
        let mut whole = first.to_string();
        while continues(&whole) {
            whole.pop();
            match lines.next() {
                Some((_, next)) => whole.push_str(next),
                None => break,
            }
        }
        if whole.is_empty() {
            continue;
        }
        let place = FileLine { file: file.into(), line: index + 1 };
        text_file::check(&whole).map_err(|error| SyntaxError::Encoding(place.clone(), error))?;
        let (key, value) = split(&whole);
        let unescaped = |text| {
            let unescaped = unescape(text);
            unescaped.map_err(|text| SyntaxError::Escape(place.clone(), text))
        };
        let (key, value) = (unescaped(key)?, unescaped(value)?);
        // ZooKeeper trims both after Java has replaced the escapes.
        let (key, value) = (key.trim().into(), value.trim().into());
        properties.push(Property { place, key, value });
    }
    Ok(properties)
}

/// Returns the value that a key has in the end, unless that is empty. Like ZooKeeper, takes
/// `zookeeper.KEY` for `KEY`.
pub fn value<'a>(properties: &'a [Property], key: &str) -> Option<&'a str> {
    let is_it = |one: &&Property| one.key.strip_prefix("zookeeper.").unwrap_or(&one.key) == key;
    properties.iter().rfind(is_it).map(|one| one.value.as_str()).filter(|value| !value.is_empty())
}

/// Whether a line ends with a backslash that is not itself escaped.
pub fn continues(line: &str) -> bool {
    (line.len() - line.trim_end_matches('\\').len()) % 2 == 1
}

fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let ends_key = |c: char| {
        let ends = !escaped && (c == '=' || c == ':' || BLANK.contains(&c));
        escaped = !escaped && c == '\\';
        ends
    };
    let Some(end) = line.find(ends_key) else { return (line, "") };
    let rest = line[end..].trim_start_matches(BLANK);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (&line[..end], rest.trim_start_matches(BLANK))
}

/// Replaces the escapes of a key or value; the error is the malformed escape.
fn unescape(text: &str) -> Result<String, String> {
    // As UTF-16, because `\ud83d\ude00` is one character.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        let c = match c {
            '\\' => match rest.next() {
                None => break,
                Some('u') => {
                    let digits: String = rest.by_ref().take(4).collect();
                    let is_hex = digits.len() == 4 && digits.chars().all(|c| c.is_ascii_hexdigit());
                    match u16::from_str_radix(&digits, 16) {
                        Ok(unit) if is_hex => units.push(unit),
                        _ => return Err(format!("\\u{digits}")),
                    }
                    continue;
                }
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some(other) => other,
            },
            other => other,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    Ok(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(usize, String, String)> {
        let properties = parse("zoo.cfg", text).unwrap();
        properties.into_iter().map(|p| (p.place.line, p.key, p.value)).collect()
    }

    #[track_caller]
    fn reads(text: &str, expected: &[(usize, &str, &str)]) {
        let expected: Vec<_> =
            expected.iter().map(|(l, k, v)| (*l, k.to_string(), v.to_string())).collect();
        assert_eq!(pairs(text), expected, "{text:?}");
    }

    #[test]
    fn keys_values_comments_and_continuations_are_read() {
        let text = "# a comment \\\n\n tickTime = 2000 \n! more\ndataDir=/var/a b\nserver.1=h:1:2;3\n\
                    list=a,\\\n  b\nempty=\nlone\nx: y";
        reads(
            text,
            &[
                (3, "tickTime", "2000"),
                (5, "dataDir", "/var/a b"),
                (6, "server.1", "h:1:2;3"),
                (7, "list", "a,b"),
                (9, "empty", ""),
                (10, "lone", ""),
                (11, "x", "y"),
            ],
        );
    }

    #[test]
    fn keys_end_at_the_first_unescaped_separator() {
        for line in ["k=v", "k:v", "k v", "k\tv", "k = v", "k : v", "  k  v  ", "\x0ck=\x0cv"] {
            reads(line, &[(1, "k", "v")]);
        }
        reads("k==v", &[(1, "k", "=v")]);
        reads("k = : v", &[(1, "k", ": v")]);
        reads(r"a\=b\:c\ d=v", &[(1, "a=b:c d", "v")]);
        reads(r"a\\=v", &[(1, r"a\", "v")]);
    }

    #[test]
    fn escapes_are_replaced_as_in_java() {
        reads(r"server.1=zoo1\:2888\:3888", &[(1, "server.1", "zoo1:2888:3888")]);
        reads(r"dataDir=/var/zoo\ keeper", &[(1, "dataDir", "/var/zoo keeper")]);
        reads(r"dataDir=C:\\data", &[(1, "dataDir", r"C:\data")]);
        reads(r"a=x\ty\u00fc\ud83d\ude00\z", &[(1, "a", "x\tyü😀z")]);
        let error = parse("zoo.cfg", "a=1\nb=C:\\users").unwrap_err();
        assert!(error.to_string().starts_with(r"zoo.cfg:2: '\users': expected"), "{error}");
        assert!(parse("zoo.cfg", r"a=\u+123").is_err() && parse("zoo.cfg", r"a=\u12").is_err());
    }

    #[test]
    fn a_backslash_continues_a_line_unless_it_is_escaped_or_the_last() {
        reads("a=1\\\\\nb=2", &[(1, "a", "1\\"), (2, "b", "2")]);
        reads("a=1\\\n\nb=2", &[(1, "a", "1"), (3, "b", "2")]);
        reads("a=1,\\\n  # 2", &[(1, "a", "1,# 2")]);
        reads("a=1\nb=2\\", &[(1, "a", "1"), (2, "b", "2")]);
        reads("\\\n", &[]);
    }

    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        reads(&decode(b"# gr\xf6\xdfe\n! \xe4\na=1"), &[(3, "a", "1")]);
        let without_mark: Vec<u8> = "#\na=1".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [&b"a=1\ndataDir=/d\xe4t\xe4"[..], b"\na=1,\\\n# \xe4", &without_mark] {
            let error = parse("zoo.cfg", &decode(bytes)).unwrap_err();
            assert_eq!(error.to_string(), format!("zoo.cfg:2: {Undecodable}"));
        }
    }

    #[test]
    fn line_ends_and_encodings_do_not_change_the_result() {
        let text = "# größe\ntickTime=2000\ndataDir=/dätä\n";
        let expected = pairs(text);
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        let marked = |mark: &[u8], bytes: Vec<u8>| [mark, &bytes].concat();
        for bytes in [
            text.into(),
            marked(b"\xef\xbb\xbf", text.into()),
            marked(b"\xff\xfe", utf16(u16::to_le_bytes)),
            marked(b"\xfe\xff", utf16(u16::to_be_bytes)),
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "\r").into(),
        ] {
            assert_eq!(pairs(&decode(&bytes)), expected, "{bytes:?}");
        }
    }
}
