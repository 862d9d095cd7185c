//! The file of `--pid-file`, which a predecessor and its successor may share.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

fn own_line() -> String {
    format!("{}\n", std::process::id())
}

/// Fails if this user cannot write the file, or its disk is full. Leaves the file as it is.
pub(super) fn check(path: &Path) -> io::Result<()> {
    match File::options().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        existing => return existing.map(drop),
    }
    let directory = path.parent().unwrap_or(Path::new("/"));
    tempfile::tempfile_in(directory)?.write_all(own_line().as_bytes())
}

pub(super) fn write(path: &Path) -> io::Result<()> {
    fs::write(path, own_line())
}

/// Removes the file, unless a successor has written its own PID.
pub(super) fn remove(path: &Path) {
    if znodefs_client::text_file::read(path).is_ok_and(|written| written == own_line().as_bytes()) {
        let _ = fs::remove_file(path);
    }
}
