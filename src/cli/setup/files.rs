//! Reads and replaces small files. Replacing is atomic, so that neither a reader nor a crash can
//! observe a partial file.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::{User, geteuid};
use rustix::buffer::spare_capacity;
use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, lgetxattr, setxattr};
use rustix::io::Errno;
use znodefs_client::text_file;

use crate::cli::failure::Failure;

pub const PRIVATE: u32 = 0o600;
pub const PUBLIC: u32 = 0o644;

const ACL_NAME: &str = "system.posix_acl_access";

pub fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot {action} {}: {error}", path.display()))
}

/// Returns `None` if the file does not exist. Fails if bytes outside comments do not decode, since
/// writing the text back would destroy them.
pub fn read(path: &Path) -> Result<Option<String>, Failure> {
    let Some(text) = read_lossy(path)? else { return Ok(None) };
    text_file::check_lines(&text, &['#', '!', ';'])
        .map_err(|reason| Failure::failed(format!("{}: {reason}", path.display())))?;
    Ok(Some(text))
}

/// Reads a file that is only compared, or that may have any text around its PEM blocks.
pub fn read_lossy(path: &Path) -> Result<Option<String>, Failure> {
    match File::open(path)
        .and_then(|file| text_file::read_at_most(file, text_file::LIST_LENGTH_MAX))
    {
        Ok(bytes) => Ok(Some(text_file::decode(&bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(cannot("read", path)(error)),
    }
}

/// Writes a file durably, unless it has this text. An existing file keeps its group, mode and POSIX
/// ACL, and without `owner` its owner; a symbolic link stays. The administrator may have shared a
/// key with a service in these ways.
pub fn write(path: &Path, text: &str, mode: u32, owner: Option<&User>) -> Result<(), Failure> {
    let path = &follow_links(path).map_err(cannot("write", path))?;
    let old = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file);
    let old_owner = old.as_ref().map(MetadataExt::uid);
    let uid = owner.map(|user| user.uid.as_raw()).or(old_owner);
    let gid = old.as_ref().map(MetadataExt::gid).or(owner.map(|user| user.gid.as_raw()));
    if uid == old_owner && read_lossy(path)?.as_deref() == Some(text) {
        return Ok(());
    }
    let replace = || {
        let directory = path.parent().unwrap_or(path);
        let mut new = tempfile::NamedTempFile::new_in(directory)?;
        new.write_all(text.as_bytes())?;
        fchown(&new, uid, gid)?;
        if old.is_some() {
            copy_acl(path, new.as_file())?;
        }
        let mode = old.map_or(mode, |old| old.mode() & 0o777);
        new.as_file().set_permissions(Permissions::from_mode(mode))?;
        new.as_file().sync_all()?;
        new.persist(path)?;
        File::open(directory)?.sync_all()
    };
    replace().map_err(cannot("write", path))
}

/// Follows the symbolic links of root and of this user. Any other link is left to be replaced: a
/// service that owns its directory must not choose which file the administrator overwrites.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    const LINKS_MAX: usize = 40;
    let is_trusted = |metadata: fs::Metadata| {
        metadata.is_symlink() && [0, geteuid().as_raw()].contains(&metadata.uid())
    };
    let mut path = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        if !fs::symlink_metadata(&path).is_ok_and(is_trusted) {
            return Ok(path);
        }
        path = path.parent().unwrap_or(&path).join(fs::read_link(&path)?);
    }
    Err(Errno::LOOP.into())
}

/// Lets one user read a file besides its owner. A group would not do, since it may have other members.
pub fn grant_read(path: &Path, user: &User) -> Result<(), Failure> {
    const VERSION: u32 = 2;
    const NOBODY: u32 = u32::MAX;
    // The tag, the permissions and the ID, for the owner, the user, the group, the mask and others.
    let entries: [(u16, u16, u32); 5] = [
        (1, 6, NOBODY),
        (2, 4, user.uid.as_raw()),
        (4, 0, NOBODY),
        (16, 4, NOBODY),
        (32, 0, NOBODY),
    ];
    let mut acl = VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend(
            [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat(),
        );
    }
    let set = setxattr(path, ACL_NAME, &acl, XattrFlags::empty());
    set.map_err(|errno| cannot("set the POSIX ACL of", path)(errno.into()))
}

/// Gives a new file the POSIX ACL of an old one, or none, whatever its directory passes on.
fn copy_acl(old: &Path, new: &File) -> io::Result<()> {
    /// The maximum length of an extended attribute on Linux.
    const LENGTH_MAX: usize = 64 * 1024;
    let mut acl = Vec::with_capacity(LENGTH_MAX);
    let result = match lgetxattr(old, ACL_NAME, spare_capacity(&mut acl)) {
        Ok(_) => fsetxattr(new, ACL_NAME, &acl, XattrFlags::empty()),
        Err(Errno::NODATA) => fremovexattr(new, ACL_NAME),
        Err(Errno::OPNOTSUPP) => Ok(()),
        Err(errno) => Err(errno),
    };
    match result {
        Ok(()) | Err(Errno::NODATA) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

pub fn remove(path: &Path) -> Result<(), Failure> {
    fs::remove_file(path).map_err(cannot("remove", path))
}

/// Creates a missing directory with this mode, whatever the umask. Its parents are public.
pub fn create_directory(path: &Path, mode: u32) -> Result<(), Failure> {
    if path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent().filter(|parent| *parent != Path::new("")) {
        create_directory(parent, 0o755)?;
    }
    fs::DirBuilder::new().mode(mode).create(path).map_err(cannot("create", path))?;
    set_mode(path, mode)
}

pub fn set_mode(path: &Path, mode: u32) -> Result<(), Failure> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(cannot("set the mode of", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, b"# gr\xfcn\ndataDir=/a\n").unwrap();
        assert!(read(file.path()).is_ok_and(|text| text.unwrap().ends_with("\ndataDir=/a\n")));
        fs::write(&file, b"#\ndataDir=/gr\xfcn\n").unwrap();
        let failure = read(file.path()).err().unwrap();
        assert!(failure.message().contains("line 2: invalid bytes for UTF-8"));
    }
}
