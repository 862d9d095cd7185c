//! The replay helper. It is a separate process that does not hold `/dev/fuse`, because a process
//! that waits for the mount cannot be killed if it also holds the device through which the reply
//! would come.
//!
//! It never accesses the directory below the mount: for each command it opens one of the
//! mount's [`Entrances`], and does not enter other file systems.

mod pool;

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, OFlag, OpenHow, ResolveFlag, fallocate, openat2, renameat};
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mkdirat, mknodat, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, getppid, symlinkat, truncate, unlinkat};
use znodefs_mount_core::kernel::{ReplayAction, ReplayCommand};

use super::entrances::Entrances;
use crate::caller::mounts::detach_unless_automounted;
use crate::caller::own_descriptor_path;
use crate::kernel::system::{Role, receive, send};
use pool::Pool;

pub(super) const ROLE: Role =
    Role(znodefs_common::program::helper::Helper { title: "znode-replay", name: c"znode-replay" });

/// A message to the helper, which is sent with an [`OrderNo`]. The helper replies with that number
/// and an errno, 0 for success.
#[derive(serde::Serialize, serde::Deserialize)]
pub(super) enum Order {
    /// A command, with the device (major, minor) of the mount.
    Replay((u32, u32), ReplayCommand),
    /// Gets a reply even while all workers are blocked.
    Ping,
}

/// Pairs an [`Order`] with its reply.
pub(super) type OrderNo = u64;

/// The number of a reply that no task waits for. The helper sends one when it has started.
pub(super) const UNNUMBERED: OrderNo = 0;

/// Returns whether the arguments, including the program name, are those of a helper.
pub(crate) fn is_helper(arguments: &[OsString]) -> bool {
    ROLE.is_selected(arguments)
}

/// Runs the helper. `arguments` are the process name, the PID of the mount process and the
/// mountpoint. It exits when its standard input is closed or the mount process ends.
pub(crate) fn run(arguments: &[OsString]) -> ExitCode {
    // If this fails, the helper still exits when its standard input is closed.
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    if ROLE.enter(arguments) != Some(getppid()) {
        return ExitCode::from(2);
    }
    detach_unless_automounted(Path::new(&arguments[2]));
    ExitCode::from(u8::from(serve(PathBuf::from(&arguments[2])).is_err()))
}

/// Executes the orders on standard input until it is closed, and writes the replies to standard
/// output.
fn serve(mountpoint: PathBuf) -> io::Result<()> {
    let reply = |number: OrderNo, errno: i32| send(&mut io::stdout().lock(), (number, errno));
    let entrances = Arc::new(Entrances::new(mountpoint));
    // The workers are not joined: they may be blocked on a dead mount, and end with this process.
    let workers = Pool::start()?;
    reply(UNNUMBERED, 0)?;
    while let Ok((number, order)) = receive(&mut io::stdin().lock()) {
        let entrances = entrances.clone();
        match order {
            Order::Ping => reply(number, 0)?,
            Order::Replay(device, command) => workers.submit(move || {
                let result = perform(&entrances, device, &command);
                // The mount process may have ended.
                let _ = reply(number, result.err().map_or(0, |errno| errno as i32));
            }),
        }
    }
    Ok(())
}

