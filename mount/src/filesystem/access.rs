//! Owners, permission bits and access checks. The servers enforce what the mount itself may do.

use fuser::Errno;
use znodefs::Acl;

use super::{Directory, Filesystem, want};
use crate::kernel::caller::{Caller, Capability};
use crate::metadata::Metadata;
use crate::view::inode_table::Znode;

/// The owner, group and permission bits of a file, as shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ownership {
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The permission bits, including the sticky and set-ID bits.
    pub permissions: u16,
}

impl Filesystem {
    /// Returns the owner, group and permission bits of a znode. The defaults are those of the
    /// mount.
    pub(super) fn ownership(&self, acl: &[Acl], is_directory: bool) -> Ownership {
        self.ownership_with(&Metadata::of(acl), acl, is_directory)
    }

    /// Like [`Filesystem::ownership`], with the metadata that was already read from the ACL.
    pub(super) fn ownership_with(
        &self,
        metadata: &Metadata,
        acl: &[Acl],
        is_directory: bool,
    ) -> Ownership {
        let permissions = match metadata.permissions(is_directory) {
            // The ACL may have been restricted since.
            Some(given) => given & self.permitted(acl, is_directory) & !self.settings.umask,
            None => self.default_permissions(acl, is_directory),
        };
        Ownership {
            uid: metadata.uid.unwrap_or(self.settings.uid),
            gid: metadata.gid.unwrap_or(self.settings.gid),
            permissions,
        }
    }

    /// Returns the permission bits of a znode without a stored mode.
    fn default_permissions(&self, acl: &[Acl], is_directory: bool) -> u16 {
        let permissions = self.settings.identities.rights(acl).mode(is_directory);
        permissions & !self.settings.default_umask & !self.settings.umask
    }

    /// Returns the permission bits that an ACL allows. The group uses this mount like the owner,
    /// and ACLs have no permissions for executing and searching.
    fn permitted(&self, acl: &[Acl], is_directory: bool) -> u16 {
        let allowed = self.settings.identities.rights(acl).mode(is_directory);
        let class = |bits: u16| bits & 6 | 1;
        let (owner, other) = (class(allowed >> 6), class(allowed));
        0o7000 | owner << 6 | owner << 3 | other
    }

    /// Returns the ACL of a znode with another mode, including the file type. With credentials, the
    /// ACL itself follows the mode, and the rest is stored in it.
    pub(super) fn with_mode(&self, acl: &[Acl], mode: u32) -> Vec<Acl> {
        let mut metadata = Metadata::of(acl);
        let plain = Metadata::without(acl);
        let plain = self.settings.identities.with_mode(&plain, mode).unwrap_or(plain);
        let is_directory = mode & libc::S_IFMT == libc::S_IFDIR;
        let is_link = mode & libc::S_IFMT == libc::S_IFLNK;
        let shown = (mode & 0o7777) as u16 & !self.settings.umask;
        let is_default = !is_link && shown == self.default_permissions(&plain, is_directory);
        metadata.mode = (!is_default).then_some(mode);
        metadata.stored_in(&plain)
    }

    /// Returns the ACL for a new znode in a directory. The mode includes the file type.
    pub(super) fn acl_of_new(&self, caller: Caller, directory: &Directory, mode: u32) -> Vec<Acl> {
        let is_directory = mode & libc::S_IFMT == libc::S_IFDIR;
        let parent = self.ownership(&directory.znode.acl, true);
        let hands_down_group = parent.permissions & libc::S_ISGID as u16 != 0;
        let mode = mode | if hands_down_group && is_directory { libc::S_ISGID } else { 0 };
        let acl = self.with_mode(&self.settings.identities.acl_of_new(mode), mode);
        let gid = if hands_down_group { parent.gid } else { caller.gid };
        let (mounter, settings) = (&self.settings.mounter, &self.settings);
        // `uid=` and `gid=` set the owner of the mounting user's files.
        let is_default = |id, mounter, default| id == mounter || id == default;
        let metadata = Metadata {
            uid: (!is_default(caller.uid, mounter.0, settings.uid)).then_some(caller.uid),
            gid: (!is_default(gid, mounter.1, settings.gid)).then_some(gid),
            ..Metadata::of(&acl)
        };
        metadata.stored_in(&acl)
    }

    /// Returns whether the caller is the mount's owner or root.
    pub(super) fn is_owner(&self, caller: Caller) -> bool {
        caller.uid == 0 || caller.uid == self.settings.uid
    }

    /// Returns whether the caller may change a file's attributes.
    pub(super) fn owns(&self, caller: Caller, znode: &Znode) -> bool {
        let owner = Metadata::of(&znode.acl).uid.unwrap_or(self.settings.uid);
        self.is_owner(caller) || owner == caller.uid || caller.is_capable(Capability::Fowner, owner)
    }

    /// Checks a caller's access against the permission bits.
    pub(super) fn check(
        &self,
        caller: Caller,
        znode: &Znode,
        directory: bool,
        wanted: u16,
    ) -> Result<(), Errno> {
        let Ownership { uid, gid, permissions } = self.ownership(&znode.acl, directory);
        let granted = match caller {
            // Only the ACL restricts root, which may execute what any user may execute.
            Caller { uid: 0, .. } => {
                let allowed = self.settings.identities.rights(&znode.acl).mode(directory) >> 6;
                allowed | u16::from(permissions & 0o111 != 0)
            }
            caller if caller.uid == uid || caller.uid == self.settings.uid => permissions >> 6,
            caller if permissions >> 3 & 7 != permissions & 7 && caller.is_in_group(gid) => {
                permissions >> 3
            }
            _ => permissions,
        };
        if granted & wanted == wanted {
            return Ok(());
        }
        let is_capable = caller.is_capable(Capability::DacOverride, uid)
            || wanted & want::WRITE == 0 && caller.is_capable(Capability::DacReadSearch, uid);
        match is_capable && caller.uid != 0 {
            true => self.check(Caller { uid: 0, ..caller }, znode, directory, wanted),
            false => Err(Errno::EACCES),
        }
    }

    /// Checks a caller's access to a directory. The servers decide for the mount's owner, unless a
    /// chmod has denied access.
    pub(super) fn check_directory(
        &self,
        caller: Caller,
        znode: &Znode,
        wanted: u16,
    ) -> Result<(), Errno> {
        let is_open = caller.uid == 0
            || caller.uid == self.settings.uid && Metadata::of(&znode.acl).mode.is_none();
        if is_open { Ok(()) } else { self.check(caller, znode, true, wanted) }
    }

    /// Returns the directory of an inode for a change by the caller.
    pub(super) fn directory_to_change(
        &self,
        caller: Caller,
        number: u64,
    ) -> Result<Directory, Errno> {
        if super::status::is_status(number) {
            return Err(Errno::EACCES);
        }
        self.check_writable()?;
        let directory = self.directory(number)?;
        self.check_directory(caller, &directory.znode, want::WRITE | want::SEARCH)?;
        Ok(directory)
    }

    pub(super) fn check_writable(&self) -> Result<(), Errno> {
        if self.settings.read_only { Err(Errno::EROFS) } else { Ok(()) }
    }
}
