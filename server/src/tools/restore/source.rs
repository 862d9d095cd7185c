//! Reads the backup to restore from a file or a pipe, with or without gzip.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

use znodefs_core::tree::DataTree;

use crate::data_dir::file_type::gzip::{self, Gunzip};
use crate::data_dir::file_type::{FileType, HEAD_LENGTH};
use crate::error::tool::ToolError;
use crate::persistence::{EnsembleId, SnapshotInfo};
use crate::tools::backup::{ensemble_of, load};

/// The contents of a backup.
pub(super) struct LoadedBackup {
    pub info: SnapshotInfo,
    pub tree: DataTree,
    pub ensemble_id: EnsembleId,
}

/// Reads a whole backup. `-` is standard input, unless a file has that name.
pub(super) fn read(name: &Path) -> Result<LoadedBackup, ToolError> {
    let Some(copy) = plain_copy(name)? else { return read_plain(name, name) };
    // The copy has no name, so that an interrupted restore leaves no secrets behind.
    let path = PathBuf::from(format!("/proc/self/fd/{}", copy.as_raw_fd()));
    read_plain(&path, name).map_err(|error| {
        let message = error.to_string();
        ToolError::Failed(message.replace(&*path.to_string_lossy(), &name.to_string_lossy()))
    })
}

/// Reads a regular file that the user knows as `name`.
fn read_plain(path: &Path, name: &Path) -> Result<LoadedBackup, ToolError> {
    let found = FileType::of(path).map_err(|error| cannot_read(name, &error))?;
    if !matches!(found, FileType::Backup | FileType::Damaged) {
        return Err(ToolError::Failed(found.explanation(name).unwrap_or_else(|| {
            format!("{} is not a backup: expected a file from `znoded backup`", name.display())
        })));
    }
    let (info, tree) = load(path)?;
    Ok(LoadedBackup { info, tree, ensemble_id: ensemble_of(path)? })
}

/// Copies a pipe or a compressed file to a temporary one, since a backup is not read in order.
fn plain_copy(name: &Path) -> Result<Option<File>, ToolError> {
    let failed = |error: io::Error| cannot_read(name, &error);
    let is_standard_input = name == Path::new("-") && !name.exists();
    let opened = if is_standard_input {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(name)
    };
    let mut file = opened.map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if file.is_terminal() {
        return Err(ToolError::Usage("a backup is binary: redirect standard input".into()));
    }
    if metadata.is_dir() {
        return Err(ToolError::Failed(format!(
            "{} is a directory: `znoded backup` creates a backup from a dataDir of znoded, and \
             `znoded import` reads one of Apache ZooKeeper",
            name.display()
        )));
    }

    let mut head = Vec::new();
    (&mut file).take(gzip::MAGIC.len() as u64).read_to_end(&mut head).map_err(failed)?;
    let is_compressed = head == gzip::MAGIC;
    if metadata.is_file() && !is_standard_input && !is_compressed {
        return Ok(None);
    }

    let contents = head.as_slice().chain(file);
    let copied = if is_compressed {
        copy_backup(Gunzip::new(BufReader::new(contents)))
    } else {
        copy_backup(contents)
    };
    copied.map(Some).map_err(|error| cannot_copy(name, &error))
}

/// Of anything but a backup, which may never end, copies only enough to say what it is.
fn copy_backup(mut contents: impl Read) -> io::Result<File> {
    let mut head = Vec::new();
    contents.by_ref().take(HEAD_LENGTH).read_to_end(&mut head)?;
    let mut copy = tempfile::tempfile()?;
    copy.write_all(&head)?;
    if FileType::of_head(&head) == FileType::Backup {
        io::copy(&mut contents, &mut copy)?;
    }
    Ok(copy)
}

fn cannot_read(name: &Path, error: &io::Error) -> ToolError {
    ToolError::Failed(format!("cannot read {}: {error}", name.display()))
}

fn cannot_copy(name: &Path, error: &io::Error) -> ToolError {
    let name = name.display();
    // The errors of the decompressor have no number.
    ToolError::Failed(match error.raw_os_error() {
        None => format!("{name}: damaged: cannot decompress: {error}; use another backup"),
        Some(_) => format!("cannot copy {name} to a temporary file: {error} (set TMPDIR)"),
    })
}
