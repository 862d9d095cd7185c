//! Owners, permission bits and access checks. The servers enforce what the mount itself may do.

pub(super) mod privacy;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use fuser::{Errno, FileAttr, FileType, INodeNo};
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::OpenMode;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::metadata::permission::ProvedIdentities;
use znodefs_mount_core::metadata::{CONFINED, Metadata};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::role::{Role, rule};
use znodefs_wire::{Acl, Permissions};

use crate::caller::processes::{Processes, inspect_thread};
use crate::caller::{Caller, Capability};
use crate::failure::{Result, require};
use crate::kernel::AttributeChange;
use crate::options::MountOptions;

/// The permission bits for access checks.
pub(crate) mod want {
    pub(crate) const READ: u16 = 4;
    pub(crate) const WRITE: u16 = 2;
    pub(crate) const SEARCH: u16 = 1;

    pub(super) fn is_covered(wanted: u16, granted: u16) -> bool {
        granted & wanted == wanted
    }

    pub(crate) fn to_open(flags: i32) -> u16 {
        /// The kernel sets this flag for execve(2). Programs cannot.
        const FMODE_EXEC: i32 = 0x20;
        let mode = super::OpenMode::of(flags);
        if flags & FMODE_EXEC != 0 {
            SEARCH
        } else {
            u16::from(mode.read) * READ + u16::from(mode.write) * WRITE
        }
    }
}

/// The [permission bits](want) of the three classes in a mode.
struct ClassBits {
    owner: u16,
    group: u16,
    others: u16,
}

impl ClassBits {
    fn of(mode: u16) -> ClassBits {
        let [owner, group, others] = [6, 3, 0].map(|shift| (mode >> shift) & 0o7);
        ClassBits { owner, group, others }
    }

    fn of_anyone(&self) -> u16 {
        self.owner | self.group | self.others
    }
}

/// The blank attributes on which those of every inode are based.
const NO_ATTRIBUTES: FileAttr = FileAttr {
    ino: INodeNo(0),
    size: 0,
    blocks: 0,
    atime: SystemTime::UNIX_EPOCH,
    mtime: SystemTime::UNIX_EPOCH,
    ctime: SystemTime::UNIX_EPOCH,
    crtime: SystemTime::UNIX_EPOCH,
    kind: FileType::RegularFile,
    perm: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    rdev: 0,
    // The recommended length of reads and writes.
    blksize: 128 * 1024,
    flags: 0,
};

/// The owner, group and permission bits of a file, as shown.
#[derive(PartialEq, Eq)]
pub(super) struct Ownership {
    pub uid: u32,
    pub gid: u32,
    /// With the sticky and set-ID bits.
    pub permissions: u16,
}

/// Maps ACLs to owners and modes and back, and checks the access of local users.
pub(crate) struct Access {
    options: MountOptions,
    identities: ProvedIdentities,
    processes: Arc<dyn Processes>,
    /// The default owner and group.
    uid: u32,
    gid: u32,
    /// The user and group of the mounting process.
    mounter_uid: u32,
    mounter_gid: u32,
    /// The permission bits to hide in all files.
    umask: u16,
    /// The permission bits to hide in files without a stored mode.
    default_umask: u16,
    is_hiding_logged: AtomicBool,
}

impl Access {
    pub(super) fn new(
        options: &MountOptions,
        identities: ProvedIdentities,
        processes: Arc<dyn Processes>,
    ) -> Access {
        let mounter_uid = nix::unistd::geteuid().as_raw();
        let mounter_gid = nix::unistd::getegid().as_raw();
        Access {
            options: options.clone(),
            identities,
            processes,
            uid: options.uid.unwrap_or(mounter_uid),
            gid: options.gid.unwrap_or(mounter_gid),
            mounter_uid,
            mounter_gid,
            umask: options.umask.unwrap_or(0),
            default_umask: options.umask.unwrap_or(options.default_umask),
            is_hiding_logged: AtomicBool::new(false),
        }
    }

    /// Returns the attributes of an empty file with the default owner.
    pub(crate) fn attributes(&self, number: InodeNo, kind: FileType, perm: u16) -> FileAttr {
        let ino = INodeNo(number.0);
        let perm = perm & !self.umask;
        FileAttr { ino, kind, perm, nlink: 1, uid: self.uid, gid: self.gid, ..NO_ATTRIBUTES }
    }

