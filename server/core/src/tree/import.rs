//! Builds a tree from znodes that another program has stored, with their paths. No I/O.

use std::sync::Arc;

use znodefs_wire::{Acl, Zxid, path};

use super::data_tree::{CONFIG_PATH, DataTree, is_built_in};
use super::store::node_store::{NewNode, NodeNumber};
use crate::txn::SessionRecord;

/// A znode with all stored fields.
#[derive(Clone, Debug)]
pub struct ImportedNode<'a> {
    /// The absolute path.
    pub path: &'a str,
    /// The data, or `None` if it is null.
    pub data: Option<&'a [u8]>,
    pub acl: Arc<[Acl]>,
    /// The transaction that created the znode.
    pub czxid: Zxid,
    /// The transaction that changed the data last.
    pub mzxid: Zxid,
    /// The transaction that created or deleted a child last.
    pub pzxid: Zxid,
    /// Creation time in milliseconds since 1970.
    pub ctime: i64,
    /// Time of the last change of the data.
    pub mtime: i64,
    /// Version of the data.
    pub version: i32,
    /// Version of the access control list.
    pub aversion: i32,
    /// Number of children ever created.
    pub child_counter: i32,
    /// The encoded [`OwnerKind`](super::OwnerKind).
    pub ephemeral_owner: i64,
}

/// A znode that does not fit into the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// The path is not absolute or has an empty component.
    #[error("invalid path")]
    InvalidPath,
    /// The parent must come first.
    #[error("its parent is missing")]
    MissingParent,
    /// Two znodes have the same path.
    #[error("the path occurs twice")]
    Duplicate,
}

/// Builds a tree from znodes. Parents come before their children.
#[derive(Debug)]
pub struct TreeImporter {
    tree: DataTree,
}

impl TreeImporter {
    /// Begins with the built-in znodes; see [`DataTree::new`] for `hash_seed`.
    pub fn new(hash_seed: u64) -> TreeImporter {
        TreeImporter { tree: DataTree::new(hash_seed) }
    }

    /// Adds a znode. The configuration of the ensemble keeps only its access control list.
    pub fn node(&mut self, new: &ImportedNode<'_>) -> Result<(), ImportError> {
        if is_built_in(new.path) {
            self.built_in(new);
            return Ok(());
        }
        path::validate(new.path).map_err(|_| ImportError::InvalidPath)?;
        let tree = &mut self.tree;
        let parent = path::parent(new.path).and_then(|parent| tree.find(parent));
        let parent = parent.ok_or(ImportError::MissingParent)?;
        let name = path::name(new.path);
        if tree.index.find_child(&tree.store, parent, name).is_some() {
            return Err(ImportError::Duplicate);
        }
        let record = NewNode {
            name,
            data: new.data,
            czxid: new.czxid,
            mzxid: new.mzxid,
            pzxid: new.pzxid,
            ctime: new.ctime,
            mtime: new.mtime,
            version: new.version,
            aversion: new.aversion,
            child_counter: new.child_counter,
            ephemeral_owner: new.ephemeral_owner,
            acl: tree.acls.acquire(&new.acl),
            path_hash: tree.index.hasher.child(tree.store[parent].path_hash, name.as_bytes()),
        };
        tree.attach(parent, &record);
        tree.data_size += (new.path.len() + new.data.map_or(0, <[u8]>::len)) as u64;
        Ok(())
    }

    fn built_in(&mut self, new: &ImportedNode<'_>) {
        let Some(number) = self.tree.find(new.path) else { return };
        self.tree.replace_acl(number, &new.acl, new.aversion);
        if new.path != CONFIG_PATH {
            self.replace(number, new);
        }
    }

    fn replace(&mut self, number: NodeNumber, new: &ImportedNode<'_>) {
        let tree = &mut self.tree;
        tree.data_size -= tree.store.view(number).data_length() as u64;
        tree.data_size += new.data.map_or(0, <[u8]>::len) as u64;
        tree.store.set_data(number, new.data);
        let rare = tree.store.rare_mut(number);
        (rare.pzxid, rare.child_counter) = (new.pzxid, new.child_counter);
        let node = &mut tree.store[number];
        (node.czxid, node.mzxid, node.version) = (new.czxid, new.mzxid, new.version);
        (node.ctime, node.mtime) = (new.ctime, new.mtime);
    }

    /// Returns the tree as of transaction `zxid`, with these open sessions.
    pub fn finish(
        mut self,
        zxid: Zxid,
        sessions: impl IntoIterator<Item = SessionRecord>,
    ) -> DataTree {
        let sessions = sessions.into_iter().map(|one| (one.session_id, one.timeout_ms));
        self.tree.sessions.extend(sessions);
        self.tree.last_applied = zxid;
        self.tree.rebuild_quotas();
        self.tree
    }
}
