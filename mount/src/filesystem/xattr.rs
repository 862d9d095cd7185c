//! Extended attributes: those stored by programs, and a znode's stat and ACL in zkCli's syntax. The
//! latter are not listed, because programs that copy all listed attributes could not set them.

use std::ffi::OsStr;

use fuser::Errno;
use znodefs::{Acl, Stat};

use super::create::log_refusal;
use super::{Filesystem, status, want};
use crate::kernel::caller::Caller;
use crate::metadata::{Metadata, XATTRS_LENGTH_MAX};

/// The reason if servers reject a well-formed ACL.
const UNKNOWN_TO_SERVERS: &str = "rejected by the servers: unknown scheme, invalid ID (digest \
                                  expects USER:HASH, see `znode acl --help`), or auth without \
                                  credentials";

/// The prefix of the names.
const PREFIX: &str = "user.znode.";

/// The only one that can be set.
const ACL: &str = "acl";

/// Returns an attribute of the stat as text.
fn of_stat(name: &str, stat: &Stat) -> Option<String> {
    Some(match name {
        "ctime" => stat.ctime.to_string(),
        "version" => stat.version.to_string(),
        "cversion" => stat.cversion.to_string(),
        "aversion" => stat.aversion.to_string(),
        "czxid" => stat.czxid.to_string(),
        "mzxid" => stat.mzxid.to_string(),
        "pzxid" => stat.pzxid.to_string(),
        "ephemeral_owner" => stat.ephemeral_owner.to_string(),
        _ => return None,
    })
}

/// The attributes of every znode.
const NAMES: [&str; 9] =
    ["ctime", "version", "cversion", "aversion", "czxid", "mzxid", "pzxid", "ephemeral_owner", ACL];

impl Filesystem {
    /// `GETXATTR`, if no request is needed: the kernel and `ls` ask for many attributes that do not
    /// exist.
    pub fn known_xattr(&self, number: u64, name: &OsStr) -> Option<Result<Vec<u8>, Errno>> {
        if status::is_status(number) {
            return Some(Err(Errno::ENODATA));
        }
        match own_name(name) {
            Some(name) if NAMES.contains(&name) => None,
            Some(_) => Some(Err(Errno::ENODATA)),
            None => Some(self.stored_xattr(number, name).ok_or(missing(name))),
        }
    }

    fn stored_xattr(&self, number: u64, name: &OsStr) -> Option<Vec<u8>> {
        let view = self.view.lock();
        let mut xattrs = Metadata::of(&view.inodes.get(number)?.znode.acl).xattrs;
        xattrs.remove(name.to_str()?)
    }

    /// `GETXATTR` for the stat and ACL, as text.
    pub async fn getxattr(
        &self,
        caller: Caller,
        number: u64,
        name: &OsStr,
    ) -> Result<Vec<u8>, Errno> {
        if let Some(known) = self.known_xattr(number, name) {
            return known;
        }
        self.getattr(number).await?;
        let znode = self.inode(number)?.znode;
        let text = match own_name(name) {
            Some(ACL) => {
                let acl = Metadata::without(&znode.acl);
                // Only the mount's owner sees hashes, since weak passwords can be guessed from
                // them.
                let acl = if self.is_owner(caller) { acl } else { Acl::without_hashes(&acl) };
                Some(Acl::format_list(&acl))
            }
            Some(name) => of_stat(name, &znode.stat),
            None => None,
        };
        text.map(String::into_bytes).ok_or(Errno::ENODATA)
    }

    /// `LISTXATTR`: returns the names, each followed by a zero byte.
    pub fn listxattr(&self, number: u64) -> Vec<u8> {
        let view = self.view.lock();
        let xattrs = view.inodes.get(number).map(|inode| Metadata::of(&inode.znode.acl).xattrs);
        let names = xattrs.unwrap_or_default().into_keys();
        names.flat_map(|name| format!("{name}\0").into_bytes()).collect()
    }