    pub(super) fn open_mode(&self, flags: i32) -> OpenMode {
        let mode = OpenMode::of(flags);
        OpenMode { write_through: mode.write_through || self.options.sync, ..mode }
    }

    /// Returns whether a user may enter the mount.
    pub(crate) fn admits(&self, uid: u32) -> bool {
        let is_guest =
            self.options.allow_root && (uid == 0 || self.options.allow_user == Some(uid));
        self.options.allow_other || uid == self.mounter_uid || is_guest
    }

    /// Returns whether only the owner and root may enter the root directory.
    pub(super) fn is_closed_to_others(&self) -> bool {
        self.options.allow_root && !self.options.allow_other
    }

    /// Returns whether other users have access, so that the kernel checks permissions itself.
    pub(super) fn is_shared(&self) -> bool {
        self.options.allow_root || self.options.allow_other
    }

    pub(super) fn has_credentials(&self) -> bool {
        !self.identities.is_empty()
    }

    /// Returns whether a chmod or chown succeeds even if it cannot be stored, so that `cp -p` works
    /// without credentials. A mode that takes rights away must hold.
    pub(super) fn may_drop(&self, inode: &Inode, mode: Option<u32>) -> bool {
        let shown = self.ownership(&inode.znode.acl, inode.shape.is_directory()).permissions;
        let restricts = mode.is_some_and(|mode| u32::from(shown) & 0o777 & !mode != 0);
        let must_hold = restricts && self.options.metadata;
        !(self.has_credentials() || self.options.strict_chmod || must_hold)
    }

    /// Returns whether an ACL may give the mount a permission.
    pub(super) fn is_granted(&self, acl: &[Acl], permission: Permissions) -> bool {
        self.identities.rights(acl).owner.intersects(permission)
    }

    /// Returns whether an ACL lets this mount change the ACL, but not the data, as after `chmod
    /// 444`.
    pub(super) fn is_own_read_only(&self, acl: &[Acl]) -> bool {
        let rights = self.identities.rights(acl).owner;
        self.has_credentials()
            && rights.intersects(Permissions::ADMIN)
            && !rights.intersects(Permissions::WRITE)
    }

    /// Returns the owner, group and permission bits of a znode. The defaults are those of the
    /// mount.
    pub(super) fn ownership(&self, acl: &[Acl], is_directory: bool) -> Ownership {
        self.ownership_with(&Metadata::of(acl), acl, is_directory)
    }

    pub(super) fn ownership_of_file(&self, acl: &[Acl]) -> Ownership {
        self.ownership(acl, false)
    }

    pub(super) fn ownership_of_directory(&self, acl: &[Acl]) -> Ownership {
        self.ownership(acl, true)
    }

    /// Like [`Access::ownership`], for what an inode of this shape shows. The metadata of a
    /// directory does not open its `@data`, which needs the mode of a file for that.
    pub(super) fn shown(&self, shape: Shape, metadata: &Metadata, acl: &[Acl]) -> Ownership {
        let mut shown = self.ownership_with(metadata, acl, shape.is_directory());
        let has_own_mode = metadata.mode.is_some_and(|mode| mode & libc::S_IFMT == libc::S_IFREG);
        if shape == Shape::Data
            && !has_own_mode
            && znodefs_file_view::metadata::is_for_some_hosts(acl)
        {
            shown.permissions &= 0o700;
        }
        shown
    }

    fn ownership_with(&self, metadata: &Metadata, acl: &[Acl], is_directory: bool) -> Ownership {
        Ownership {
            uid: metadata.uid.unwrap_or(self.uid),
            gid: metadata.gid.unwrap_or(self.gid),
            permissions: self.permissions(acl, metadata.mode, is_directory),
        }
    }

    fn permissions(&self, acl: &[Acl], stored: Option<u32>, is_directory: bool) -> u16 {
        self.identities.permissions(acl, stored, is_directory, self.default_umask) & !self.umask
    }

