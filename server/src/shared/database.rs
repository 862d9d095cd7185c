//! The replicated tree of a running replica with the watches of its clients, and their locks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use parking_lot::{Mutex, RwLock};
use znodefs_core::WatchManager;
use znodefs_core::tree::{CONFIG_PATH, DataTree, TreeRestorer};
use znodefs_wire::membership::{Member, parse_members};
use znodefs_wire::role::REVOKED_PATH;
use znodefs_wire::role::revocation::Revocable;
use znodefs_wire::{SessionId, Zxid, path};

use super::fan_out::FanOut;
use crate::persistence::{Storage, StorageError};
use crate::security::revoked::RevokedKeys;

/// The replicated tree and its watches. Lock order: tree, watches or keys, then one outbox.
#[derive(Debug)]
pub struct Database {
    /// Written only by the core thread; read by every connection's task.
    pub tree: RwLock<DataTree>,
    /// The watches of this replica's connections. Setting one requires a lock on the tree, so that
    /// no change is missed.
    pub watches: Mutex<WatchManager>,
    /// Incremented when an installed snapshot replaces the tree. Check it, under the tree's lock,
    /// between reading parts of the tree.
    pub replacements: AtomicU64,
    pub(crate) fan_out: FanOut,
    /// A copy of the tree's list of revoked keys; set only with `ssl.roles`.
    pub(crate) revoked: OnceLock<RevokedKeys>,
    /// The key of each open session that was last connected here. Written only by the core thread.
    pub(crate) keys: Mutex<BTreeMap<SessionId, UsedKey>>,
}

/// The key and the address of a session's last connection.
#[derive(Debug)]
pub(crate) struct UsedKey {
    pub key: Revocable,
    pub address: IpAddr,
}

impl Database {
    /// Creates a database without watches. `hash_seed` must be random, so that clients cannot cause
    /// hash collisions.
    pub fn new(tree: DataTree, hash_seed: u64) -> Database {
        Database {
            tree: RwLock::new(tree),
            watches: Mutex::new(WatchManager::new(hash_seed)),
            replacements: AtomicU64::new(0),
            fan_out: FanOut::default(),
            revoked: OnceLock::new(),
            keys: Mutex::default(),
        }
    }

    /// Returns the members that `/zookeeper/config` lists.
    pub(crate) fn members(&self) -> Vec<Member> {
        parse_members(&self.ensemble_text()).unwrap_or_default()
    }

    /// Returns the text of `/zookeeper/config`: the members and the version.
    pub(crate) fn ensemble_text(&self) -> String {
        let tree = self.tree.read();
        let text = tree.node(CONFIG_PATH).and_then(|node| node.data()).unwrap_or_default();
        String::from_utf8_lossy(text).into_owned()
    }

    /// Copies the list of revoked keys from the tree, unless it still has the version `copied`.
    /// Returns the version of a new copy.
    pub(crate) fn copy_revoked_keys(&self, copied: Option<Zxid>) -> Option<Zxid> {
        let revoked = self.revoked.get()?;
        let tree = self.tree.read();
        let list = tree.node(REVOKED_PATH);
        let version = list.map_or(Zxid::ZERO, |list| list.stat().pzxid);
        if copied == Some(version) {
            return None;
        }
        let keys = list.into_iter().flat_map(|list| list.children());
        let data = |name| tree.node(&path::join(REVOKED_PATH, name))?.data();
        revoked.replace(keys.map(|name| (name, data(name).unwrap_or_default())));
        Some(version)
    }
}

/// Restores the newest valid snapshot; returns the last transaction that it completely contains,
/// and the tree, which is empty if the log needs no snapshot.
pub(crate) fn restore_tree(
    storage: &Storage,
    hash_seed: u64,
) -> Result<(Zxid, DataTree), StorageError> {
    let restored = storage.restore(|reader| {
        let mut restorer = TreeRestorer::new(hash_seed);
        while let Some(block) = reader.next_block()? {
            restorer.block(block)?;
        }
        Ok(restorer.finish()?)
    })?;
    Ok(restored.unwrap_or_else(|| (Zxid::ZERO, DataTree::new(hash_seed))))
}