/// Makes the system calls of a command.
fn perform(
    entrances: &Entrances,
    device: (u32, u32),
    command: &ReplayCommand,
) -> Result<(), Errno> {
    let enter = |directory| {
        let (root, rest) = entrances.enter(device, directory)?;
        descend(root, rest)
    };
    let directory = enter(&command.directory)?;
    let name = command.name.as_str();
    match &command.action {
        ReplayAction::BeginFile => mknodat(&directory, name, SFlag::S_IFREG, Mode::S_IRWXU, 0),
        ReplayAction::CreateFile { is_empty } => {
            let file =
                open_below(&directory, name, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL)?;
            if *is_empty { Ok(()) } else { report_modification(&file) }
        }
        ReplayAction::CreateDirectory => mkdirat(&directory, name, Mode::S_IRWXU),
        ReplayAction::CreateLink => symlinkat(".", &directory, name),
        ReplayAction::Modify => match open_below(&directory, name, OFlag::O_WRONLY) {
            // The file is being executed, and cannot be opened for writing.
            Err(Errno::ETXTBSY) => report_write(&directory, name),
            opened => report_modification(&opened?),
        },
        ReplayAction::Close => open_below(&directory, name, OFlag::O_WRONLY).map(drop),
        ReplayAction::ModifyLink => touch(&directory, name),
        ReplayAction::Write => report_write(&directory, name),
        ReplayAction::RenameFrom { directory: from, name: old_name } => {
            let other = (*from != command.directory).then(|| enter(from)).transpose()?;
            match renameat(
                other.as_ref().unwrap_or(&directory),
                old_name.as_str(),
                &directory,
                name,
            ) {
                // The two directories are in different bind mounts.
                Err(Errno::EXDEV) => Err(Errno::EINVAL),
                result => result,
            }
        }
        ReplayAction::Touch => {
            let now = TimeSpec::UTIME_NOW;
            utimensat(&directory, name, &now, &now, UtimensatFlags::NoFollowSymlink)
        }
        ReplayAction::LookUp => open_below(&directory, name, OFlag::O_PATH).map(drop),
        ReplayAction::Unlink => unlinkat(&directory, name, UnlinkatFlags::NoRemoveDir),
        ReplayAction::RemoveDirectory => unlinkat(&directory, name, UnlinkatFlags::RemoveDir),
    }
}

/// Makes the kernel report a modification. An ftruncate(2) would too, but until it ends, fstat(2)
/// returns the old length to programs that have opened the new value.
fn report_modification(file: &OwnedFd) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, 1)
}

/// Sets only the modification time, which the kernel reports as a modification.
fn touch(directory: &OwnedFd, name: &str) -> Result<(), Errno> {
    let flags = UtimensatFlags::NoFollowSymlink;
    utimensat(directory, name, &TimeSpec::UTIME_OMIT, &TimeSpec::UTIME_NOW, flags)
}

/// Makes the kernel report a modification, but no close.
fn report_write(directory: &OwnedFd, name: &str) -> Result<(), Errno> {
    let file = open_below(directory, name, OFlag::O_PATH)?;
    match touch(directory, name) {
        // Only the owner may set the time. Truncating is harmless: the mount changes nothing, and
        // `i_size` comes from its reply.
        Err(Errno::EPERM) => truncate(own_descriptor_path(&file).as_str(), 0),
        result => result,
    }
}

/// Opens a directory in steps that do not exceed the maximum path length.
fn descend(root: OwnedFd, path: &str) -> Result<OwnedFd, Errno> {
    const STEP_LENGTH_MAX: usize = 3500;
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
    let mut directory = root;
    let mut rest = path;
    while !rest.is_empty() {
        let end = if rest.len() <= STEP_LENGTH_MAX {
            rest.len()
        } else {
            // A file name is much shorter than `STEP_LENGTH_MAX`, so there is a slash to split at.
            rest.as_bytes()[..STEP_LENGTH_MAX]
                .iter()
                .rposition(|byte| *byte == b'/')
                .ok_or(Errno::ENAMETOOLONG)?
        };
        directory = open_below(&directory, &rest[..end], flags)?;
        rest = rest[end..].trim_start_matches('/');
    }
    Ok(directory)
}

