//! Hides the queue of a file lock from hosts that may not read the file (`ssl.roles`), since the
//! queue's name reveals the file's path. No I/O.
//!
//! Contenders and their events are never hidden from hosts: a waiter that misses one could take a
//! held lock. A service sees either the whole queue or none of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use znodefs_wire::role::rule::{self, LOCKS_PATH};
use znodefs_wire::{Acl, EventType, Permissions, path};

use super::is_public;
use crate::rights::Rights;
use crate::tree::{DataTree, TreeEvent};
use crate::txn::{Txn, TxnBody, TxnChange};

/// Returns the ACL of the file whose lock has the queue `path`, or that of its nearest ancestor if
/// the file is missing. Returns `None` for other paths, and if every host may read the file
/// without a rule.
fn acl_of_file<'t>(tree: &'t DataTree, path: &str) -> Option<&'t Arc<[Acl]>> {
    let file = rule::locked_file(path).filter(|_| path::parent(path) == Some(LOCKS_PATH))?;
    // From the root down, since the name may have far more components than the tree has levels.
    let ancestors = file.match_indices('/').map_while(|(end, _)| tree.node(&file[..end]));
    let acl = tree.node(&file).or_else(|| ancestors.last())?.acl();
    (rule::is_ruled(acl) || !is_public(acl)).then_some(acl)
}

/// Decides which children of [`LOCKS_PATH`] a listing shows.
#[derive(Clone, Copy, Debug)]
pub struct QueueFilter<'a> {
    pub(crate) tree: &'a DataTree,
    pub(crate) rights: &'a Rights,
}

impl QueueFilter<'_> {
    pub(crate) fn shows(self, name: &[u8]) -> bool {
        let queue = path::join(LOCKS_PATH, &String::from_utf8_lossy(name));
        self.rights.may_see_queue(acl_of_file(self.tree, &queue))
    }
}

/// The queues that a transaction changes.
#[derive(Debug, Default)]
pub struct ChangedQueues<'a>(BTreeMap<&'a str, Audience>);

/// Who gets the events of a queue.
#[derive(Debug)]
struct Audience {
    /// The ACL of its file.
    of_queue: Arc<[Acl]>,
    /// If the file has a rule: all hosts, and the services of that rule.
    of_contenders: Option<Arc<[Acl]>>,
}

/// Returns the queue that has `path`, or whose contender has it.
fn queue_of(path: &str) -> Option<&str> {
    let name = path.strip_prefix(LOCKS_PATH)?.strip_prefix('/')?.split('/').next()?;
    Some(&path[..LOCKS_PATH.len() + 1 + name.len()])
}

impl<'a> ChangedQueues<'a> {
    /// Call it before the transaction is applied.
    pub fn of(tree: &DataTree, txn: &'a Txn) -> ChangedQueues<'a> {
        let (changes, ephemerals) = match &txn.body {
            TxnBody::Change(change) => (std::slice::from_ref(change), &[][..]),
            TxnBody::Multi(changes) => (&changes[..], &[][..]),
            TxnBody::CloseSession { ephemerals } => (&[][..], &ephemerals[..]),
            _ => return ChangedQueues::default(),
        };
        let changed = changes.iter().filter_map(|change| match change {
            TxnChange::Create { path, .. }
            | TxnChange::Delete { path }
            | TxnChange::SetData { path, .. } => Some(path),
            TxnChange::SetAcl { .. } | TxnChange::Check => None,
        });
        let queues = changed.chain(ephemerals).filter_map(|path| {
            let queue = queue_of(path)?;
            let file = acl_of_file(tree, queue)?;
            let with_hosts = || [Acl::world(Permissions::READ)].into_iter().chain(file.to_vec());
            let of_contenders = rule::is_ruled(file).then(|| with_hosts().collect());
            Some((queue, Audience { of_queue: file.clone(), of_contenders }))
        });
        ChangedQueues(queues.collect())
    }

    /// Returns the ACL that decides who gets an event.
    pub fn acl_of<'e>(&'e self, event: &TreeEvent<'e>) -> &'e Arc<[Acl]> {
        let found = queue_of(event.path).and_then(|queue| self.0.get_key_value(queue));
        let Some((queue, audience)) = found else { return event.acl };
        if *queue == event.path && event.event_type != EventType::NodeChildrenChanged {
            return &audience.of_queue;
        }
        audience.of_contenders.as_ref().filter(|_| is_public(event.acl)).unwrap_or(event.acl)
    }
}
