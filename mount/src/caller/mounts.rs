//! The mounts of this process's namespace, from `/proc/self/mountinfo`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MountEntry {
    pub mountpoint: PathBuf,
    /// The type, such as `fuse.znodefs`.
    pub kind: String,
    /// The source, such as the server list.
    pub source_name: String,
}

/// Returns the mounts at exactly `path`, the top one first. `path` must be canonical.
pub(crate) fn mounts_at(path: &Path) -> impl Iterator<Item = MountEntry> {
    let text = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let entries = parse(&String::from_utf8_lossy(&text));
    entries.into_iter().rev().filter(move |entry| entry.mountpoint == path)
}

/// Parses the lines of proc_pid_mountinfo(5), and ignores invalid ones.
fn parse(text: &str) -> Vec<MountEntry> {
    let entry = |line: &str| {
        let (place, kind) = line.split_once(" - ")?;
        let mut kind_words = kind.split(' ');
        Some(MountEntry {
            mountpoint: OsString::from_vec(unescape(place.split(' ').nth(4)?)).into(),
            kind: kind_words.next()?.to_owned(),
            source_name: String::from_utf8_lossy(&unescape(kind_words.next()?)).into_owned(),
        })
    };
    text.lines().filter_map(entry).collect()
}

/// The kernel escapes spaces, tabs, newlines and backslashes as three octal digits.
fn unescape(word: &str) -> Vec<u8> {
    let mut parts = word.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.extend(u8::from_str_radix(digits, 8).into_iter().chain(rest.bytes()));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_is_parsed_with_escapes_and_optional_fields() {
        let text = "36 35 98:0 /mnt1 /mnt\\040two rw,noatime master:1 shared:7 - ext4 /dev/root rw\n\
                    nonsense\n\
                    41 36 0:52 / /tree rw,nosuid - fuse.znodefs a:1,b:2/x\\134y rw,user_id=0\n";
        let entries = parse(text);
        assert_eq!(entries.len(), 2);
        assert_eq!(entries[0].mountpoint, Path::new("/mnt two"));
        assert_eq!(entries[0].kind, "ext4");
        assert_eq!(entries[1].kind, "fuse.znodefs");
        assert_eq!(entries[1].source_name, "a:1,b:2/x\\y");
    }
}
