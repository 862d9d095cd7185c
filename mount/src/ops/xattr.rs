//! Extended attributes. Besides those that programs store, the mount shows a znode's stat and ACL
//! in zkCli's syntax. These two are not listed, because programs that copy all listed attributes
//! could not set them.

use std::ffi::OsStr;

use fuser::Errno;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::metadata::permission::is_masked;
use znodefs_mount_core::metadata::{Metadata, XATTRS_LENGTH_MAX};
use znodefs_wire::{Acl, Stat};

use super::attributes::{set_acl, store};
use super::lookup::refresh::refresh;
use super::{Filesystem, area, lookup};
use crate::caller::Caller;
use crate::failure::{Failure, Result, require};

/// The explanation for the log if the servers reject a well-formed ACL.
const UNKNOWN_TO_SERVERS: &str = "rejected by the servers: unknown scheme, invalid ID (digest \
                                  expects USER:HASH, see `znode acl --help`), auth without \
                                  credentials, or more than 1000 entries";

/// The prefix of the extended attributes that show a znode's stat and ACL.
const PREFIX: &str = "user.znode.";

/// Makes a directory a lock area. It is stored and listed like the attributes of programs.
const LOCK_AREA: &str = "user.znode.locks";

/// An attribute that every znode has.
#[derive(Clone, Copy)]
enum Own {
    /// The only one that can be set.
    Acl,
    Stat(fn(&Stat) -> String),
}

impl Own {
    /// Returns the attribute whose name is [`PREFIX`] and `name`.
    fn named(name: &str) -> Option<Own> {
        Some(match name {
            "acl" => Own::Acl,
            "ctime" => Own::Stat(|stat| stat.ctime.to_string()),
            "version" => Own::Stat(|stat| stat.version.to_string()),
            "cversion" => Own::Stat(|stat| stat.cversion.to_string()),
            "aversion" => Own::Stat(|stat| stat.aversion.to_string()),
            "czxid" => Own::Stat(|stat| stat.czxid.to_string()),
            "mzxid" => Own::Stat(|stat| stat.mzxid.to_string()),
            "pzxid" => Own::Stat(|stat| stat.pzxid.to_string()),
            "ephemeral_owner" => Own::Stat(|stat| stat.ephemeral_owner.to_string()),
            _ => return None,
        })
    }
}

fn stored(fs: &Filesystem, number: InodeNo) -> Metadata {
    fs.cache.inodes().get(number).map(|inode| Metadata::of(&inode.znode.acl)).unwrap_or_default()
}

/// `GETXATTR`. Only `user.znode.*` may need a request to the servers, since the kernel and `ls` ask
/// for many attributes that do not exist.
pub(crate) async fn get(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    name: &OsStr,
) -> Result<Vec<u8>> {
    if name == LOCK_AREA {
        lookup::getattr(fs, number).await?;
    }
    let Some(own) = own_name(name) else {
        let value = name.to_str().and_then(|name| stored(fs, number).xattrs.remove(name));
        return Ok(value.ok_or(missing(name))?);
    };
    let own = Own::named(own).ok_or(Errno::ENODATA)?;
    lookup::getattr(fs, number).await?;
    let znode = fs.cache.inode(number)?.znode;
    let text = match own {
        Own::Stat(text_of) => text_of(&znode.stat),
        Own::Acl => {
            let acl = Metadata::without(&znode.acl);
            // Only the mount's owner sees hashes, since weak passwords can be guessed from them.
            let acl = if fs.access.is_owner(caller) { acl } else { Acl::without_hashes(&acl) };
            Acl::format_list(&acl)
        }
    };
    Ok(text.into_bytes())
}

/// `LISTXATTR`: returns the names of the stored attributes, each terminated by a zero byte.
pub(crate) fn list(fs: &Filesystem, number: InodeNo) -> Vec<u8> {
    stored(fs, number)
        .xattrs
        .into_keys()
        .flat_map(|name| format!("{name}\0").into_bytes())
        .collect()
}