    /// Returns a znode's ACL after a change to `mode`, which includes the file type. With
    /// credentials, the ACL's entries express the mode as far as the directory's ACL allows. A mode
    /// that they cannot show is stored as metadata.
    pub(super) fn with_mode(&self, acl: &[Acl], directory: &[Acl], mode: u32) -> Vec<Acl> {
        let mut metadata = Metadata::of(acl);
        let mut plain = Metadata::without(acl);
        if self.is_private(&plain) && !directory.is_empty() {
            // A private znode whose new mode admits others inherits its directory's ACL entries
            // again.
            plain = self.identities.acl_of_new(&Metadata::without(directory), mode);
        }

        // The directory's ACL limits only new permissions, not those that the znode already grants.
        let allowed = [directory, &plain].concat();
        let changed = self.identities.with_mode(&plain, mode);
        let confined = changed.as_ref().map(|changed| self.identities.confined(changed, &allowed));
        let mode = if confined == changed { mode } else { mode | CONFINED };
        let plain = confined.unwrap_or(plain);

        let is_directory = mode & libc::S_IFMT == libc::S_IFDIR;
        let is_link = mode & libc::S_IFMT == libc::S_IFLNK;
        let shown = (mode & 0o7777) as u16 & !self.umask;
        // Such a file would be closed to other users without any metadata.
        let needs_mode = !is_directory && znodefs_file_view::metadata::is_for_some_hosts(&plain);
        let default = needs_mode.then_some(libc::S_IFREG | u32::from(0o666 & !self.default_umask));
        let is_default = !is_link && shown == self.permissions(&plain, default, is_directory);
        metadata.mode = (!is_default || needs_mode).then_some(mode);
        metadata.is_default_mode = is_default && needs_mode;
        metadata.stored_in(&plain)
    }

    /// Returns the ACL for a new znode in a directory. The mode includes the file type.
    pub(super) fn acl_of_new(
        &self,
        caller: Caller,
        directory: &[Acl],
        mode: u32,
    ) -> Result<Vec<Acl>> {
        let is_directory = mode & libc::S_IFMT == libc::S_IFDIR;
        // Only metadata makes a znode a symbolic link.
        require(self.options.metadata || mode & libc::S_IFMT != libc::S_IFLNK, Errno::EPERM)?;

        let parent = self.ownership_of_directory(directory);
        let hands_down_group = parent.permissions & libc::S_ISGID as u16 != 0;
        let mode = mode | if hands_down_group && is_directory { libc::S_ISGID } else { 0 };
        let acl = self.identities.acl_of_new(&Metadata::without(directory), mode);
        let acl = self.with_mode(&acl, directory, mode);

        let gid = if hands_down_group { parent.gid } else { caller.gid };
        // The owner and group are stored only if they are not the defaults. The mounting user's
        // files count as default too, since `uid=` and `gid=` set their owner.
        let is_default = |id, mounter, default| id == mounter || id == default;
        let metadata = Metadata {
            uid: (!is_default(caller.uid, self.mounter_uid, self.uid)).then_some(caller.uid),
            gid: (!is_default(gid, self.mounter_gid, self.gid)).then_some(gid),
            ..Metadata::of(&acl)
        };
        Ok(self.storable(metadata.stored_in(&acl), &[]))
    }

    /// Returns whether an ACL admits only this host. That requires a certificate with a role.
    pub(super) fn is_private(&self, acl: &[Acl]) -> bool {
        self.identities.is_private(acl)
    }

    /// Returns a znode's new ACL after a rename or chmod has changed the ACL of its directory from
    /// `before` to `directory`; `None` if the znode's ACL stays.
    ///
    /// A znode that is private to its host, or below an access rule, keeps its mode in the
    /// metadata. When its directory is shared again, that mode decides who gets access.
    pub(super) fn acl_for_new_parent(
        &self,
        [before, directory]: [&[Acl]; 2],
        acl: &[Acl],
        is_directory: bool,
    ) -> Option<Vec<Acl>> {
        let metadata = Metadata::of(acl);
        let mode = metadata.mode.map(|mode| mode & !CONFINED);
        let shown_mode = || {
            let kind = if is_directory { libc::S_IFDIR } else { libc::S_IFREG };
            let kind = if metadata.is_link() { libc::S_IFLNK } else { kind };
            kind | u32::from(self.ownership(acl, is_directory).permissions)
        };

        let mode = match [before, directory, acl].map(|acl| self.is_private(acl)) {
            // The znode is under an access rule that it has not inherited from this directory.
            _ if rule::is_ruled(acl) && !rule::is_ruled(before) => return None,
            _ if rule::is_ruled(acl) || rule::is_ruled(directory) => shown_mode(),
            // A private znode whose directory stops being private.
            [true, false, true] => mode?,
            // A shared znode whose directory is private now.
            [_, true, false] => shown_mode(),
            _ => return self.identities.moved_into(&Metadata::without(directory), acl),
        };

        let new = self.identities.acl_of_new(&Metadata::without(directory), mode);
        let new = self.storable(self.with_mode(&metadata.stored_in(&new), directory, mode), acl);
        (new != acl).then_some(new)
    }

