//! Validates and splits znode paths. No I/O.
//!
//! Paths are plain `&str`. Programs validate them once, on input; all other functions here expect a
//! valid path.

#[doc(hidden)]
pub mod clients;
pub mod condition;
#[doc(hidden)]
pub mod key_sessions;
#[doc(hidden)]
pub mod report;

/// The znode that holds the configuration of the ensemble.
#[doc(hidden)]
pub const CONFIG_PATH: &str = "/zookeeper/config";

/// An extension of `znoded`: in a multi, a check of a znode with this name succeeds, and the creation
/// that follows it first raises its parent's counter of sequential names to the checked version.
#[doc(hidden)]
pub const COUNTER_NAME: &str = ".znodefs-counter";

/// The highest value to which [`COUNTER_NAME`] raises a counter, so that no client can use it up.
#[doc(hidden)]
pub const RAISED_COUNTER_MAX: i32 = 1 << 29;

/// The name of the ephemeral child that keeps a lock directory from being empty while it is held.
#[doc(hidden)]
pub const HOLDER_NAME: &str = ".znodefs-holder";

/// An invalid znode path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid path '{path}': {reason}")]
pub struct PathError {
    /// The invalid path.
    pub path: String,
    /// The reason why it is invalid.
    pub reason: &'static str,
}

/// Validates a znode path by the rules of `PathUtils.validatePath`: absolute, without a trailing
/// slash, without empty, `.` or `..` components, and without control, private-use and special
/// characters. ZooKeeper checks UTF-16 code units, so characters above U+FFFF are invalid too, as
/// surrogates.
pub fn validate(path: &str) -> Result<(), PathError> {
    match invalid_reason(path) {
        None => Ok(()),
        Some(reason) => Err(PathError { path: path.to_string(), reason }),
    }
}

fn invalid_reason(path: &str) -> Option<&'static str> {
    if path.is_empty() {
        return Some("must not be empty");
    }
    if !path.starts_with('/') {
        return Some("must start with /");
    }
    if path == "/" {
        return None;
    }
    if path.ends_with('/') {
        return Some("must not end with /");
    }
    for component in components(path) {
        match component {
            b"" => return Some("must not have an empty component"),
            b"." | b".." => return Some("must not have . or .. as a component"),
            _ => {}
        }
    }
    if path.bytes().any(|byte| !(0x20..0x7f).contains(&byte)) && path.chars().any(is_forbidden) {
        return Some("contains a character that is not allowed in znode names");
    }
    None
}

/// Returns whether a character is not allowed in the name of a znode.
pub fn is_forbidden(character: char) -> bool {
    matches!(character as u32,
        0x00..=0x1f | 0x7f..=0x9f | 0xd800..=0xf8ff | 0xfff0..=0xffff | 0x1_0000..)
}

/// Removes redundant slashes, as left by shell completion: `/a//b/` becomes `/a/b`.
pub fn clean(path: &str) -> String {
    let mut cleaned = String::with_capacity(path.len());
    for character in path.chars() {
        if character != '/' || !cleaned.ends_with('/') {
            cleaned.push(character);
        }
    }
    if cleaned.len() > 1 && cleaned.ends_with('/') {
        cleaned.pop();
    }
    cleaned
}

/// Returns the path of the parent; `None` for the root.
pub fn parent(path: &str) -> Option<&str> {
    if path == "/" {
        return None;
    }
    match path.rfind('/')? {
        0 => Some("/"),
        slash => Some(&path[..slash]),
    }
}

/// Returns the last component; empty for the root.
pub fn name(path: &str) -> &str {
    path.rfind('/').map_or(path, |slash| &path[slash + 1..])
}

/// Returns the components of a path; none for the root. Accepts any string that starts with a
/// slash.
#[inline]
pub fn components(path: &str) -> impl Iterator<Item = &[u8]> {
    let inner = path.as_bytes().get(1..).unwrap_or_default();
    // `str::split` calls memchr and memcmp for each component, which is slow for short names.
    inner.split(|byte| *byte == b'/').skip(usize::from(inner.is_empty()))
}

/// Returns the path of the child `name` of `parent`.
pub fn join(parent: &str, name: &str) -> String {
    let mut path = String::with_capacity(parent.len() + 1 + name.len());
    if parent != "/" {
        path.push_str(parent);
    }
    path.push('/');
    path.push_str(name);
    path
}

/// Returns whether `path` is `ancestor` or a descendant of it.
pub fn is_within(path: &str, ancestor: &str) -> bool {
    if ancestor == "/" {
        return true;
    }
    path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns a path and its ancestors.
#[doc(hidden)]
pub fn ancestry(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| parent(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_paths_are_accepted() {
        for path in ["/", "/a", "/a/b.c", "/..a", "/a/...", "/ü", "/\u{a0}", "/a b"] {
            assert_eq!(validate(path), Ok(()), "{path}");
        }
    }

    #[test]
    fn invalid_paths_are_rejected() {
        for path in ["", "a", "/a/", "//", "/a//b", "/.", "/a/..", "/a\0", "/\u{1f}", "/\u{7f}"] {
            assert!(validate(path).is_err(), "{path:?}");
        }
        for path in ["/\u{9f}", "/\u{f000}", "/\u{fff0}", "/\u{1f600}"] {
            assert!(validate(path).is_err(), "{path:?}");
        }
    }

    #[test]
    fn redundant_slashes_are_removed() {
        for (path, cleaned) in
            [("/", "/"), ("//", "/"), ("/a/", "/a"), ("//a///b//", "/a/b"), ("a/", "a"), ("", "")]
        {
            assert_eq!(clean(path), cleaned, "{path:?}");
        }
    }

    #[test]
    fn paths_are_split_and_joined() {
        assert_eq!(parent("/"), None);
        assert_eq!(parent("/a"), Some("/"));
        assert_eq!(parent("/a/b"), Some("/a"));
        assert_eq!(name("/a/b"), "b");
        assert_eq!(name("/"), "");
        assert_eq!(join("/", "a"), "/a");
        assert_eq!(join("/a", "b"), "/a/b");
        assert!(is_within("/a/b", "/a") && is_within("/a", "/a") && is_within("/a", "/"));
        assert!(!is_within("/ab", "/a"));
    }
}
