//! What hosts with a role may store in markers and in the queues of file locks. These lie outside of
//! the hosts' directories, so no quota counts them. No I/O.

use znodefs_wire::filter::MARKER_PREFIX;
use znodefs_wire::role::rule::{self, LOCKS_PATH};
use znodefs_wire::stat::size;
use znodefs_wire::{ErrorCode, path};

use super::outstanding::NodeState;
use super::rules::{is_above_queues, is_superuser};
use super::size::SMALL_DATA_MAX;
use super::{RequestContext, RequestProcessor};
use crate::tree::{OwnerKind, ZOOKEEPER_PATH};

/// The bytes of each of the name, the data and the ACL of a marker or a contender.
const PART_MAX: u16 = 1024;

/// The name of a queue: a percent-encoded path of the kernel, after a chroot.
const QUEUE_NAME_MAX: usize = 16 << 10;

pub(super) fn is_queue(path: &str) -> bool {
    path::parent(path) == Some(LOCKS_PATH)
}

fn is_bound(context: &RequestContext<'_>) -> bool {
    context.identities.iter().any(|identity| identity.role().is_some()) && !is_superuser(context)
}

/// Checks the state to which a znode has grown.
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
    if fits || !is_bound(context) { Ok(()) } else { Err(ErrorCode::QuotaExceeded) }
}

impl RequestProcessor {
    /// Returns the kind of a new znode. A queue without a file ends with its contenders. That of a
    /// file may be persistent, since kazoo creates it only once.
    pub(super) fn kind_in_bounds(
        &self,
        context: &RequestContext<'_>,
        path: &str,
        asked: OwnerKind,
    ) -> OwnerKind {
        let has_file = || rule::locked_file(path).is_some_and(|it| self.node(context, &it).is_ok());
        if is_queue(path) && is_bound(context) && !has_file() {
            OwnerKind::Container
        } else {
            asked
        }
    }
}
