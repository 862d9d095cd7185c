//! Finds out whether a path leads to a mount. The kernel resolves it, except for a symbolic link in
//! the last component.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, statfs};
use znodefs_common::mount_request;
use znodefs_common::program::mount_table::{MountEntry, parse_containing};

use super::{Context, Error, Result};

/// The kernel's limit of symbolic links in a path.
pub const LINKS_MAX: usize = 40;
/// Ends an endless input if the caller can open no directory in which to ask for the mount's limit.
const VALUE_LENGTH_MAX: u64 = 128 << 20;
const ROOT_INODE: u64 = 1;

/// A directory on a mount. Paths through it never lead to the local disk, even after an unmount.
pub struct Directory {
    file: File,
    pub mount: MountId,
    /// Leads to the root of the mount, unless that shows a subdirectory.
    root: Option<PathBuf>,
}

impl Directory {
    pub fn open(path: &Path) -> Result<Directory> {
        Directory::of(open_directory(path)?)
    }

    fn of(file: File) -> Result<Directory> {
        let mount = MountId::of(&file)?;
        let table = std::fs::read("/proc/self/mountinfo").to("read /proc")?;
        let mut entries = parse_containing(&table, &mount.0).into_iter();
        let root = match entries.find(|entry| entry.id.to_string() == mount.0) {
            Some(entry) => root_of(entry)?,
            None => root_in_other_namespace(&file, &mount)?,
        };
        Ok(Directory { file, mount, root })
    }

    /// Returns the last directory of a path that exists, and the rest of the path.
    pub fn nearest(path: &Path) -> Result<(Directory, &Path)> {
        for ancestor in path.ancestors() {
            match Directory::open(ancestor) {
                Err(error) if error.is(Errno::ENOENT) => {}
                found => return Ok((found?, path.strip_prefix(ancestor).unwrap_or(path))),
            }
        }
        Err(Error::NotOnMount)
    }

    /// Returns the directory and the name of the file that open(2) would find or create.
    pub fn of_file(path: &Path) -> Result<(Directory, OsString)> {
        let mut path = path.to_path_buf();
        // Keeps the path of a link's target valid.
        let mut _base = None;
        for _ in 0..=LINKS_MAX {
            let (parent, name) = split(&path);
            let directory = match open_directory(parent) {
                // The better reason may be that nothing is mounted.
                Err(error) if error.is(Errno::ENOENT) => Directory::nearest(parent).and(Err(error)),
                opened => opened,
            }?;
            let entry = path_of(&directory).join(name);
            match entry.symlink_metadata() {
                Ok(found) if found.is_symlink() => {
                    path = follow(&directory, &entry)?;
                    _base = Some(directory);
                }
                Ok(found) if found.is_dir() => {
                    Directory::open(&entry)?;
                    return Err(Error::Refused("is a directory (name a file in it)".into()));
                }
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(error).to("resolve the path");
                }
                _ => return Ok((Directory::of(directory)?, name.into())),
            }
        }
        Err(Errno::ELOOP).to("resolve the path")
    }

    pub fn path(&self) -> PathBuf {
        path_of(&self.file)
    }

    /// Returns whether it is on a bind mount of a subdirectory.
    pub fn is_bound(&self) -> bool {
        self.root.is_none()
    }

    /// Returns `@status`; `None` on a bind mount of a subdirectory, where any client could create it.
    pub fn status(&self) -> Result<Option<Status>> {
        let Some(root) = &self.root else { return Ok(None) };
        let status = open_directory(&root.join("@status"))?;
        if MountId::of(&status)? != self.mount {
            return Err(Error::NotOnMount);
        }
        Ok(Some(Status(status)))
    }

    /// Like [`Directory::status`], for a command that depends on the session.
    pub fn required_status(&self) -> Result<Status> {
        let reason = "a bind mount of a subdirectory has no @status, so the session is unknown (bind \
                      the whole mount)";
        self.status()?.ok_or_else(|| Error::Refused(reason.into()))
    }

    pub fn value_length_max(&self) -> Result<u64> {
        // Every user may open `@status`, also in an outage.
        let status = self.status().ok().flatten();
        match File::open(path_of(status.as_ref().map_or(&self.file, |status| &status.0))) {
            Ok(directory) => mount_request::value_length_max(&directory).to("ask the mount"),
            Err(_) => Ok(VALUE_LENGTH_MAX),
        }
    }
}

