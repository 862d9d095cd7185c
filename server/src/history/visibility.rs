//! Tracks znodes from the past to the present, to decide whether a client may see their old values.
//!
//! `znode fs write secret` creates a temporary file, and renames it to `secret`. Later,
//! `chmod 600 secret` must hide the changes of both, although the temporary file was never private.
//! So a znode's *life* continues when a transaction replaces it under the same name. A life also
//! has *heirs*: the znodes to which a transaction moves its value and, after its deletion, its
//! directory. If an heir is hidden from the client, so is the earlier history of the life.
//! Recording an heir by mistake is safe, since it can only hide more.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use znodefs_common::history::is_bookkeeping;
use znodefs_core::tree::{DataTree, NodeRef, access};
use znodefs_core::txn::{Txn, TxnChange};
use znodefs_wire::{Acl, Zxid, path};

use super::changes;
use super::timeline::Span;
use super::viewer::Viewer;
use crate::error::tool::ToolError;

const FOREVER: Zxid = Zxid(i64::MAX);

/// An estimate of the bytes that a living znode takes here, without its path and ACL.
const LIFE_LENGTH: usize = 256;

/// An index of [`Visibility::hidden_through`].
pub(super) type LifeId = usize;

struct Life {
    id: LifeId,
    /// `None` for an heir outside of the subtree that already existed.
    acl: Option<Arc<[Acl]>>,
    /// Tells where a transaction moves its value; `None` for an empty one.
    checksum: Option<u32>,
}

fn checksum(data: Option<&[u8]>) -> Option<u32> {
    data.filter(|data| !data.is_empty()).map(crc32c::crc32c)
}

fn length_of(acl: Option<&Arc<[Acl]>>) -> usize {
    acl.map_or(0, |acl| size_of_val(&acl[..]) + access::encoded_length(acl))
}

/// Returns the znodes that a transaction writes, in order.
fn written(changes: &[TxnChange]) -> impl Iterator<Item = Written<'_>> + Clone {
    let all = changes.iter().filter_map(|change| match change {
        TxnChange::Create { path, acl, data, .. } => {
            Some(Written { path, acl: Some(acl), data: data.as_deref() })
        }
        TxnChange::SetData { path, data, .. } => {
            Some(Written { path, acl: None, data: data.as_deref() })
        }
        _ => None,
    });
    all.filter(|written| !is_bookkeeping(written.path))
}

#[derive(Clone, Copy)]
struct Written<'a> {
    path: &'a str,
    acl: Option<&'a Arc<[Acl]>>,
    data: Option<&'a [u8]>,
}

pub(super) struct Visibility<'a> {
    pub viewer: &'a Viewer<'a>,
    alive: HashMap<String, Life>,
    /// The bytes of the paths and ACLs in `alive`.
    alive_length: usize,
    /// For each life, the last transaction whose changes are hidden.
    hidden_through: Vec<Zxid>,
    /// A life, its heir, and the transaction that made it one; oldest first.
    heirs: Vec<(LifeId, LifeId, Zxid)>,
}

/// The fate of a znode that an earlier search has followed, so that the next one need not.
pub(super) struct Known {
    /// The znode had its path from the first of these transactions to the second.
    pub existed: (Zxid, Zxid),
    pub is_hidden: bool,
}

/// What has become of the lives.
pub(super) struct Verdicts {
    hidden_through: Vec<Zxid>,
    /// Whether a life is hidden only because the log has a gap before the present.
    pub is_cut_off: bool,
}

impl Verdicts {
    /// Returns whether the client may see what a life held at a transaction.
    pub(super) fn shows(&self, life: LifeId, zxid: Zxid) -> bool {
        self.hidden_through[life] == Zxid::ZERO || self.hidden_through[life] < zxid
    }
}

