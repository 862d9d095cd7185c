//! The options that decide how the tree appears as files, and which users may access it.

use std::time::Duration;

use znodefs_mount_core::limit::Budget;

/// The default of [`MountOptions::cached_bytes_max`].
pub(crate) const CACHED_BYTES_MAX_DEFAULT: usize = 64 << 20;

/// How a tree is shown and who may access it. Every layer reads them with `Tree::options`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountOptions {
    /// The default owner of files; `None` is the mounting user.
    pub uid: Option<u32>,
    /// The default group of files; `None` is that of the mounting user.
    pub gid: Option<u32>,
    /// Permission bits to hide, as in `umask=022`.
    pub umask: Option<u16>,
    /// Without `umask`, permission bits to hide in files without a stored mode.
    pub default_umask: u16,
    /// Reject all changes with EROFS. Never passed to the kernel.
    pub read_only: bool,
    /// Reject chown with EPERM, and also any chmod that the ACL cannot enforce for other clients.
    pub strict_chmod: bool,
    /// Reject the changes of processes that have lost a lock.
    pub fence: bool,
    /// Store modes, owners, times and extended attributes in ACLs.
    pub metadata: bool,
    /// `sync`: commit every write immediately.
    pub sync: bool,
    /// `empty=dir`: show znodes that other clients have created with zero bytes as directories.
    pub empty_is_directory: bool,
    /// Allow all users.
    pub allow_other: bool,
    /// Allow root as well as the owner.
    pub allow_root: bool,
    /// With `allow_root`, allow this user too.
    pub allow_user: Option<u32>,
    /// The authenticated identities as (scheme, id) of an ACL entry: for the digest scheme
    /// `("digest", znodefs_wire::acl::digest_id("user:password"))`. If there are any, chmod edits the
    /// ACL.
    pub identities: Vec<(String, String)>,
    /// The subject of the certificate that the mount shows to the servers. It has the permissions
    /// of `x509` entries, but does not own new znodes.
    pub certificate_subject: Option<String>,
    /// Enable caching in the kernel and in this process.
    pub cache: bool,
    /// The maximum size of cached values.
    pub cached_bytes_max: usize,
    /// `stale=`: for how long reads are answered from old data while the servers have no quorum.
    pub stale: Option<Duration>,
    /// `fresh`: every read catches up with the leader first.
    pub fresh: bool,
    /// `hard`: calls wait for a server during an outage.
    pub hard: bool,
    /// `noflags`: open flags never make a znode ephemeral or sequential.
    pub no_flags: bool,
    /// `nostream`: appended data is committed only at a close.
    pub no_stream: bool,
    /// `close_after_rename`: a file that another host renames is reported as written and closed too.
    pub close_after_rename: bool,
    pub budget: Budget,
}

impl Default for MountOptions {
    /// Returns options for a read-write mount that only the mounting user may access.
    fn default() -> MountOptions {
        MountOptions {
            uid: None,
            gid: None,
            umask: None,
            default_umask: 0,
            read_only: false,
            strict_chmod: false,
            fence: true,
            metadata: true,
            sync: false,
            empty_is_directory: false,
            allow_other: false,
            allow_root: false,
            allow_user: None,
            identities: Vec::new(),
            certificate_subject: None,
            cache: true,
            cached_bytes_max: CACHED_BYTES_MAX_DEFAULT,
            stale: None,
            fresh: false,
            hard: true,
            no_flags: false,
            no_stream: false,
            close_after_rename: false,
            budget: Budget::default(),
        }
    }
}
