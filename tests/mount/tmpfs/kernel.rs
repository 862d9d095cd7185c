//! System calls that the product's features of `nix` lack.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::path::Path;

use nix::NixPath;
use nix::errno::Errno;

/// More than any file of a sequence has.
const MAPPED: usize = 4096;

const KINDS: [(u32, &str); 9] = [
    (libc::IN_CREATE, "CREATE"),
    (libc::IN_MODIFY, "MODIFY"),
    (libc::IN_ATTRIB, "ATTRIB"),
    (libc::IN_CLOSE_WRITE, "CLOSE_WRITE"),
    (libc::IN_MOVED_FROM, "MOVED_FROM"),
    (libc::IN_MOVED_TO, "MOVED_TO"),
    (libc::IN_MOVE_SELF, "MOVE_SELF"),
    (libc::IN_DELETE, "DELETE"),
    (libc::IN_DELETE_SELF, "DELETE_SELF"),
];

/// Gives this thread a working directory and a umask of its own.
pub fn own_working_directory() {
    // SAFETY: the call takes no pointer.
    Errno::result(unsafe { libc::unshare(libc::CLONE_FS) }).expect("unshare");
}

/// A private mapping, as of a library.
pub struct Mapping(*mut libc::c_void);

impl Mapping {
    pub fn of(file: &File) -> io::Result<Mapping> {
        let (any, file) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: the kernel chooses unused addresses.
        match unsafe { libc::mmap(any, MAPPED, libc::PROT_READ, libc::MAP_PRIVATE, file, 0) } {
            libc::MAP_FAILED => Err(io::Error::last_os_error()),
            address => Ok(Mapping(address)),
        }
    }

    /// Returns the content, or nothing where a program would get SIGBUS.
    pub fn text(&self) -> String {
        let (reader, writer) = io::pipe().expect("a pipe");
        // SAFETY: the range is mapped, and the kernel answers a missing page with EFAULT.
        unsafe { libc::write(writer.as_raw_fd(), self.0, MAPPED) };
        drop(writer);
        io::read_to_string(reader).expect("text").trim_end_matches('\0').into()
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: no reference into the mapping exists.
        unsafe { libc::munmap(self.0, MAPPED) };
    }
}

/// The kind of an event, and the name in the watched directory if it has one.
pub type Event = (&'static str, String);

/// An inotify instance with one watch.
pub struct Watch(File);

impl Watch {
    pub fn of(path: &Path, flags: u32) -> io::Result<Watch> {
        // SAFETY: the call takes no pointer.
        let raw = unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) };
        // SAFETY: the descriptor is new.
        let watch = Watch(unsafe { File::from_raw_fd(Errno::result(raw).expect("an instance")) });
        let mask = KINDS.iter().fold(flags, |mask, (bit, _)| mask | bit);
        Errno::result(path.with_nix_path(|path| {
            // SAFETY: the path ends with a null byte.
            unsafe { libc::inotify_add_watch(raw, path.as_ptr(), mask) }
        })?)?;
        Ok(watch)
    }

    /// Takes the events that have arrived.
    pub fn take(&self) -> Vec<Event> {
        let (mut buffer, mut events) = ([0; 16384], Vec::new());
        let length = (&self.0).read(&mut buffer).unwrap_or(0);
        let mut rest = &buffer[..length];
        while let Some((header, after)) = rest.split_first_chunk::<16>() {
            let [mask, length] =
                [1, 3].map(|field| u32::from_ne_bytes(header.as_chunks().0[field]));
            let name;
            (name, rest) = after.split_at(length as usize);
            let name = String::from_utf8_lossy(name).trim_end_matches('\0').to_string();
            let kinds = KINDS.iter().filter(|(bit, _)| mask & bit != 0);
            events.extend(kinds.map(|(_, kind)| (*kind, name.clone())));
        }
        events
    }
}
