//! Parses the table of mounts, proc_pid_mountinfo(5), and recognizes dead mounts.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use nix::errno::Errno;
use procfs_core::process::MountInfo;

/// A line of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountEntry {
    /// The kernel's number of the mount.
    pub id: i32,
    /// Where it is mounted.
    pub mountpoint: PathBuf,
    /// The device number (major, minor) of the file system.
    pub device: (u32, u32),
    /// The directory of the file system that the mount shows: `/`, unless it is a bind mount.
    pub root: PathBuf,
    /// Whether the mount has the option `ro`.
    pub is_read_only: bool,
    /// The type, such as `fuse.znodefs`.
    pub kind: String,
    /// The source, such as the server list.
    pub source_name: String,
    /// The options of the file system.
    pub options: HashMap<String, Option<String>>,
}

impl MountEntry {
    /// Returns the user and the group that have made a FUSE mount.
    pub fn owner(&self) -> Option<(u32, u32)> {
        Some((self.option("user_id")?.parse().ok()?, self.option("group_id")?.parse().ok()?))
    }

    /// Returns the value of an option of the file system.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name)?.as_deref()
    }

    fn parse(line: &[u8]) -> Option<MountEntry> {
        let info = MountInfo::from_line(&to_ascii(line)).ok()?;
        let (major, minor) = info.majmin.split_once(':')?;
        let source = unescape(info.mount_source.as_deref().unwrap_or("none"));
        Some(MountEntry {
            id: info.mnt_id,
            device: (major.parse().ok()?, minor.parse().ok()?),
            root: unescape(&info.root).into(),
            mountpoint: unescape(info.mount_point.to_str()?).into(),
            is_read_only: info.mount_options.contains_key("ro"),
            kind: info.fs_type,
            source_name: source.to_string_lossy().into_owned(),
            options: info.super_options,
        })
    }
}

/// Returns the mounts of znodefs in this process's namespace, the oldest first.
pub fn znodefs_mounts() -> Vec<MountEntry> {
    let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    parse_containing(&table, " - fuse.znodefs ")
}

/// Parses the lines of a table that contain a text, and ignores invalid ones. A machine can have
/// thousands of mounts, so parsing all of them would be slow.
pub fn parse_containing(table: &[u8], text: &str) -> Vec<MountEntry> {
    let lines = table.split(|byte| *byte == b'\n');
    let wanted = lines.filter(|line| String::from_utf8_lossy(line).contains(text));
    wanted.filter_map(MountEntry::parse).collect()
}

/// Escapes the bytes outside ASCII too, since `procfs_core` needs UTF-8 and a path may be any bytes.
fn to_ascii(line: &[u8]) -> String {
    let mut text = String::with_capacity(line.len());
    for &byte in line {
        if byte.is_ascii() {
            text.push(byte.into());
        } else {
            let _ = write!(text, "\\{byte:03o}");
        }
    }
    text
}

/// The kernel escapes spaces, tabs, newlines and backslashes as three octal digits.
fn unescape(word: &str) -> OsString {
    let mut parts = word.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.extend(u8::from_str_radix(digits, 8));
        bytes.extend(rest.bytes());
    }
    OsString::from_vec(bytes)
}

/// Returns whether calls fail with this error on a FUSE mount whose process has died. The guard
/// replaces such a mount with one whose `INIT` is never answered, and Linux 7.2 reports that with
/// `ECONNREFUSED`.
pub fn is_of_dead_mount(errno: Errno) -> bool {
    matches!(errno, Errno::ENOTCONN | Errno::ECONNREFUSED)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;
    use std::path::Path;

    use super::*;

    #[test]
    fn mountinfo_is_parsed_with_escapes_and_optional_fields() {
        let text = "36 35 98:0 /mnt1 /mnt\\040two rw,noatime master:1 shared:7 - ext4 /dev/root rw\n\
                    nonsense\n\
                    41 36 0:52 / /tree rw,nosuid - fuse.znodefs a:1,b:2/x\\134y rw,user_id=0\n";
        let entries = parse_containing(text.as_bytes(), "");
        assert_eq!(entries.len(), 2);
        assert_eq!(entries[0].mountpoint, Path::new("/mnt two"));
        assert_eq!(entries[0].root, Path::new("/mnt1"));
        assert_eq!((entries[0].id, entries[0].device), (36, (98, 0)));
        assert_eq!(entries[0].kind, "ext4");
        assert_eq!(entries[1].kind, "fuse.znodefs");
        assert_eq!(entries[1].source_name, "a:1,b:2/x\\y");
    }

    #[test]
    fn a_mountpoint_keeps_every_byte() {
        let line = b"1 0 0:5 / /a\\011b\\012c\\134040\xc2\xa0\r\xff rw - fuse.znodefs a:1 rw";
        let entries = parse_containing(line, " - fuse.znodefs ");
        assert_eq!(entries[0].mountpoint.as_os_str().as_bytes(), b"/a\tb\nc\\040\xc2\xa0\r\xff");
    }
}