/// Opens a path without following symbolic links, and without leaving the directory or its file
/// system.
fn open_below(directory: impl AsFd, path: &str, flags: OFlag) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_XDEV
        | ResolveFlag::RESOLVE_NO_SYMLINKS;
    let creates = flags.contains(OFlag::O_CREAT);
    let mode = if creates { Mode::S_IRUSR | Mode::S_IWUSR } else { Mode::empty() };
    let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).mode(mode).resolve(resolve);
    loop {
        match openat2(&directory, path, how) {
            // The kernel could not rule out a race with a rename.
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device_of(path: &Path) -> (u32, u32) {
        use std::os::unix::fs::MetadataExt;
        let device = std::fs::metadata(path).unwrap().dev();
        (libc::major(device), libc::minor(device))
    }

    /// A mountpoint and the device that is expected there.
    struct Work(PathBuf, (u32, u32));

    impl Work {
        fn perform(&self, command: &ReplayCommand) -> Result<(), Errno> {
            perform(&Entrances::new(self.0.clone()), self.1, command)
        }
    }

    fn work(mountpoint: &Path, device: (u32, u32)) -> Work {
        Work(mountpoint.to_owned(), device)
    }

    fn command(directory: &str, name: &str, action: ReplayAction) -> ReplayCommand {
        ReplayCommand { directory: directory.into(), name: name.into(), action }
    }

    #[test]
    fn commands_are_executed() {
        let directory = tempfile::tempdir().unwrap();
        let work = work(directory.path(), device_of(directory.path()));
        let perform =
            |directory: &str, name: &str, action| work.perform(&command(directory, name, action));
        perform("", "d", ReplayAction::CreateDirectory).unwrap();
        perform("d", "f", ReplayAction::CreateFile { is_empty: false }).unwrap();
        assert_eq!(
            perform("d", "f", ReplayAction::CreateFile { is_empty: false }),
            Err(Errno::EEXIST)
        );
        perform("d", "f", ReplayAction::Modify).unwrap();
        assert_eq!(std::fs::read(directory.path().join("d/f")).unwrap(), b"");
        assert_eq!(perform("d", "f", ReplayAction::RemoveDirectory), Err(Errno::ENOTDIR));
        perform("d", "f", ReplayAction::Unlink).unwrap();
        perform("d", "l", ReplayAction::CreateLink).unwrap();
        perform("d", "l", ReplayAction::Unlink).unwrap();
        perform("", "d", ReplayAction::RemoveDirectory).unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn other_file_systems_are_never_accessed() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("f"), "precious").unwrap();
        let other = work(directory.path(), (0, 0));
        assert_eq!(other.perform(&command("", "f", ReplayAction::Unlink)), Err(Errno::ENODEV));
        std::fs::create_dir(directory.path().join("root")).unwrap();
        std::os::unix::fs::symlink("..", directory.path().join("root/up")).unwrap();
        let root = work(&directory.path().join("root"), device_of(directory.path()));
        for above in ["..", "up"] {
            assert!(root.perform(&command(above, "f", ReplayAction::Unlink)).is_err(), "{above}");
        }
        assert_eq!(std::fs::read(directory.path().join("f")).unwrap(), b"precious");
    }

    #[test]
    fn paths_beyond_the_maximum_length_are_opened_in_steps() {
        let directory = tempfile::tempdir().unwrap();
        let work = work(directory.path(), device_of(directory.path()));
        let name = "n".repeat(200);
        let mut path = String::new();
        for _ in 0..40 {
            work.perform(&command(&path, &name, ReplayAction::CreateDirectory)).unwrap();
            path = if path.is_empty() { name.clone() } else { format!("{path}/{name}") };
        }
        work.perform(&command(&path, "f", ReplayAction::CreateFile { is_empty: true })).unwrap();
        assert_eq!(
            work.perform(&command(&path, "f", ReplayAction::CreateFile { is_empty: true })),
            Err(Errno::EEXIST)
        );
    }

    #[test]
    fn the_helper_is_recognized_by_its_process_name() {
        let helper =
            |line: &str| is_helper(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(helper("znode-replay 12 /mnt"));
        assert!(!helper("znode-replay 12"));
        assert!(!helper("znode-mount 12 /mnt"));
    }
}