    /// Logs, once, why this host may not read a znode of another host.
    pub(super) fn explain_hidden(&self, path: &str) {
        if self.identities.has_role() && !self.is_hiding_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                %path,
                "this host may not read the znode: a mode or umask such as 600 or 077 makes it \
                 private to the host that has created it, or a rule omits this host (share its \
                 directory with 'znode access'; logged once)"
            );
        }
    }

    /// Returns the ACL that is assumed for the parent directory of the mount's root.
    pub(super) fn above_root(&self) -> Vec<Acl> {
        vec![Acl::world(Permissions::ALL), Role::Writer.acl(Permissions::ALL)]
    }

    pub(super) fn stores_metadata(&self) -> bool {
        self.options.metadata
    }

    /// Returns the ACL to store in place of `old`. With `nometadata` it keeps the old metadata.
    pub(super) fn storable(&self, acl: Vec<Acl>, old: &[Acl]) -> Vec<Acl> {
        if self.options.metadata { acl } else { Metadata::of(old).stored_in(&acl) }
    }

    /// Returns whether the caller is the mount's owner or root.
    pub(super) fn is_owner(&self, caller: Caller) -> bool {
        caller.uid == 0 || caller.uid == self.uid
    }

    /// Returns whether the caller may change a file's attributes.
    pub(super) async fn owns(&self, caller: Caller, znode: &Znode) -> bool {
        let owner = Metadata::of(&znode.acl).uid.unwrap_or(self.uid);
        let is_capable = self.is_capable(caller, Capability::Fowner, owner);
        self.is_owner(caller) || owner == caller.uid || is_capable.await
    }

    /// Checks that the caller owns a file or may write it.
    pub(super) async fn check_owner_or_writer(&self, caller: Caller, inode: &Inode) -> Result<()> {
        if self.owns(caller, &inode.znode).await {
            Ok(())
        } else {
            self.check(caller, inode, want::WRITE).await
        }
    }

    /// Checks a caller's access against the permission bits.
    pub(super) async fn check(&self, caller: Caller, inode: &Inode, wanted: u16) -> Result<()> {
        self.check_acl(caller, inode.shape, &inode.znode.acl, wanted).await
    }

    /// Like [`Access::check`], for a znode that need not have an inode.
    pub(super) async fn check_acl(
        &self,
        caller: Caller,
        shape: Shape,
        acl: &[Acl],
        wanted: u16,
    ) -> Result<()> {
        let Ownership { uid, gid, permissions } = self.shown(shape, &Metadata::of(acl), acl);
        let bits = ClassBits::of(permissions);
        // Only the ACL restricts root. Root may also execute a file that any user may execute.
        let of_acl = ClassBits::of(self.identities.rights(acl).mode(shape.is_directory())).owner;
        let of_root = of_acl | (bits.of_anyone() & want::SEARCH);

        let granted = if caller.uid == 0 {
            of_root
        } else if caller.uid == uid || caller.uid == self.uid {
            bits.owner
        } else if bits.group != bits.others && self.is_in_group(caller, gid).await {
            bits.group
        } else {
            bits.others
        };
        if want::is_covered(wanted, granted) {
            return Ok(());
        }

        // A capability gives at most what root has.
        require(want::is_covered(wanted, of_root), Errno::EACCES)?;
        let only_reads = wanted & want::WRITE == 0;
        let is_capable =
            inspect_thread(&self.processes, caller.thread, move |processes, thread| {
                processes.is_capable(thread, Capability::DacOverride, uid)
                    || (only_reads && processes.is_capable(thread, Capability::DacReadSearch, uid))
            });
        require(is_capable.await, Errno::EACCES)
    }

    /// Checks a caller's access to a directory. For root, and for the mount's owner unless the
    /// directory has a stored mode, the check is left to the servers.
    pub(super) async fn check_directory(
        &self,
        caller: Caller,
        directory: &Inode,
        wanted: u16,
    ) -> Result<()> {
        let has_stored_mode = || Metadata::of(&directory.znode.acl).mode.is_some();
        if caller.uid == 0 || (caller.uid == self.uid && !has_stored_mode()) {
            return Ok(());
        }
        self.check(caller, directory, wanted).await
    }

    /// Checks whether the caller may change the mode, owner or group. The owner cannot give the
    /// file to another user or to a group of others; root can.
    pub(super) async fn check_ownership_change(
        &self,
        caller: Caller,
        inode: &Inode,
        change: AttributeChange,
    ) -> Result<()> {
        let Ownership { uid, gid, .. } =
            self.ownership(&inode.znode.acl, inode.shape.is_directory());
        let gives_away = change.uid.is_some_and(|new| new != uid);
        let group = change.gid.unwrap_or(gid);
        let may_as_owner = async {
            self.owns(caller, &inode.znode).await
                && !gives_away
                && (group == gid || self.is_in_group(caller, group).await)
        };
        let may_by_capability = async {
            change.mode.is_none() && self.is_capable(caller, Capability::Chown, uid).await
        };
        require(caller.uid == 0 || may_as_owner.await || may_by_capability.await, Errno::EPERM)?;

        // `-o strict_chmod` refuses changes that only mounts would honor, and not the servers.
        let is_unenforced_mode = change.mode.is_some() && !self.has_credentials();
        let binds_only_mounts = gives_away || group != gid || is_unenforced_mode;
        require(!(self.options.strict_chmod && binds_only_mounts), Errno::EPERM)
    }

    /// Returns the ACL of a znode after a chmod or chown. `type_bits` is its `S_IFMT`.
    pub(super) fn with_ownership(
        &self,
        acl: &[Acl],
        directory: &[Acl],
        type_bits: u32,
        change: AttributeChange,
    ) -> Vec<Acl> {
        let acl = change.mode.map_or(acl.to_vec(), |mode| {
            self.with_mode(acl, directory, (mode & 0o7777) | type_bits)
        });
        let mut metadata = Metadata::of(&acl);
        if change.mode.is_none() && type_bits == libc::S_IFREG {
            // chown(2) clears the set-ID bits.
            let group = |mode| if mode & libc::S_IXGRP == 0 { 0 } else { libc::S_ISGID };
            metadata.mode = metadata.mode.map(|mode| mode & !(libc::S_ISUID | group(mode)));
        }
        metadata.uid = change.uid.map_or(metadata.uid, |uid| (uid != self.uid).then_some(uid));
        metadata.gid = change.gid.map_or(metadata.gid, |gid| (gid != self.gid).then_some(gid));
        metadata.stored_in(&acl)
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        require(!self.options.read_only, Errno::EROFS)
    }

    async fn is_in_group(&self, caller: Caller, gid: u32) -> bool {
        caller.gid == gid
            || inspect_thread(&self.processes, caller.thread, move |processes, thread| {
                processes.is_in_group(thread, gid)
            })
            .await
    }

    async fn is_capable(&self, caller: Caller, capability: Capability, owner: u32) -> bool {
        inspect_thread(&self.processes, caller.thread, move |processes, thread| {
            processes.is_capable(thread, capability, owner)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use znodefs_mount_core::kernel::NO_THREAD;

    use super::*;
    use crate::caller::process::Proc;

    #[tokio::test]
    async fn an_invisible_caller_is_in_its_own_group() {
        let access =
            Access::new(&MountOptions::default(), Default::default(), Arc::new(Proc::default()));
        let caller = Caller { uid: 1, gid: 5, thread: NO_THREAD };
        assert!(access.is_in_group(caller, 5).await);
        assert!(!access.is_in_group(caller, 4).await);
    }
}