fn open_directory(path: &Path) -> Result<File> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    File::options().read(true).custom_flags(flags).open(path).to("open the directory")
}

fn path_of(directory: &File) -> PathBuf {
    format!("/proc/self/fd/{}/.", directory.as_raw_fd()).into()
}

/// Splits an absolute path after its last slash. `Path` would drop a final `.` or slash.
fn split(path: &Path) -> (&Path, &OsStr) {
    let bytes = path.as_os_str().as_bytes();
    let slash = bytes.iter().rposition(|byte| *byte == b'/');
    let (parent, name) = bytes.split_at(slash.map_or(0, |slash| slash + 1));
    (Path::new(OsStr::from_bytes(parent)), OsStr::from_bytes(name))
}

/// Returns whether a directory is part of `/proc`. The text of a link there only describes its target.
pub fn is_in_proc(directory: &Path) -> bool {
    // On a mount, statfs(2) would ask the servers.
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    device(directory) == device(Path::new("/proc"))
}

/// Returns the target of a link in a directory.
fn follow(directory: &File, link: &Path) -> Result<PathBuf> {
    if is_in_proc(&path_of(directory)) {
        return Err(Error::Refused("is a link of /proc (name the file in its directory)".into()));
    }
    match link.metadata() {
        // The kernel may refuse the link, as with fs.protected_symlinks.
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error).to("resolve the path"),
        _ => Ok(path_of(directory).join(link.read_link().to("read a link")?)),
    }
}

/// The kernel's number of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountId(String);

impl MountId {
    pub fn of(file: &File) -> Result<MountId> {
        let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()));
        Ok(MountId(field(&info.to("read /proc")?, "mnt_id:").unwrap_or_default().into()))
    }
}

/// Returns the path to the root of one of our mounts; `None` if it shows a subdirectory.
fn root_of(entry: MountEntry) -> Result<Option<PathBuf>> {
    // `-o subtype` gives a mount another type.
    let is_ours = entry.kind == "fuse.znodefs"
        || (entry.kind.starts_with("fuse.") && has_status(&entry.mountpoint));
    let is_whole = entry.root == Path::new("/");
    if is_ours { Ok(is_whole.then_some(entry.mountpoint)) } else { Err(Error::NotOnMount) }
}

fn has_status(root: &Path) -> bool {
    root.join("@status/session").exists()
}

/// Like [`root_of`] for a mount that our table lacks, as below `/proc/PID/root`.
fn root_in_other_namespace(directory: &File, mount: &MountId) -> Result<Option<PathBuf>> {
    let mut top = path_of(directory);
    if statfs(&top).to("ask the mount")?.filesystem_type() != FUSE_SUPER_MAGIC {
        return Err(Error::NotOnMount);
    }
    let inode = |path: &Path| path.metadata().map(|found| found.ino()).to("resolve the path");
    while inode(&top)? != ROOT_INODE {
        let above = top.join("..");
        if MountId::of(&open_directory(&above)?)? != *mount || inode(&above)? == inode(&top)? {
            let is_ours = rustix::fs::getxattr(&top, c"user.znode.czxid", &mut [0; 32]).is_ok();
            return if is_ours { Ok(None) } else { Err(Error::NotOnMount) };
        }
        top = above;
    }
    if has_status(&top) { Ok(Some(top)) } else { Err(Error::NotOnMount) }
}

/// The directory `@status`, which answers in an outage too.
pub struct Status(File);

impl Status {
    pub fn read(&self, name: &str) -> Result<String> {
        let text = std::fs::read_to_string(path_of(&self.0).join(name)).to("read @status")?;
        Ok(text.trim_end().into())
    }

    /// Returns `None` in an outage.
    pub fn connected_session(&self) -> Result<Option<String>> {
        if self.read("state")? != "connected" {
            return Ok(None);
        }
        Ok(field(&self.read("session")?, "id ").map(String::from))
    }

    pub fn session_timeout(&self) -> Result<Duration> {
        let session = self.read("session")?;
        let timeout_ms = field(&session, "timeout_ms ").and_then(|number| number.parse().ok());
        timeout_ms.map(Duration::from_millis).ok_or(Errno::EBADMSG).to("read @status")
    }
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}