/// Sets an attribute with the flags of setxattr(2), or removes it if the value is `None`.
pub(crate) async fn set(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    name: &OsStr,
    value: Option<&[u8]>,
    flags: i32,
) -> Result<()> {
    area::check_inode(fs, number).await?;
    let must_create = flags & libc::XATTR_CREATE != 0;
    let must_exist = flags & libc::XATTR_REPLACE != 0;
    let name = match (own_name(name).map(Own::named), name.to_str(), value) {
        (Some(Some(Own::Acl)), _, Some(_)) if must_create => Err(Errno::EEXIST),
        (Some(Some(Own::Acl)), _, Some(value)) => {
            return set_acl_text(fs, caller, number, value).await;
        }
        (None, Some(text), _) if is_storable(name) || value.is_none() => Ok(text),
        (None | Some(None), _, None) => Err(Errno::ENODATA),
        _ => Err(Errno::ENOTSUP),
    }?;

    fs.access.check_writable()?;
    require(fs.access.stores_metadata(), Errno::ENOTSUP)?;
    let mut inode = fs.cache.inode(number)?;
    // Programs routinely remove POSIX ACLs, which no file here has. That needs no request.
    if inode.is_live() && is_storable(OsStr::new(name)) {
        inode = refresh(fs, &inode).await?;
    }
    if name == LOCK_AREA {
        check_area(fs, caller, &inode, value).await?;
    }
    fs.access.check_owner_or_writer(caller, &inode).await?;

    let changed = |acl: &[Acl]| {
        let mut metadata = Metadata::of(acl);
        let before = match value {
            Some(value) => metadata.xattrs.insert(name.into(), value.into()),
            None => metadata.xattrs.remove(name),
        };
        (metadata, before.is_some())
    };

    let (metadata, existed) = changed(&inode.znode.acl);
    require(!(existed && must_create), Errno::EEXIST)?;
    require(existed || value.is_some() && !must_exist, Errno::ENODATA)?;
    require(metadata.xattrs_length() <= XATTRS_LENGTH_MAX, Errno::ENOSPC)?;
    store(fs, &inode, |znode| {
        let (metadata, _) = changed(&znode.acl);
        metadata.stored_in(&znode.acl)
    })
    .await
}

/// Checks a change of [`LOCK_AREA`]. It affects the files of all users, so only the owner makes it.
async fn check_area(
    fs: &Filesystem,
    caller: Caller,
    inode: &Inode,
    value: Option<&[u8]>,
) -> Result<()> {
    let Inode { path, znode, shape, .. } = inode;
    require(fs.access.owns(caller, znode).await, Errno::EPERM)?;
    let Some(value) = value else { return Ok(()) };
    require(shape.is_directory(), Errno::ENOTDIR)?;
    let reason = if value != b"1" {
        "expected the value 1 (to end a lock area, remove the attribute)".into()
    } else if znode.stat.ephemeral_owner.0 != 0 || fs.tree.is_lock_directory(path, znode).await? {
        format!("a lock cannot be an area ({})", area::NESTING)
    } else {
        return Ok(());
    };
    Err(Failure::explained(Errno::EINVAL, path, format!("{LOCK_AREA}: {reason}")))
}

/// Sets `user.znode.acl`, whose value is an ACL in zkCli's syntax.
async fn set_acl_text(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    value: &[u8],
) -> Result<()> {
    fs.access.check_writable()?;
    require(fs.access.is_owner(caller), Errno::EPERM)?;
    let inode = refresh(fs, &fs.cache.live_inode(number)?).await?;

    let refused = |reason: &dyn std::fmt::Display| {
        Failure::explained(Errno::EINVAL, &inode.path, format!("user.znode.acl: {reason}"))
    };
    let text = std::str::from_utf8(value).map_err(|_| refused(&"not UTF-8"))?;
    let acl = Acl::parse_list(text.trim()).map_err(|error| refused(&error))?;
    if acl.iter().any(is_masked) {
        return Err(refused(&"a digest has x in place of its hash, which would lock its user out"));
    }
    acl.iter().try_for_each(Acl::check_hash).map_err(|error| refused(&error))?;

    // Drop the stored mode, so that the new ACL determines it. The other metadata is kept.
    let mut metadata = Metadata::of(&inode.znode.acl);
    if !metadata.is_link() {
        (metadata.mode, metadata.is_default_mode) = (None, false);
    }
    metadata.times = metadata.times.filter(|times| !times.are_copied(&inode.znode.stat));
    match set_acl(fs, &inode, metadata.stored_in(&acl), None).await {
        Err(failure) if failure.errno() == Errno::EINVAL => Err(refused(&UNKNOWN_TO_SERVERS)),
        result => result.map(drop),
    }
}

/// Returns whether programs may store an attribute of this name. POSIX ACLs are excluded because
/// they would have to be enforced.
fn is_storable(name: &OsStr) -> bool {
    !name.as_encoded_bytes().starts_with(b"system.")
}

/// Returns the error for an attribute that a file does not have. After `ENOTSUP`, `ls -l` stops
/// asking for the POSIX ACL and the SELinux label of every file.
fn missing(name: &OsStr) -> Errno {
    if is_storable(name) && name != "security.selinux" { Errno::ENODATA } else { Errno::ENOTSUP }
}

fn own_name(name: &OsStr) -> Option<&str> {
    name.to_str().filter(|name| *name != LOCK_AREA)?.strip_prefix(PREFIX)
}
