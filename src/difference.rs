//! The differences between two texts, line by line. No I/O.

use std::ops::Range;
use std::time::{Duration, Instant};

use similar::DiffTag;
use similar::algorithms::{Capture, Compact, Replace, myers};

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
}
