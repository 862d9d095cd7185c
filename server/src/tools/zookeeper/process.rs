//! Finds a running Apache ZooKeeper server that uses a directory, also in a container. ZooKeeper
//! does not lock its directories, and opens a log only when it writes.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use super::directory::{ServerFiles, configured_directories};
use crate::persistence::directories::APACHE_DIRECTORY_NAME;

/// The main classes of ZooKeeper's servers.
const SERVER_CLASSES: [&str; 2] = ["QuorumPeerMain", "ZooKeeperServerMain"];

/// Returns the ID of a process that uses the files, if this user can see it.
pub(crate) fn user_of(files: &ServerFiles) -> Option<u32> {
    let directories = std::iter::once(&files.data_dir).chain(&files.log_dir);
    let ours: Vec<_> = directories
        .filter_map(|directory| identity(directory.join(APACHE_DIRECTORY_NAME).metadata().ok()))
        .collect();
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.find(|id| {
        let process = PathBuf::from(format!("/proc/{id}"));
        directories_of(&process).iter().any(|directory| {
            let inner = find(&process, &directory.join(APACHE_DIRECTORY_NAME));
            identity(inner.and_then(|inner| inner.metadata().ok()))
                .is_some_and(|theirs| ours.contains(&theirs))
        })
    })
}

/// A volume has another path in a container, but the same device and inode.
fn identity(metadata: Option<fs::Metadata>) -> Option<(u64, u64)> {
    metadata.map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Returns what may be the directories of a ZooKeeper server: its arguments, and the directories in
/// the configuration files among them. Returns nothing for other programs.
fn directories_of(process: &Path) -> Vec<PathBuf> {
    let arguments = fs::read(process.join("cmdline")).unwrap_or_default();
    let arguments = String::from_utf8_lossy(&arguments);
    if !SERVER_CLASSES.iter().any(|class| arguments.contains(class)) {
        return Vec::new();
    }
    let mut directories = Vec::new();
    for argument in arguments.split('\0').filter(|argument| !argument.is_empty()).map(Path::new) {
        directories.push(argument.to_owned());
        let Some(file) = find(process, argument) else { continue };
        let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        if path.is_file()
            && let Ok((data_dir, log_dir)) = configured_directories(&path)
        {
            directories.extend([data_dir].into_iter().chain(log_dir));
        }
    }
    directories
}

/// Resolves a path as a process does, without opening the file for reading.
fn find(process: &Path, path: &Path) -> Option<File> {
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let open = |path: &Path| nix::fcntl::open(path, flags, nix::sys::stat::Mode::empty());
    let Ok(inside) = path.strip_prefix("/") else {
        return open(&process.join("cwd").join(path)).ok().map(File::from);
    };
    let found = match open(&process.join("root")) {
        Ok(root) => {
            let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_IN_ROOT);
            // A sandbox may forbid openat2(2). Only absolute links need it.
            openat2(root, inside, how).or_else(|_| open(&process.join("root").join(inside)))
        }
        // The process of another user most likely has our root.
        Err(_) => open(path),
    };
    found.ok().map(File::from)
}
