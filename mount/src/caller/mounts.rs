//! The mounts of this process's namespace and of others, from `/proc/PID/mountinfo`.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use znodefs_common::program::mount_table::{MountEntry, parse_containing};
use znodefs_mount_core::kernel::{RawPid, ThreadId};

/// The autofs mount at or above a mountpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Automount {
    /// The process group of the automounter, such as systemd.
    group: i32,
    /// The time without accesses after which the automounter unmounts.
    pub idle_timeout: Option<Duration>,
}

impl Automount {
    /// Returns the autofs mount at or above `path`, which must be canonical.
    pub(crate) fn of(path: &Path) -> Option<Automount> {
        Automount::among(&entries(" - autofs "), path)
    }

    fn among(entries: &[MountEntry], path: &Path) -> Option<Automount> {
        let is_above = |entry: &&MountEntry| path.starts_with(&entry.mountpoint);
        let entry = entries.iter().filter(is_above).rfind(|entry| entry.kind == "autofs")?;
        let seconds = entry.option("timeout")?.parse().ok().filter(|seconds| *seconds > 0);
        let idle_timeout = seconds.map(Duration::from_secs);
        Some(Automount { group: entry.option("pgrp")?.parse().ok()?, idle_timeout })
    }
}

/// Detaches the guard or the helper from its terminal, unless the automounter of `mountpoint` has
/// started it. Until the mount command has ended, autofs blocks everyone outside the automounter's
/// process group. Later, accesses from that group do not reset the idle timeout.
pub(crate) fn detach_unless_automounted(mountpoint: &Path) {
    let group = nix::unistd::getpgrp().as_raw();
    if Automount::of(mountpoint).is_none_or(|automount| automount.group != group) {
        // setsid(2) cannot fail in a child, which does not lead a process group.
        let _ = nix::unistd::setsid();
    }
}

/// Returns the mounts at exactly `path`, the top one first. `path` must be canonical.
pub(crate) fn mounts_at(path: &Path) -> impl Iterator<Item = MountEntry> {
    // The table escapes these characters.
    let text = path.to_string_lossy();
    let end = text.rsplit([' ', '\t', '\n', '\\', '#']).next().unwrap_or_default();
    entries(end).into_iter().rev().filter(move |entry| entry.mountpoint == path)
}

/// Returns the mounts of a file system in this namespace.
pub(crate) fn mounts_of(device: (u32, u32)) -> impl Iterator<Item = MountEntry> {
    entries(&device_field(device)).into_iter().filter(move |entry| entry.device == device)
}

/// Returns the mounts of a file system in the other namespaces that this process may enter, with
/// mountpoints below `/proc/PID/root`.
pub(crate) fn foreign_mounts_of(device: (u32, u32)) -> Vec<MountEntry> {
    let namespace = |process: &Path| std::fs::read_link(process.join("ns/mnt")).ok();
    let mut seen: HashSet<_> = namespace(Path::new("/proc/self")).into_iter().collect();
    let mut found = Vec::new();
    // The links of a process in execve(2) cannot be read, and it may be waiting for this mount.
    for pid in super::numbers_in("/proc").filter(|pid| !super::execve::is_in_execve(ThreadId(*pid)))
    {
        let process = PathBuf::from(format!("/proc/{pid}"));
        if !namespace(&process).is_some_and(|namespace| seen.insert(namespace)) {
            continue;
        }
        let entries = entries_of(&process, &device_field(device));
        for entry in entries.into_iter().filter(|entry| entry.device == device) {
            let within = entry.mountpoint.strip_prefix("/").unwrap_or(&entry.mountpoint);
            let mountpoint = process.join("root").join(within);
            found.push(MountEntry { mountpoint, ..entry });
        }
    }
    found
}

fn device_field((major, minor): (u32, u32)) -> String {
    format!(" {major}:{minor} ")
}

fn entries(containing: &str) -> Vec<MountEntry> {
    entries_of(Path::new("/proc/self"), containing)
}

fn entries_of(process: &Path, containing: &str) -> Vec<MountEntry> {
    let table = std::fs::read(process.join("mountinfo")).unwrap_or_default();
    parse_containing(&table, containing)
}

/// Returns whether a thread's namespace has a bind mount of a file with this name on a device.
pub(crate) fn has_bind_mount(thread: ThreadId, device: u64, name: &str) -> bool {
    let table = super::read_proc(thread, "mountinfo").unwrap_or_default();
    let field = device_field((libc::major(device), libc::minor(device)));
    // The kernel appends `//deleted` to the path of a dentry that it has dropped.
    parse_containing(table.replace("//deleted ", " ").as_bytes(), &field).iter().any(|entry| {
        libc::makedev(entry.device.0, entry.device.1) == device && entry.root.ends_with(name)
    })
}

/// The devices of the mounts in the namespace of a process.
pub(super) struct Devices {
    table: String,
    /// The mounts that were looked up, by ID.
    found: HashMap<u64, Option<u64>>,
}

impl Devices {
    pub(super) fn of(pid: RawPid) -> Devices {
        let table = super::read_proc(ThreadId::main_of(pid), "mountinfo").unwrap_or_default();
        Devices { table, found: HashMap::new() }
    }

    pub(super) fn get(&mut self, mount: u64) -> Option<u64> {
        *self.found.entry(mount).or_insert_with(|| {
            let start = format!("{mount} ");
            let line = self.table.lines().find(|line| line.starts_with(&start))?;
            let (major, minor) = parse_containing(line.as_bytes(), &start).pop()?.device;
            Some(libc::makedev(major, minor))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_automount_at_or_above_a_mountpoint_is_found() {
        let entries = parse_containing(
            b"1 0 0:1 / /mnt/zk rw - autofs systemd-1 rw,fd=5,pgrp=1,timeout=600,direct\n\
             2 1 0:2 / /mnt/zk rw - fuse.znodefs a:1 rw\n\
             3 0 0:3 / /net rw - autofs map rw,fd=6,pgrp=77,timeout=0,indirect\n",
            "",
        );
        let of = |path| Automount::among(&entries, Path::new(path));
        let idle_timeout = Some(Duration::from_secs(600));
        assert_eq!(of("/mnt/zk"), Some(Automount { group: 1, idle_timeout }));
        assert_eq!(of("/net/zk"), Some(Automount { group: 77, idle_timeout: None }));
        assert_eq!(of("/mnt/zk2"), None);
    }
}
