//! The state of znodes after all prepared transactions (`ChangeRecord`, `outstandingChanges`). No
//! I/O.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use slab::Slab;
use znodefs_wire::stat::size;
use znodefs_wire::{Acl, Zxid};

use crate::tree::{DataTree, NodeRef, OwnerKind, ephemeral_length};

/// The properties of a znode that the checks need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeState {
    pub kind: OwnerKind,
    pub acl: Arc<[Acl]>,
    pub version: i32,
    pub aversion: i32,
    pub child_counter: i32,
    pub num_children: i32,
    pub data_length: i32,
    /// The transaction that created it.
    pub czxid: Zxid,
    /// The transaction that wrote the data.
    pub mzxid: Zxid,
}

impl NodeState {
    /// Returns what the znode counts towards the size of the tree.
    pub(super) fn size(&self, path: &str) -> i64 {
        size::of_znode(path, self.data_length, &self.acl).cast_signed()
    }

    fn of(node: NodeRef<'_>) -> NodeState {
        let stat = node.stat();
        NodeState {
            kind: node.kind(),
            acl: node.acl().clone(),
            version: stat.version,
            aversion: stat.aversion,
            child_counter: node.child_counter(),
            num_children: stat.num_children,
            data_length: stat.data_length,
            czxid: stat.czxid,
            mzxid: stat.mzxid,
        }
    }
}

/// The state of a path that prepared transactions change.
#[derive(Debug)]
struct Record {
    path: Box<str>,
    /// The last transaction that changes it.
    zxid: Zxid,
    /// The future state, or `None` if the znode will not exist.
    state: Option<NodeState>,
}

/// A change to undo if its request fails.
#[derive(Debug)]
struct Undo {
    number: u32,
    /// The previous zxid and state, or `None` if there was no record.
    before: Option<(Zxid, Option<NodeState>)>,
}

/// The states of all paths that prepared transactions change.
#[derive(Debug, Default)]
pub(super) struct OutstandingChanges {
    records: Slab<Record>,
    index: HashTable<u32>,
    hash_state: FixedState,
    /// All changes in the order of their transactions.
    order: VecDeque<(Zxid, u32)>,
    /// Number of records with ephemeral znodes, and the encoded length of their paths.
    ephemerals: usize,
    ephemerals_length: usize,
    undo: Vec<Undo>,
    in_request: bool,
}

fn is_ephemeral(state: &Option<NodeState>) -> bool {
    state.as_ref().is_some_and(|state| state.kind.is_ephemeral())
}

impl OutstandingChanges {
    pub(crate) fn new(hash_seed: u64) -> OutstandingChanges {
        OutstandingChanges { hash_state: FixedState::with_seed(hash_seed), ..Default::default() }
    }

    /// Updates the totals of ephemeral znodes for an added or removed state.
    fn count(&mut self, path: &str, state: &Option<NodeState>, added: bool) {
        if !is_ephemeral(state) {
            return;
        }
        let length = ephemeral_length(path);
        if added {
            self.ephemerals += 1;
            self.ephemerals_length += length;
        } else {
            self.ephemerals -= 1;
            self.ephemerals_length -= length;
        }
    }

    /// Returns the encoded length of the paths of all changed ephemeral znodes.
    pub(crate) fn ephemerals_length(&self) -> usize {
        self.ephemerals_length
    }

    /// Returns the number of changed ephemeral znodes of all sessions.
    pub(crate) fn ephemerals_count(&self) -> usize {
        self.ephemerals
    }

    fn hash(&self, path: &str) -> u64 {
        self.hash_state.hash_one(path)
    }

    fn record(&self, number: u32) -> Option<&Record> {
        self.records.get(number as usize)
    }

    fn find(&self, path: &str) -> Option<u32> {
        if self.index.is_empty() {
            return None;
        }
        let matches = |&number: &u32| self.record(number).is_some_and(|one| *one.path == *path);
        self.index.find(self.hash(path), matches).copied()
    }

    /// Returns the future state of a znode, or `None` if it will not exist.
    pub(crate) fn node(&self, tree: &DataTree, path: &str) -> Option<NodeState> {
        // Callers that cut "/a" at the slash pass "" for the root.
        let path = if path.is_empty() { "/" } else { path };
        match self.find(path).and_then(|number| self.record(number)) {
            Some(record) => record.state.clone(),
            None => tree.node(path).map(NodeState::of),
        }
    }

