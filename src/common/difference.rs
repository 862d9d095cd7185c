//! The differences between two texts, line by line. No I/O.

use std::ops::Range;
use std::time::{Duration, Instant};

use similar::DiffTag;
use similar::algorithms::{Capture, Compact, Replace, myers};
use znodefs_client::escape;
use znodefs_wire::Acl;

/// After this time the search ends with differences that are correct, but not the fewest.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
/// In texts with more lines, each difference is preceded by its place.
const SHORT_LINES_MAX: usize = 10;

/// Returns the indexes of the lines in `old` and of those that replace them in `new`, in order.
#[allow(clippy::disallowed_methods, reason = "`similar` reads the real clock")]
pub fn changed_ranges(
    old: &[impl AsRef<str>],
    new: &[impl AsRef<str>],
) -> Vec<(Range<usize>, Range<usize>)> {
    let old: Vec<&str> = old.iter().map(AsRef::as_ref).collect();
    let new: Vec<&str> = new.iter().map(AsRef::as_ref).collect();
    // The crate's shorter entry points would compile all of its algorithms.
    let mut hook = Compact::new(Replace::new(Capture::new()), &old, &new);
    let deadline = Some(Instant::now() + SEARCH_TIME_MAX);
    let Ok(()) = myers::diff_deadline(&mut hook, &old, 0..old.len(), &new, 0..new.len(), deadline);
    let operations = hook.into_inner().into_inner().into_ops();
    let changes = operations.iter().filter(|operation| operation.tag() != DiffTag::Equal);
    changes.map(|operation| (operation.old_range(), operation.new_range())).collect()
}

/// Returns the lines to remove from `old`, each after `-`, and those to add, each after `+`. In a
/// long text, a line such as `@@ line 7` precedes each group. The lines are not escaped.
pub fn changed_lines(old: &[impl AsRef<str>], new: &[impl AsRef<str>]) -> Vec<String> {
    let mut lines = Vec::new();
    for (removed, added) in changed_ranges(old, new) {
        if old.len() > SHORT_LINES_MAX {
            lines.push(format!("@@ line {}", removed.start + 1));
        }
        lines.extend(old[removed].iter().map(|line| format!("-{}", line.as_ref())));
        lines.extend(new[added].iter().map(|line| format!("+{}", line.as_ref())));
    }
    lines
}

/// Returns the differences between two values, as lines that are safe on a terminal.
pub fn of_values(old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<String> {
    let mut changed = changed_lines(&lines(old), &lines(new));
    if changed.is_empty() && old.unwrap_or_default() != new.unwrap_or_default() {
        changed.push("@@ only the ends of lines differ".to_owned());
    } else if let (Some(old @ [_, ..]), Some(new @ [_, ..])) = (old, new)
        && has_crlf(old) != has_crlf(new)
    {
        changed.push("@@ the ends of lines differ too".to_owned());
    }
    changed
}

/// Like [`of_values`], for two ACLs. Leaves out password hashes.
pub fn of_acls(old: &[Acl], new: &[Acl]) -> Vec<String> {
    let text = |acl| escape::whole(Acl::format_list(&Acl::without_hashes(acl))).to_string();
    vec![format!("-acl {}", text(old)), format!("+acl {}", text(new))]
}

fn has_crlf(value: &[u8]) -> bool {
    str::from_utf8(value).is_ok_and(|text| text.contains("\r\n"))
}

fn lines(value: Option<&[u8]>) -> Vec<String> {
    let value = value.unwrap_or_default();
    match std::str::from_utf8(value) {
        Ok(text) => text.lines().map(|line| escape::whole(line).to_string()).collect(),
        Err(_) => {
            let checksum = crc32fast::hash(value);
            vec![format!("(binary, {} bytes, CRC-32 {checksum:08x})", value.len())]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_lines_are_listed() {
        let old: Vec<String> = (1..=200).map(|number| number.to_string()).collect();
        let mut new = old.clone();
        new[0] = "first".into();
        new.pop();
        assert_eq!(changed_lines(&old, &new), ["@@ line 1", "-1", "+first", "@@ line 200", "-200"]);
        assert_eq!(changed_lines(&["a", "b"], &["b", "c"]), ["-a", "+c"]);
        assert!(changed_lines(&old, &old).is_empty());
    }

    #[test]
    fn every_difference_is_visible_and_harmless() {
        let of = |old: &[u8], new: &[u8]| of_values(Some(old), Some(new));
        assert_eq!(of(b"a\nb\n", b"a\n\x1b[2J\n"), ["-b", "+\\u{1b}[2J"]);
        assert_eq!(of(b"a\n", b"a").len(), 1);
        assert_eq!(of(b"\xff", b"\xfe").len(), 2);
        assert_eq!(of(b"a\r\nb\r\n", b"a\nc\n").len(), 3);
        assert!(of(b"a", b"a").is_empty());
    }
}
