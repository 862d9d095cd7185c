//! Decides which history a client other than a superuser may see: that of the znodes which it could
//! read and write at the time, and can still read and write.

use znodefs_common::history::is_bookkeeping;
use znodefs_core::request_processor::role_may_change;
use znodefs_core::tree::{DataTree, access};
use znodefs_core::txn::Identity;
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, Permissions, Zxid, path};

use crate::shared::database::Database;

pub(crate) struct Viewer<'a> {
    pub identities: &'a [Identity],
    /// The path that it has asked about.
    pub top: &'a str,
    /// Has the present tree.
    pub database: &'a Database,
}

impl Viewer<'_> {
    /// Someone who may only write, as into a drop box, must not read the values of others.
    pub(super) fn is_granted(&self, acl: &[Acl]) -> bool {
        let has = |wanted| access::is_allowed(acl, wanted, self.identities);
        // Outside of rules, a reader changes nothing, whatever the ACL says.
        let may_change = rule::is_ruled(acl) || role_may_change(self.identities, "/");
        may_change && has(Permissions::WRITE) && has(Permissions::READ)
    }

    /// Returns whether it may write a znode in `tree`, or else the nearest ancestor, and list the
    /// directories that lead there from the top.
    pub(super) fn has_access(&self, tree: &DataTree, znode: &str) -> bool {
        let depth = |path| path::ancestry(path).count() - 1;
        let first = if path::is_within(znode, self.top) { depth(self.top) } else { usize::MAX };
        let listed = first..depth(znode);
        let mut nearest = None;
        for (level, node) in tree.descend(znode).enumerate() {
            if listed.contains(&level)
                && !access::is_allowed(node.acl(), Permissions::READ, self.identities)
            {
                return false;
            }
            nearest = Some(node);
        }
        !is_bookkeeping(znode) && nearest.is_some_and(|node| self.is_granted(node.acl()))
    }

    /// Returns an ACL without the password hashes of others.
    pub(super) fn shown(&self, acl: &[Acl]) -> Vec<Acl> {
        let is_own = |entry: &Acl| self.identities.iter().any(|own| own.id == entry.id);
        let masked = acl.iter().zip(Acl::without_hashes(acl));
        masked.map(|(entry, masked)| if is_own(entry) { entry.clone() } else { masked }).collect()
    }

    pub(super) fn has_access_now(&self, znode: &str) -> bool {
        self.has_access(&self.database.tree.read(), znode)
    }

    /// Returns whether it has access now, if the znode that had this path at `zxid` still exists.
    pub(super) fn has_access_to_survivor(&self, znode: &str, zxid: Zxid) -> Option<bool> {
        let tree = self.database.tree.read();
        (tree.node(znode)?.stat().czxid <= zxid).then(|| self.has_access(&tree, znode))
    }
}