    /// Returns whether the znode will exist.
    pub(crate) fn exists(&self, tree: &DataTree, path: &str) -> bool {
        match self.find(path).and_then(|number| self.record(number)) {
            Some(record) => record.state.is_some(),
            None => tree.node(path).is_some(),
        }
    }

    /// Records the state of a znode after a transaction.
    pub(crate) fn set(&mut self, zxid: Zxid, path: &str, state: Option<NodeState>) {
        let path = if path.is_empty() { "/" } else { path };
        let number = match self.find(path) {
            Some(number) => {
                let before = Some(self.replace(number, path, zxid, state));
                if self.in_request {
                    self.undo.push(Undo { number, before });
                }
                number
            }
            None => {
                self.count(path, &state, true);
                let number = self.insert(Record { path: path.into(), zxid, state });
                if self.in_request {
                    self.undo.push(Undo { number, before: None });
                }
                number
            }
        };
        self.order.push_back((zxid, number));
    }

    /// Changes the record of `path`, and returns its previous zxid and state.
    fn replace(
        &mut self,
        number: u32,
        path: &str,
        zxid: Zxid,
        state: Option<NodeState>,
    ) -> (Zxid, Option<NodeState>) {
        self.count(path, &state, true);
        let record = &mut self.records[number as usize];
        let old_zxid = std::mem::replace(&mut record.zxid, zxid);
        let old = std::mem::replace(&mut record.state, state);
        self.count(path, &old, false);
        (old_zxid, old)
    }

    fn insert(&mut self, record: Record) -> u32 {
        let hash = self.hash(&record.path);
        let number = self.records.insert(record) as u32;
        let (records, state) = (&self.records, &self.hash_state);
        self.index
            .insert_unique(hash, number, |&other| state.hash_one(&*records[other as usize].path));
        number
    }

    fn remove(&mut self, number: u32) {
        let Some(record) = self.records.try_remove(number as usize) else { return };
        self.count(&record.path, &record.state, false);
        if let Ok(entry) =
            self.index.find_entry(self.hash_state.hash_one(&*record.path), |&other| other == number)
        {
            entry.remove();
        }
    }

    /// Discards the changes of transactions up to `zxid`, which the tree contains now.
    pub(crate) fn applied(&mut self, zxid: Zxid) {
        while let Some(&(changed, number)) = self.order.front() {
            if changed > zxid {
                return;
            }
            self.order.pop_front();
            if self.record(number).is_some_and(|record| record.zxid <= zxid) {
                self.remove(number);
            }
        }
    }

    /// Begins a request, whose changes can be undone.
    pub(crate) fn begin(&mut self) {
        self.undo.clear();
        self.in_request = true;
    }

    /// Keeps all changes since [`OutstandingChanges::begin`].
    pub(crate) fn commit(&mut self) {
        self.undo.clear();
        self.in_request = false;
    }

    /// Undoes all changes since [`OutstandingChanges::begin`], including the counters of parents
    /// (ZOOKEEPER-1624).
    pub(crate) fn roll_back(&mut self) {
        self.in_request = false;
        while let Some(Undo { number, before }) = self.undo.pop() {
            self.order.pop_back();
            match before {
                None => self.remove(number),
                Some((zxid, state)) => {
                    let path = self.records[number as usize].path.clone();
                    self.replace(number, &path, zxid, state);
                }
            }
        }
    }

    /// Returns the paths of all changed znodes that a session will own.
    pub(crate) fn pending_ephemerals(&self, kind: OwnerKind) -> Vec<String> {
        if self.ephemerals == 0 {
            return Vec::new();
        }
        let records = self.records.iter().map(|(_, record)| record);
        let owned = records.filter(|one| one.state.as_ref().is_some_and(|now| now.kind == kind));
        owned.map(|record| record.path.to_string()).collect()
    }

    pub(crate) fn clear(&mut self) {
        self.records.clear();
        self.index.clear();
        self.order.clear();
        self.undo.clear();
        self.ephemerals = 0;
        self.ephemerals_length = 0;
        self.in_request = false;
    }
}
