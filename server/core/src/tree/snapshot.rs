//! Fuzzy snapshots: encodes the tree as blocks of bytes while transactions are applied between
//! blocks. `restore` decodes them; the server's persistence manages files and checksums. No I/O.
//!
//! A snapshot starts with the zxid of the last transaction applied when it was begun, but later
//! blocks may contain effects of later transactions. Replaying the write-ahead log from that zxid
//! makes the tree consistent: it applies creations and deletions that the cursor missed. If a
//! parent was deleted and created again while the snapshot was taken, its earlier children are
//! dropped on restoring, and the replay restores what happened to them.
//!
//! A znode refers to its parent by number and czxid, because numbers are reused.

use std::marker::PhantomData;
use std::sync::Arc;

use hashbrown::HashMap;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use znodefs_wire::{Acl, SessionId, Zxid};

use super::data_tree::DataTree;
use super::store::acl_table::AclId;
use super::store::node_store::{NONE, NodeNumber};
use crate::codec;
use crate::txn::SessionRecord;

/// Sessions per record. The size of a block is checked after each record.
const SESSIONS_PER_RECORD: usize = 256;

/// A record; blocks are sequences of records.
#[derive(Serialize, Deserialize)]
pub(super) enum SnapshotRecord<'a> {
    /// The first record.
    Begin {
        /// The last transaction that the snapshot contains completely.
        zxid: Zxid,
    },
    /// Some of the sessions.
    Sessions(Vec<SessionRecord>),
    /// An ACL that subsequent znodes use. Replaces an earlier one with the same id.
    Acl { id: u32, list: Arc<[Acl]> },
    #[serde(borrow)]
    Node(NodeRecord<'a>),
    /// The last record.
    End {
        /// Number of znodes.
        nodes: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct NodeRecord<'a> {
    pub number: NodeNumber,
    pub parent: NodeNumber,
    pub parent_czxid: Zxid,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub ctime: i64,
    pub mtime: i64,
    pub version: i32,
    pub aversion: i32,
    pub child_counter: i32,
    pub ephemeral_owner: i64,
    pub acl: u32,
    #[serde(borrow)]
    pub name: &'a str,
    #[serde(borrow)]
    pub data: Option<RawBytes<'a>>,
}

/// Bytes borrowed from a block, which serde encodes in one piece.
#[derive(Clone, Copy)]
pub(super) struct RawBytes<'a>(pub &'a [u8]);

impl Serialize for RawBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for RawBytes<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BorrowedBytes<'a>(PhantomData<&'a ()>);
        impl<'de: 'a, 'a> Visitor<'de> for BorrowedBytes<'a> {
            type Value = RawBytes<'a>;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("bytes")
            }
            fn visit_borrowed_bytes<E>(self, bytes: &'de [u8]) -> Result<RawBytes<'a>, E> {
                Ok(RawBytes(bytes))
            }
        }
        deserializer.deserialize_bytes(BorrowedBytes(PhantomData))
    }
}

#[derive(Clone, Copy, Debug)]
enum SnapshotPosition {
    Begin,
    /// Next are the sessions with ids above this one.
    Sessions(Option<SessionId>),
    Nodes(NodeNumber),
    Ended,
}

/// The progress of a snapshot.
#[derive(Debug)]
pub struct SnapshotCursor {
    zxid: Zxid,
    position: SnapshotPosition,
    nodes: u64,
    /// The lists written so far. Holding references prevents reuse of their addresses.
    acls: HashMap<AclId, Arc<[Acl]>>,
}

impl SnapshotCursor {
    /// Begins a snapshot of the tree.
    pub fn new(tree: &DataTree) -> SnapshotCursor {
        SnapshotCursor {
            zxid: tree.last_applied(),
            position: SnapshotPosition::Begin,
            nodes: 0,
            acls: HashMap::new(),
        }
    }

    /// Returns the last transaction that the snapshot contains completely. Later ones must be
    /// replayed.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }
}

fn put(record: &SnapshotRecord<'_>, out: &mut Vec<u8>) {
    codec::encode_into(record, out).expect("writing into memory does not fail");
}

impl DataTree {
    /// Appends the next block of a snapshot to `out`, and returns whether there are more. A block
    /// ends after the first record that makes it at least `max_bytes` long, which limits how long
    /// the caller holds its lock. Transactions may be applied between two calls.
    pub fn snapshot_block(
        &self,
        cursor: &mut SnapshotCursor,
        max_bytes: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let end = out.len().saturating_add(max_bytes.max(1));
        while out.len() < end {
            match cursor.position {
                SnapshotPosition::Begin => {
                    put(&SnapshotRecord::Begin { zxid: cursor.zxid }, out);
                    cursor.position = SnapshotPosition::Sessions(None);
                }
                SnapshotPosition::Sessions(after) => {
                    cursor.position = self.put_sessions(after, out);
                }
                SnapshotPosition::Nodes(number) if number < self.store.length() => {
                    if self.store.get(number).is_some() {
                        self.put_node(cursor, number, out);
                    }
                    cursor.position = SnapshotPosition::Nodes(number + 1);
                }
                SnapshotPosition::Nodes(_) => {
                    put(&SnapshotRecord::End { nodes: cursor.nodes }, out);
                    cursor.position = SnapshotPosition::Ended;
                    return false;
                }
                SnapshotPosition::Ended => return false,
            }
        }
        true
    }

    fn put_sessions(&self, after: Option<SessionId>, out: &mut Vec<u8>) -> SnapshotPosition {
        use std::ops::Bound::{Excluded, Unbounded};
        let range = (after.map_or(Unbounded, Excluded), Unbounded);
        let sessions: Vec<SessionRecord> = self
            .sessions
            .range::<SessionId, _>(range)
            .take(SESSIONS_PER_RECORD)
            .map(|(&session_id, &timeout_ms)| SessionRecord { session_id, timeout_ms })
            .collect();
        let Some(last) = sessions.last() else { return SnapshotPosition::Nodes(0) };
        let position = SnapshotPosition::Sessions(Some(last.session_id));
        put(&SnapshotRecord::Sessions(sessions), out);
        position
    }

    fn put_node(&self, cursor: &mut SnapshotCursor, number: NodeNumber, out: &mut Vec<u8>) {
        let node = self.store.view(number);
        let list = self.acls.list(node.acl);
        if !cursor.acls.get(&node.acl).is_some_and(|written| Arc::ptr_eq(written, list)) {
            cursor.acls.insert(node.acl, list.clone());
            put(&SnapshotRecord::Acl { id: node.acl.0, list: list.clone() }, out);
        }
        let parent_czxid = match node.parent {
            NONE => Zxid::ZERO,
            parent => self.store[parent].czxid,
        };
        let record = NodeRecord {
            number,
            parent: node.parent,
            parent_czxid,
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid(),
            ctime: node.ctime,
            mtime: node.mtime,
            version: node.version,
            aversion: node.aversion(),
            child_counter: node.child_counter(),
            ephemeral_owner: node.ephemeral_owner(),
            acl: node.acl.0,
            name: node.name(),
            data: node.data().map(RawBytes),
        };
        put(&SnapshotRecord::Node(record), out);
        cursor.nodes += 1;
    }
}
