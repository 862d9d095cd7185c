//! Prepares new files and links before they are published: writes them completely, sets their mode
//! and owner, and syncs them.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{Mode, fchmod, fstat, mkdirat};
use nix::unistd::{Gid, Uid, fchown, fchownat, fsync, symlinkat, syncfs};
use znodefs_file_view::FileKind;

use super::state::{STAGING, State, errno};
use super::subtree::{Subtree, names_in, open_directory};
use crate::cli::mirror::entry::Attributes;
use crate::cli::mirror::unwritten::Fingerprint;

/// More files or directories than this share one `syncfs`, which also waits for the data of other
/// programs.
pub const SINGLE_SYNCS_MAX: usize = 32;

/// The name of a new directory until it is published. Files and links have numbers.
pub const NEW_DIRECTORY: &str = "directory";

/// The memory for the data of files that could not be written, in bytes.
const REFUSED_BYTES_MAX: usize = 8 << 20;

/// What a file that could not be written should have had.
pub struct Refused {
    pub attributes: Attributes,
    pub contents: Fingerprint,
    pub data: Option<Vec<u8>>,
}

pub struct StagingArea {
    pub files: Subtree,
    /// The files that are not durable yet.
    unsynced: HashSet<u64>,
    errors: HashMap<u64, Errno>,
    refused: HashMap<u64, Refused>,
    refused_bytes: usize,
}

/// Gives an open file or directory its mode and owner.
pub fn set_attributes(file: impl AsFd, attributes: Attributes) -> nix::Result<()> {
    let stat = fstat(&file)?;
    let mut mode = stat.st_mode & 0o7777;
    let wanted = libc::mode_t::from(attributes.mode);
    if let Some((uid, gid)) = attributes.owner.filter(|owner| *owner != (stat.st_uid, stat.st_gid))
    {
        // The new group must not have the permissions of the old one meanwhile.
        if mode & !wanted != 0 {
            mode &= wanted;
            fchmod(&file, Mode::from_bits_truncate(mode))?;
        }
        fchown(&file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
    }
    if mode == wanted { Ok(()) } else { fchmod(&file, Mode::from_bits_truncate(wanted)) }
}

impl StagingArea {
    pub fn open(state: &State) -> nix::Result<StagingArea> {
        match mkdirat(&state.directory, STAGING, Mode::S_IRWXU) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error),
        }
        let files = Subtree::new(open_directory(&state.directory, STAGING)?, Vec::new())?;
        Ok(StagingArea {
            files,
            unsynced: HashSet::new(),
            errors: HashMap::new(),
            refused: HashMap::new(),
            refused_bytes: 0,
        })
    }

    /// Discards what an earlier plan or process has left.
    pub fn clear(&mut self) -> nix::Result<()> {
        self.unsynced.clear();
        self.errors.clear();
        self.refused.clear();
        self.refused_bytes = 0;
        let names = names_in(&self.files.root)?;
        names.iter().try_for_each(|name| self.files.remove(Path::new(name)).map(drop))
    }

    pub fn discard(&self, name: &str) {
        // The next comparison clears what stays, or reports the error.
        let _ = self.files.remove(Path::new(name));
    }

    /// Discards a file or link that will not be published.
    pub fn discard_number(&mut self, number: u64) {
        self.unsynced.remove(&number);
        self.errors.remove(&number);
        self.take_refused(number);
        self.discard(&number.to_string());
    }

    /// Writes a file or link. [`take`](Self::take) returns the error.
    pub fn add(&mut self, number: u64, attributes: Attributes, data: &[u8]) {
        let name = number.to_string();
        let result = match attributes.kind {
            FileKind::Link => self.write_link(&name, attributes, data),
            _ => {
                self.write_file(&name, attributes, data).map(|()| _ = self.unsynced.insert(number))
            }
        };
        if let Err(error) = result {
            self.discard(&name);
            self.errors.insert(number, error);
            let contents = Fingerprint::of(data);
            let data =
                (self.refused_bytes + data.len() <= REFUSED_BYTES_MAX).then(|| data.to_vec());
            self.refused_bytes += data.as_ref().map_or(0, Vec::len);
            self.refused.insert(number, Refused { attributes, contents, data });
        }
    }

    pub fn take_refused(&mut self, number: u64) -> Option<Refused> {
        let refused = self.refused.remove(&number)?;
        self.refused_bytes -= refused.data.as_ref().map_or(0, Vec::len);
        Some(refused)
    }

    fn write_file(&self, name: &str, attributes: Attributes, data: &[u8]) -> nix::Result<()> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let mode = Mode::from_bits_truncate(attributes.mode.into());
        let mut file = File::from(openat(&self.files.root, name, flags, mode)?);
        file.write_all(data).map_err(errno)?;
        set_attributes(&file, attributes)
    }

    fn write_link(&self, name: &str, attributes: Attributes, target: &[u8]) -> nix::Result<()> {
        symlinkat(target, &self.files.root, name)?;
        let Some((uid, gid)) = attributes.owner else { return Ok(()) };
        let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
        fchownat(&self.files.root, name, uid, gid, AtFlags::AT_SYMLINK_NOFOLLOW)
    }

    /// Creates the empty directory [`NEW_DIRECTORY`].
    pub fn add_directory(&self, attributes: Attributes) -> nix::Result<OwnedFd> {
        mkdirat(&self.files.root, NEW_DIRECTORY, Mode::S_IRWXU)?;
        let directory = open_directory(&self.files.root, NEW_DIRECTORY)?;
        set_attributes(&directory, attributes)?;
        Ok(directory)
    }

    /// Makes these files durable, so that no power cut leaves a published name without its data.
    pub fn sync(&mut self, numbers: impl Iterator<Item = u64>) {
        let needed = numbers.filter(|number| self.unsynced.contains(number));
        let needed: Vec<u64> = needed.take(SINGLE_SYNCS_MAX + 1).collect();
        let open = |number: &u64| {
            let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC;
            openat(&self.files.root, &*number.to_string(), flags, Mode::empty()).ok()
        };
        let is_few = needed.len() <= SINGLE_SYNCS_MAX;
        // A mode may deny reading to the owner.
        match is_few.then(|| needed.iter().map(open).collect::<Option<Vec<_>>>()).flatten() {
            Some(files) => {
                for (number, file) in needed.into_iter().zip(files) {
                    self.unsynced.remove(&number);
                    self.errors.extend(fsync(file).err().map(|error| (number, error)));
                }
            }
            None => {
                let result = syncfs(&self.files.root);
                let all = std::mem::take(&mut self.unsynced);
                self.errors
                    .extend(all.into_iter().filter_map(|number| Some((number, result.err()?))));
            }
        }
    }

    /// Returns whether a file or link could be written.
    pub fn take(&mut self, number: u64) -> nix::Result<()> {
        self.errors.remove(&number).map_or(Ok(()), Err)
    }
}
