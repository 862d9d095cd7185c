//! Applies [`Rights::may_see_past`] to the earlier and the present tree. A client other than a
//! superuser sees the history of a znode only if both allow it.

use std::cell::Cell;

use znodefs_common::history::is_bookkeeping;
use znodefs_core::rights::Rights;
use znodefs_core::tree::DataTree;
use znodefs_wire::{Acl, Permissions, Zxid, path};

use crate::shared::database::Database;

pub(crate) struct Viewer<'a> {
    pub rights: &'a Rights,
    /// The path that it has asked about.
    pub top: &'a str,
    /// Has the present tree.
    pub database: &'a Database,
    /// Whether `world:anyone` is enough to see the past of a znode.
    pub sees_open_znodes: bool,
    /// Set once [`Viewer::is_named`] has returned false.
    pub has_met_open_znode: Cell<bool>,
}

impl Viewer<'_> {
    /// Returns whether it may write a znode in `tree`, or else the nearest ancestor, and list the
    /// directories that lead there from the top.
    pub(super) fn has_access(&self, tree: &DataTree, znode: &str) -> bool {
        let depth = |path| path::ancestry(path).count() - 1;
        let first = if path::is_within(znode, self.top) { depth(self.top) } else { usize::MAX };
        let listed = first..depth(znode);
        let mut nearest = None;
        for (level, node) in tree.descend(znode).enumerate() {
            if listed.contains(&level) && !self.rights.has(Permissions::READ, node.acl()) {
                return false;
            }
            nearest = Some(node);
        }
        !is_bookkeeping(znode) && nearest.is_some_and(|node| self.rights.may_see_past(node.acl()))
    }

    /// Returns whether it may see what a znode held under this ACL, given that it
    /// [has access](Self::has_access).
    pub(super) fn is_named(&self, acl: &[Acl]) -> bool {
        let is_named = self.sees_open_znodes || self.rights.is_named_writer(acl);
        self.has_met_open_znode.update(|has_met| has_met || !is_named);
        is_named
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
