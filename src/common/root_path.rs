//! Resolves a path on which root acts for another user, and finds the places where anyone but root
//! could redirect it.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, fstat, open, openat, readlinkat};
use rustix::io::Errno;

const LINKS_MAX: usize = 40;
const FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

#[derive(Debug, thiserror::Error)]
pub enum RootPathError {
    #[error("{} is a symbolic link that does not belong to root", .0.display())]
    ForeignLink(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A path after root's own symbolic links have been followed. Its end need not exist.
#[derive(Debug)]
pub struct RootPath {
    pub path: PathBuf,
    /// The first directory on the way in which another user can replace entries.
    pub open_directory: Option<PathBuf>,
}

/// Resolves a path. Sends no request to a file system that is mounted at its end.
pub fn resolve(path: &Path) -> Result<RootPath, RootPathError> {
    let names = |path: &Path| Vec::from_iter(path.iter().rev().map(ToOwned::to_owned));
    let mut rest = names(&std::path::absolute(path)?);
    let mut found = RootPath { path: PathBuf::new(), open_directory: None };
    let mut links = 0;
    while let Some(name) = rest.pop() {
        if name == ".." {
            found.path.pop();
            continue;
        }
        // The sticky bit does not help: anyone can create the entry once it is gone.
        let is_open = |it: std::fs::Metadata| it.uid() != 0 || it.mode() & 0o022 != 0;
        if found.open_directory.is_none() && found.path.metadata().is_ok_and(is_open) {
            found.open_directory = Some(found.path.clone());
        }
        let next = found.path.join(name);
        match target_of(&next)? {
            Some(_) if links == LINKS_MAX => return Err(io::Error::from(Errno::LOOP).into()),
            Some(target) => {
                links += 1;
                rest.extend(names(&target));
            }
            None => found.path = next.components().collect(),
        }
    }
    Ok(found)
}

/// Returns the target of a link of root, or `None` if the path is not a link.
fn target_of(path: &Path) -> Result<Option<PathBuf>, RootPathError> {
    // The owner and the target must be those of the same link.
    let entry = match open(path, FLAGS, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        opened => opened.map_err(io::Error::from)?,
    };
    let Ok(target) = readlinkat(&entry, "", Vec::new()) else { return Ok(None) };
    if fstat(&entry).map_err(io::Error::from)?.st_uid != 0 {
        return Err(RootPathError::ForeignLink(path.into()));
    }
    Ok(Some(std::ffi::OsString::from_vec(target.into_bytes()).into()))
}

/// Opens a canonical path with `O_PATH`, and follows no link that has appeared in it since it was
/// resolved. If its last component is such a link, the result is the link itself.
pub fn open_without_links(path: &Path) -> io::Result<OwnedFd> {
    let mut place = openat(CWD, "/", FLAGS, Mode::empty())?;
    for name in path.iter().skip(1) {
        place = openat(&place, name, FLAGS, Mode::empty())?;
    }
    Ok(place)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_that_appears_in_a_resolved_path_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        std::fs::create_dir_all(top.join("real/end")).unwrap();
        symlink("real", top.join("link")).unwrap();
        open_without_links(&top.join("real/end")).unwrap();
        let error = open_without_links(&top.join("link/end")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
        let link = fstat(open_without_links(&top.join("link")).unwrap()).unwrap();
        assert_eq!(link.st_mode & libc::S_IFMT, libc::S_IFLNK);
    }
}
