//! Unescapes the fields of proc_pid_mountinfo(5), which `procfs_core` leaves escaped, and recognizes
//! dead mounts.

use nix::errno::Errno;

/// Returns whether calls fail with this error on a FUSE mount whose process has died. The guard
/// replaces such a mount with one whose `INIT` is never answered, and Linux 7.2 reports that with
/// `ECONNREFUSED`.
#[doc(hidden)]
pub fn is_of_dead_mount(errno: Errno) -> bool {
    matches!(errno, Errno::ENOTCONN | Errno::ECONNREFUSED)
}

/// The kernel escapes spaces, tabs, newlines and backslashes as three octal digits.
pub fn unescape_bytes(word: &[u8]) -> Vec<u8> {
    let mut parts = word.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        bytes.extend(rest);
    }
    bytes
}

/// Like [`unescape_bytes`], for text.
pub fn unescape(word: &str) -> String {
    String::from_utf8_lossy(&unescape_bytes(word.as_bytes())).into_owned()
}