impl<'a> Visibility<'a> {
    pub(super) fn new(viewer: &'a Viewer<'a>) -> Visibility<'a> {
        let (hidden_through, heirs) = (Vec::new(), Vec::new());
        Visibility { viewer, alive: HashMap::new(), alive_length: 0, hidden_through, heirs }
    }

    /// Estimates its memory in bytes.
    pub(super) fn length(&self) -> usize {
        self.alive.len() * LIFE_LENGTH
            + self.alive_length
            + size_of_val(&self.hidden_through[..])
            + size_of_val(&self.heirs[..])
    }

    /// Returns the life of a znode that is in `tree` or about to be created, and follows it and its
    /// ancestors from now on.
    pub(super) fn follow(&mut self, tree: &DataTree, znode: &str) -> LifeId {
        for path in path::ancestry(znode) {
            if self.alive.contains_key(path) {
                break;
            }
            let node = tree.node(path);
            self.add(Written {
                path,
                acl: node.map(NodeRef::acl),
                data: node.and_then(NodeRef::data),
            });
        }
        self.alive[znode].id
    }

    fn add(&mut self, Written { path, acl, data }: Written<'_>) {
        let id = self.new_life();
        self.alive_length += path.len() + length_of(acl);
        self.alive.insert(path.into(), Life { id, acl: acl.cloned(), checksum: checksum(data) });
    }

    fn new_life(&mut self) -> LifeId {
        self.hidden_through.push(Zxid::ZERO);
        self.hidden_through.len() - 1
    }

    fn hide(&mut self, life: LifeId, through: Zxid) {
        self.hidden_through[life] = self.hidden_through[life].max(through);
    }

    /// Takes the next transaction of the log.
    pub(super) fn note(&mut self, txn: &Txn) {
        let changes = changes::changes(txn);
        let (mut deleted, mut gone, mut overwritten) = (Vec::new(), HashSet::new(), Vec::new());
        for change in changes.iter() {
            let Some(znode) = changes::changed_path(change) else { continue };
            let Some(life) = self.alive.get_mut(znode) else { continue };
            if let TxnChange::Create { data, .. } | TxnChange::SetData { data, .. } = change {
                let old = std::mem::replace(&mut life.checksum, checksum(data.as_deref()));
                overwritten.extend(old.filter(|_| old != life.checksum).map(|old| (old, life.id)));
            }
            if let TxnChange::Create { acl, .. } | TxnChange::SetAcl { acl, .. } = change {
                self.alive_length += length_of(Some(acl));
                self.alive_length -= length_of(life.acl.replace(Arc::clone(acl)).as_ref());
                gone.remove(znode);
            }
            if let TxnChange::Delete { .. } = change {
                let id = life.id;
                if !life.acl.as_ref().is_some_and(|acl| self.viewer.rights.may_see_past(acl)) {
                    self.hide(id, Zxid(txn.zxid.0 - 1));
                }
                deleted.push((znode, id));
                gone.insert(znode);
            }
        }

        // Children are deleted before their parents, and heirs are judged in the reverse order.
        for &(znode, life) in deleted.iter().filter(|(znode, _)| gone.contains(znode)) {
            let parent = path::parent(znode).and_then(|parent| self.alive.get(parent));
            self.heirs.extend(parent.map(|parent| (life, parent.id, txn.zxid)));
        }
        if !deleted.is_empty() {
            self.add_heirs_of_deleted(&changes, &deleted, txn.zxid);
        }
        if !overwritten.is_empty() && written(&changes).nth(1).is_some() {
            self.add_heirs_of_values(&changes, &overwritten, txn.zxid);
        }
        for znode in gone {
            let Some(life) = self.alive.remove(znode) else { continue };
            self.alive_length -= znode.len() + length_of(life.acl.as_ref());
            if !self.viewer.has_access_now(znode) {
                self.hide(life.id, FOREVER);
            }
        }
    }

    /// In a rename, the heir is the znode at the same place below the new name. Otherwise, all
    /// written znodes are heirs.
    fn add_heirs_of_deleted(
        &mut self,
        changes: &[TxnChange],
        deleted: &[(&str, LifeId)],
        zxid: Zxid,
    ) {
        let Some(Written { path: to, .. }) = written(changes).next() else { return };
        let by_path: HashMap<_, _> =
            written(changes).map(|written| (written.path, written)).collect();
        let is_rename = by_path.keys().all(|znode| path::is_within(znode, to));
        let from = match changes.last() {
            Some(TxnChange::Delete { path }) if is_rename => Some(path),
            _ => None,
        };

        let mut all = None;
        for &(znode, life) in deleted {
            let moved = from.filter(|from| path::is_within(znode, from));
            let moved = moved.map(|from| format!("{to}{}", &znode[from.len()..]));
            let heir = match moved.and_then(|moved| by_path.get(moved.as_str())) {
                Some(moved) => self.follow_heir(*moved, zxid),
                None if from.is_some() && znode == to => continue,
                // One life stands for all, or the pairs would be too many.
                None => *all.get_or_insert_with(|| self.new_life()),
            };
            self.heirs.push((life, heir, zxid));
        }
        let Some(all) = all else { return };
        for written in by_path.into_values() {
            let heir = self.follow_heir(written, zxid);
            self.heirs.push((all, heir, zxid));
        }
    }

    /// An exchange of two files, and `mv` of a directory's `@data`, move a value and delete nothing.
    fn add_heirs_of_values(&mut self, changes: &[TxnChange], old: &[(u32, LifeId)], zxid: Zxid) {
        let by_value =
            written(changes).filter_map(|written| Some((checksum(written.data)?, written)));
        let by_value: HashMap<_, _> = by_value.collect();
        for (checksum, life) in old {
            if let Some(written) = by_value.get(checksum) {
                let heir = self.follow_heir(*written, zxid);
                self.heirs.push((*life, heir, zxid));
            }
        }
    }

    fn follow_heir(&mut self, written: Written<'_>, zxid: Zxid) -> LifeId {
        if !self.alive.contains_key(written.path) {
            self.add(written);
        }
        let Life { id, acl, .. } = &self.alive[written.path];
        let heir = *id;
        if acl.as_ref().is_some_and(|acl| !self.viewer.rights.may_see_past(acl)) {
            self.hide(heir, zxid);
        }
        heir
    }

    /// Stops following the znodes, alive at `zxid`, whose fate the present tree or `known` tells.
    fn settle(
        &mut self,
        span: &Span,
        zxid: Zxid,
        known: &HashMap<String, Known>,
    ) -> Result<(), ToolError> {
        for (znode, life) in std::mem::take(&mut self.alive) {
            span.pulse()?;
            let known =
                known.get(&znode).filter(|it| (it.existed.0..=it.existed.1).contains(&zxid));
            let known = known.map(|known| !known.is_hidden);
            let Some(is_shown) = known.or_else(|| self.viewer.has_access_to_survivor(&znode, zxid))
            else {
                self.alive.insert(znode, life);
                continue;
            };
            self.alive_length -= znode.len() + length_of(life.acl.as_ref());
            if !is_shown {
                self.hide(life.id, FOREVER);
            }
        }
        Ok(())
    }

    /// Follows the lives through the log after `noted`, as far as necessary.
    pub(super) fn finish(
        mut self,
        span: &Span,
        noted: Zxid,
        known: &HashMap<String, Known>,
    ) -> Result<Verdicts, ToolError> {
        let later: Vec<_> = span.ranges().take_while(|(_, through)| *through > noted).collect();
        let mut last = noted;
        self.settle(span, last, known)?;
        for (_, through) in later.into_iter().rev() {
            if !self.alive.is_empty() {
                span.read_range((last, through), |txn| {
                    self.note(&txn);
                    last = txn.zxid;
                    span.check_memory(self.length() as u64)?;
                    let is_done = self.alive.is_empty();
                    Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
                })?;
                self.settle(span, last, known)?;
            }
        }

        // In the newest span, these were deleted while the query ran.
        let is_cut_off = !span.is_newest && !self.alive.is_empty();
        for (znode, life) in std::mem::take(&mut self.alive) {
            span.pulse()?;
            let is_granted = life.acl.is_some_and(|acl| self.viewer.rights.may_see_past(&acl));
            if is_cut_off || !is_granted || !self.viewer.has_access_now(&znode) {
                self.hide(life.id, FOREVER);
            }
        }
        while let Some((life, heir, zxid)) = self.heirs.pop() {
            if self.hidden_through[heir] >= zxid {
                self.hide(life, zxid);
            }
        }
        Ok(Verdicts { hidden_through: self.hidden_through, is_cut_off })
    }
}