    /// `SETXATTR`, with the flags of setxattr(2).
    pub async fn setxattr(
        &self,
        caller: Caller,
        number: u64,
        name: &OsStr,
        value: &[u8],
        flags: i32,
    ) -> Result<(), Errno> {
        let may_exist = !status::is_status(number);
        match own_name(name) {
            Some(ACL) if may_exist && flags & libc::XATTR_CREATE != 0 => Err(Errno::EEXIST),
            Some(ACL) if may_exist => self.set_acl_text(caller, number, value).await,
            None if may_exist && is_storable(name) => {
                let name = name.to_str().ok_or(Errno::ENOTSUP)?;
                self.store_xattr(caller, number, name, Some(value), flags).await
            }
            _ => Err(Errno::ENOTSUP),
        }
    }

    async fn set_acl_text(&self, caller: Caller, number: u64, value: &[u8]) -> Result<(), Errno> {
        self.check_writable()?;
        if !self.is_owner(caller) {
            return Err(Errno::EPERM);
        }
        let inode = self.live_inode(number)?;
        let refused = |reason: &dyn std::fmt::Display| {
            log_refusal(&inode.path, &format!("user.znode.acl: {reason}"));
            Errno::EINVAL
        };
        let text = std::str::from_utf8(value).map_err(|_| refused(&"not UTF-8"))?;
        let acl = Acl::parse_list(text.trim()).map_err(|error| refused(&error))?;
        // The mode follows the new ACL; the other metadata is kept.
        let mut metadata = Metadata::of(&inode.znode.acl);
        metadata.mode = metadata.mode.filter(|_| metadata.is_link());
        let acl = metadata.stored_in(&acl);
        // The text replaces any version, and repeating that is harmless.
        loop {
            match self.set_acl(&inode, acl.clone(), -1).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(Errno::EINVAL) => return Err(refused(&UNKNOWN_TO_SERVERS)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Stores an attribute, or removes it if the value is `None`.
    async fn store_xattr(
        &self,
        caller: Caller,
        number: u64,
        name: &str,
        value: Option<&[u8]>,
        flags: i32,
    ) -> Result<(), Errno> {
        self.check_writable()?;
        let inode = self.inode(number)?;
        if !self.owns(caller, &inode.znode) {
            self.check(caller, &inode.znode, inode.view.is_directory(), want::WRITE)?;
        }
        let mut metadata = Metadata::of(&inode.znode.acl);
        let existed = match value {
            Some(value) => metadata.xattrs.insert(name.into(), value.into()).is_some(),
            None => metadata.xattrs.remove(name).is_some(),
        };
        if existed && flags & libc::XATTR_CREATE != 0 {
            return Err(Errno::EEXIST);
        }
        if !existed && (value.is_none() || flags & libc::XATTR_REPLACE != 0) {
            return Err(Errno::ENODATA);
        }
        if metadata.xattrs_length() > XATTRS_LENGTH_MAX {
            return Err(Errno::ENOSPC);
        }
        self.store(number, |znode| {
            let mut metadata = Metadata::of(&znode.acl);
            match value {
                Some(value) => metadata.xattrs.insert(name.into(), value.into()),
                None => metadata.xattrs.remove(name),
            };
            metadata.stored_in(&znode.acl)
        })
        .await
    }

    /// `REMOVEXATTR`.
    pub async fn removexattr(
        &self,
        caller: Caller,
        number: u64,
        name: &OsStr,
    ) -> Result<(), Errno> {
        match (own_name(name), name.to_str()) {
            (None, Some(name)) if !status::is_status(number) => {
                self.store_xattr(caller, number, name, None, 0).await
            }
            (Some(own), _) if NAMES.contains(&own) => Err(Errno::ENOTSUP),
            _ => Err(Errno::ENODATA),
        }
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
    name.to_str()?.strip_prefix(PREFIX)
}
