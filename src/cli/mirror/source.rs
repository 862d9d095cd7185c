//! Identifies the ensemble and the subtree that a copy comes from. The protocol has no ID of an
//! ensemble, so a copy remembers when some znodes were created: no other tree has them with the
//! same zxid and time.
//!
//! Without roles, the first mirror creates `/zookeeper/znodefs-tree` for that. If it may not, only
//! the subtree's root and its parents identify the tree.

use serde::{Deserialize, Serialize};
use znodefs_wire::{Stat, Zxid};

/// Stored as JSON in the copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The mirrored znode, from the real root.
    pub path: String,
    pub witnesses: Vec<Witness>,
}

/// The creation of a znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    czxid: i64,
    ctime: i64,
}

impl Witness {
    /// Returns `None` for the znodes that all trees have from their start.
    pub fn of(stat: &Stat) -> Option<Witness> {
        (stat.czxid > Zxid::ZERO).then_some(Witness { czxid: stat.czxid.0, ctime: stat.ctime })
    }
}

impl Source {
    /// Returns whether a tree with these witnesses may be the one of the copy.
    pub fn accepts(&self, witnesses: &[Witness]) -> bool {
        self.witnesses.is_empty() || self.witnesses.iter().any(|own| witnesses.contains(own))
    }
}
