//! A small file system that a test can fill up or freeze.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::reaper::Reaper;

/// Freezes a file system until standard input ends, so that it also thaws if the test is killed.
const FREEZE: &str = r#"
exec 3<"$DISK"
fsfreeze --freeze /dev/fd/3 && echo && read -r _
fsfreeze --unfreeze /dev/fd/3
"#;

/// A mount, which is unmounted even if the test is killed.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
    _reaper: Reaper,
}

impl SmallDisk {
    /// Mounts a tmpfs on a directory, which is created if missing.
    pub fn mount(path: &Path, megabytes: u64) -> SmallDisk {
        SmallDisk::tmpfs(path, &format!("size={megabytes}m"))
    }

    /// Like [`SmallDisk::mount`], with enough space and few inodes.
    pub fn with_inodes(path: &Path, inodes: u64) -> SmallDisk {
        SmallDisk::tmpfs(path, &format!("size=200m,nr_inodes={inodes}"))
    }

    fn tmpfs(path: &Path, options: &str) -> SmallDisk {
        std::fs::create_dir_all(path).expect("a directory of the test's own");
        let reaper = Reaper::of(path);
        let (kind, flags) = (Some("tmpfs"), MsFlags::empty());
        mount(kind, path, kind, flags, Some(options)).expect("a tmpfs: tests run as root");
        SmallDisk { path: path.to_path_buf(), _reaper: reaper }
    }

    /// Mounts an ext4 file system in memory, since a tmpfs cannot be frozen.
    pub fn freezable(path: &Path, megabytes: u64) -> SmallDisk {
        std::fs::create_dir_all(path).expect("a directory of the test's own");
        let reaper = Reaper::of(path);
        let image = tempfile::NamedTempFile::new_in("/dev/shm").expect("a file in /dev/shm");
        image.as_file().set_len(megabytes << 20).expect("a sparse file");
        let run = |command: &mut Command| {
            assert!(command.status().is_ok_and(|status| status.success()), "{command:?} failed");
        };
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(image.path()));
        run(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(path));
        SmallDisk { path: path.to_path_buf(), _reaper: reaper }
    }

    /// Makes all writes to a [freezable](SmallDisk::freezable) disk wait.
    pub fn freeze(&self) -> Frozen {
        let mut command = Command::new("sh");
        command.args(["-c", FREEZE]).env("DISK", &self.path).process_group(0);
        let shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut frozen = Frozen { shell: shell.expect("a shell") };
        let mut output = frozen.shell.stdout.take().expect("a pipe");
        output.read_exact(&mut [0]).expect("fsfreeze succeeds");
        frozen
    }

    fn ballast(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Uses up all free space.
    pub fn fill(&self) {
        let mut file = File::options().create(true).append(true).open(self.ballast());
        for length in [1 << 20, 4096, 1] {
            let bytes = vec![0; length];
            while file.as_mut().is_ok_and(|file| file.write_all(&bytes).is_ok()) {}
        }
    }

    /// Frees the space.
    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("the filler file");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If a process still uses it, the mount disappears when that ends.
        if let Err(error) = umount2(&self.path, MntFlags::MNT_DETACH) {
            eprintln!("{} stays mounted: {error}", self.path.display());
        }
    }
}

/// Thaws a disk when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Frozen {
    shell: Child,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // This closes its standard input.
        let _ = self.shell.wait();
    }
}
