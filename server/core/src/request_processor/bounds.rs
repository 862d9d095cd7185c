//! Size limits for markers and for the queues of file locks, which apply to clients with a role
//! (`ssl.roles`). These znodes lie outside of the hosts' directories, so no quota counts them.
//! Quotas do not count paths and ACLs either, so this module also limits those for services. No
//! I/O.

use znodefs_wire::filter::MARKER_PREFIX;
use znodefs_wire::role::rule::{self, LOCKS_PATH};
use znodefs_wire::stat::size;
use znodefs_wire::{Acl, ErrorCode, path};

use super::outstanding::NodeState;
use super::size::SMALL_DATA_MAX;
use super::{RequestContext, RequestProcessor};
use crate::rights::{is_above_queues, is_queue};
use crate::tree::{OwnerKind, ZOOKEEPER_PATH};

/// The maximum bytes in the name of a marker or lock contender, and likewise in its data and its
/// ACL.
const PART_MAX: u16 = 1024;

/// The maximum length of a lock queue's name, which is the percent-encoded path of the locked file,
/// including the chroot.
const QUEUE_NAME_MAX: usize = 16 << 10;

/// The maximum length of a path that a service creates, except for the queues of locks.
const SERVICE_PATH_MAX: usize = 4096;

/// The maximum bytes and number of the entries that a service adds to the ACL of a rule. A mount adds
/// one, which has room for 4 KiB of percent-encoded extended attributes.
const SERVICE_METADATA_MAX: usize = 16 << 10;
const SERVICE_ENTRIES_MAX: usize = 8;

/// Fails with `QuotaExceeded` if a service creates a znode with too long a path.
pub(super) fn check_path(context: &RequestContext<'_>, path: &str) -> Result<(), ErrorCode> {
    let fits = path.len() <= SERVICE_PATH_MAX || path::is_within(path, LOCKS_PATH);
    if fits || context.rights.service_name().is_none() {
        Ok(())
    } else {
        Err(ErrorCode::QuotaExceeded)
    }
}

/// Fails with `QuotaExceeded` if a service stores too much metadata in an ACL. After `InvalidAcl`, a
/// mount would go on without the metadata.
pub(super) fn check_acl(context: &RequestContext<'_>, acl: &[Acl]) -> Result<(), ErrorCode> {
    if context.rights.service_name().is_none() {
        return Ok(());
    }
    let added = acl.iter().filter(|entry| entry.permissions.0 == 0 && entry.scheme != rule::SCHEME);
    let fits = added.clone().count() <= SERVICE_ENTRIES_MAX
        && added.map(|entry| entry.id.len()).sum::<usize>() <= SERVICE_METADATA_MAX;
    if fits { Ok(()) } else { Err(ErrorCode::QuotaExceeded) }
}

/// Fails with `QuotaExceeded` if a write leaves a marker, lock queue or contender too large, or
/// creates a marker or contender that is not ephemeral.
pub(super) fn check(
    context: &RequestContext<'_>,
    path: &str,
    node: &NodeState,
) -> Result<(), ErrorCode> {
    let (may_last, name_max, data_max) = if is_queue(path) || is_above_queues(path) {
        (true, QUEUE_NAME_MAX, 0)
    } else if path::is_within(path, LOCKS_PATH) || path.starts_with(MARKER_PREFIX) {
        (false, PART_MAX.into(), PART_MAX.into())
    } else if path::parent(path) == Some(ZOOKEEPER_PATH) {
        (false, PART_MAX.into(), SMALL_DATA_MAX)
    } else {
        return Ok(());
    };
    let fits = (may_last || node.kind.is_ephemeral())
        && path::name(path).len() <= name_max
        && node.data_length <= data_max
        && size::of_acl(&node.acl) <= PART_MAX.into();
    if fits || !context.rights.has_bounds() { Ok(()) } else { Err(ErrorCode::QuotaExceeded) }
}

impl RequestProcessor {
    /// Returns the kind of a new znode. If a host creates the lock queue of a file that does not
    /// exist, the queue becomes a container, so that it cannot leak. The queue of an existing file
    /// may be persistent, since kazoo creates it only once.
    pub(super) fn kind_in_bounds(
        &self,
        context: &RequestContext<'_>,
        path: &str,
        asked: OwnerKind,
    ) -> OwnerKind {
        let has_file = || rule::locked_file(path).is_some_and(|it| self.node(context, &it).is_ok());
        if is_queue(path) && context.rights.has_bounds() && !has_file() {
            OwnerKind::Container
        } else {
            asked
        }
    }
}
