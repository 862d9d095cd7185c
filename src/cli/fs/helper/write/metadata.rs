//! The mode, owner and extended attributes of a file, and their transfer to its replacement.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use nix::unistd::getegid;
use rustix::buffer::spare_capacity;
use rustix::fs::{XattrFlags, lgetxattr, llistxattr, lsetxattr};
use znodefs_common::mount_request;

use crate::cli::fs::helper::{Context, Error, Result};

const ACL: &CStr = c"user.znode.acl";
const EPHEMERAL_OWNER: &CStr = c"user.znode.ephemeral_owner";
/// The kernel's limit for a value, and for the list of names.
const ATTRIBUTE_LENGTH_MAX: usize = 64 * 1024;
const GROUP_BITS: u32 = 0o070;

pub struct Metadata {
    mode: u32,
    user: u32,
    group: u32,
    attributes: BTreeMap<CString, Vec<u8>>,
    acl: Vec<u8>,
    pub is_ephemeral: bool,
}

impl Metadata {
    fn of(path: &Path) -> Result<Metadata> {
        let stat = path.symlink_metadata().to("read the file's metadata")?;
        let read = |name: &CStr| get_attribute(path, name).to("read the file's attributes");
        let names = list_attributes(path).to("read the file's attributes")?;
        let attributes = names.into_iter().map(|name| read(&name).map(|value| (name, value)));
        Ok(Metadata {
            mode: stat.mode() & 0o7777,
            user: stat.uid(),
            group: stat.gid(),
            attributes: attributes.collect::<Result<_>>()?,
            acl: read(ACL)?,
            is_ephemeral: read(EPHEMERAL_OWNER)? != b"0x0",
        })
    }

    /// Like [`Metadata::of`], from the servers.
    pub fn newest(path: &Path) -> Result<Metadata> {
        mount_request::refresh(path);
        Metadata::of(path)
    }

    /// Returns the mode of a replacement that does not have the right group yet.
    pub fn first_mode(&self) -> u32 {
        if self.group == getegid().as_raw() { self.mode } else { self.mode & !GROUP_BITS }
    }

    /// Gives this metadata to an empty file, so that the value never has other readers.
    pub fn apply(&self, path: &Path) -> Result<()> {
        let new = Metadata::of(path)?;
        if self.is_kept_in(&new) {
            return Ok(());
        }
        let set_mode = |mode| {
            std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).to("keep the mode")
        };

        if (new.user, new.group) != (self.user, self.group) {
            chown(path, Some(self.user), Some(self.group)).to("keep the owner and group")?;
        }
        if !self.attributes.is_empty() {
            // Setting them takes write permission.
            set_mode(self.mode | 0o200)?;
        }
        for (name, value) in &self.attributes {
            lsetxattr(path, name, value, XattrFlags::empty()).to("keep the attributes")?;
        }
        set_mode(self.mode)?;
        if !self.has_acl_of(&Metadata::of(path)?) {
            lsetxattr(path, ACL, &self.acl, XattrFlags::empty()).to("keep the ACL")?;
            // A new ACL resets the mode.
            set_mode(self.mode)?;
        }

        // A mount without the right to store metadata reports success.
        if !self.is_kept_in(&Metadata::of(path)?) {
            return Err(Error::Refused("cannot keep the mode, owner and attributes".into()));
        }
        Ok(())
    }

    fn is_kept_in(&self, new: &Metadata) -> bool {
        (self.mode, self.user, self.group) == (new.mode, new.user, new.group)
            && self.attributes == new.attributes
            && self.has_acl_of(new)
    }

    fn has_acl_of(&self, other: &Metadata) -> bool {
        let [ours, theirs] = [self, other].map(|metadata| {
            let mut entries: Vec<_> = metadata.acl.split(|byte| *byte == b',').collect();
            entries.sort_unstable();
            entries
        });
        ours == theirs
    }
}

fn list_attributes(path: &Path) -> rustix::io::Result<Vec<CString>> {
    let mut list = Vec::with_capacity(ATTRIBUTE_LENGTH_MAX);
    llistxattr(path, spare_capacity(&mut list))?;
    let names = list.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(names.filter_map(|name| CString::new(name).ok()).collect())
}

fn get_attribute(path: &Path, name: &CStr) -> rustix::io::Result<Vec<u8>> {
    let mut value = Vec::with_capacity(ATTRIBUTE_LENGTH_MAX);
    lgetxattr(path, name, spare_capacity(&mut value))?;
    Ok(value)
}
