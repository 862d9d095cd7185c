//! A part of the past without gaps: the snapshots and the log of one generation.

use std::ops::ControlFlow;
use std::sync::Arc;

use znodefs_common::history::Moment;
use znodefs_core::codec;
use znodefs_core::tree::{DataTree, RestoreError, SubtreeSelection, TreeRestorer};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::{Zxid, path};

use super::cut::TimeCutoff;
use crate::error::tool::ToolError;
use crate::history::changes;
use crate::persistence::history::HISTORY_PREFIX;
use crate::persistence::log::format::{RecordKind, RecordReader, Salt, may_follow};
use crate::persistence::{Disks, EnsembleId, SnapshotInfo, SnapshotReader};

pub(crate) struct Span {
    disks: Disks,
    ensemble_id: EnsembleId,
    /// Oldest first, and at least one.
    starts: Vec<Start>,
    /// The transaction before each segment, and its name; oldest first.
    segments: Vec<(Zxid, String)>,
    /// The log is damaged if it ends before this transaction.
    pub(super) required: Zxid,
    /// Later transactions are left out.
    end: Zxid,
    /// Whether no gap lies between it and the present.
    pub is_newest: bool,
    pub(super) budget: Budget,
}

/// What reading the past may cost a running replica.
#[derive(Clone)]
pub(crate) struct Budget {
    /// In bytes.
    pub memory_max: u64,
    /// Is called for each record that is read. An error ends the work.
    pub pulse: Arc<dyn Fn() -> Result<(), ToolError>>,
}

/// Returns whether a znode is in the subtree `top`, or one of its ancestors.
pub(crate) fn concerns(znode: &str, top: &str) -> bool {
    path::is_within(znode, top) || path::is_within(top, znode)
}

/// Removes the changes that do not [concern](concerns) a subtree.
fn confine(mut txn: Txn, top: &str) -> Txn {
    let is_kept = |it: &TxnChange| changes::changed_path(it).is_some_and(|it| concerns(it, top));
    match &mut txn.body {
        TxnBody::Change(change) if !is_kept(change) => *change = TxnChange::Check,
        TxnBody::Multi(changes) => changes.retain(is_kept),
        _ => {}
    }
    txn
}

/// A state from which the log continues.
struct Start {
    /// `None` for the empty tree.
    snapshot: Option<String>,
    /// Snapshots are fuzzy: the tree is exact once the log is applied up to here.
    exact_from: Zxid,
}

/// Calls `open` with the name of a file, which the replica may have moved into the history.
pub(super) fn either_name<T, E>(name: &str, open: impl Fn(&str) -> Result<T, E>) -> Result<T, E> {
    open(name).or_else(|error| open(&format!("{HISTORY_PREFIX}{name}")).map_err(|_| error))
}

impl Span {
    /// Returns `None` if the log continues none of the snapshots. Both are oldest first.
    pub(super) fn new(
        disks: &Disks,
        ensemble_id: EnsembleId,
        generation: u64,
        snapshots: Vec<SnapshotInfo>,
        segments: Vec<(Zxid, String)>,
    ) -> Option<Span> {
        let newest = snapshots.last().map_or(Zxid::ZERO, |info| info.zxid);
        let base = segments.first().map_or(newest, |(previous, _)| *previous);
        let mut starts = Vec::new();
        if base == Zxid::ZERO && generation == 0 {
            starts.push(Start { snapshot: None, exact_from: Zxid::ZERO });
        }
        let usable = snapshots.into_iter().filter(|info| info.zxid >= base);
        starts.extend(
            usable.map(|info| Start { snapshot: Some(info.name), exact_from: info.newest }),
        );
        let disks = disks.clone();
        let span = Span {
            disks,
            ensemble_id,
            starts,
            segments,
            required: Zxid::ZERO,
            end: Zxid(i64::MAX),
            is_newest: false,
            budget: Budget { memory_max: u64::MAX, pulse: Arc::new(|| Ok(())) },
        };
        (!span.starts.is_empty()).then_some(span)
    }

    /// Leaves out the transactions after `committed`. Those in snapshots are committed too.
    pub(super) fn end_with(&mut self, committed: Zxid) {
        self.end = committed.max(self.starts[self.starts.len() - 1].exact_from);
    }

    /// Leaves out the snapshots that the log does not reach, since a crash has cost its end.
    pub(super) fn up_to_end_of_log(mut self) -> Option<Span> {
        let base = self.segments.first().map_or(Zxid(i64::MAX), |(previous, _)| *previous);
        loop {
            let last = self.starts.last()?.exact_from;
            if last <= base || !self.ends_with(Zxid(last.0 - 1)) {
                return Some(self);
            }
            self.starts.pop();
        }
    }

    /// Returns ranges that cover the history, each with its own snapshot, newest first. A range has
    /// the transactions after its first zxid up to its second.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Zxid, Zxid)> + '_ {
        self.starts.iter().rev().scan(Zxid(i64::MAX), |end, start| {
            Some((start.exact_from, std::mem::replace(end, start.exact_from)))
        })
    }

    /// Returns the transaction after which its changes begin.
    pub(crate) fn start(&self) -> Zxid {
        self.starts[0].exact_from
    }

    /// Returns whether its files have a transaction, which may be a moment behind the tree.
    pub(super) fn reaches(&self, zxid: Zxid) -> bool {
        zxid <= self.starts[self.starts.len() - 1].exact_from || !self.ends_with(Zxid(zxid.0 - 1))
    }

    /// Fails if the work should end. Long loops must call it.
    pub(crate) fn pulse(&self) -> Result<(), ToolError> {
        (self.budget.pulse)()
    }

    /// Fails if these bytes exceed the [`Budget`].
    pub(crate) fn check_memory(&self, bytes: u64) -> Result<(), ToolError> {
        if bytes > self.budget.memory_max { Err(ToolError::TooLarge) } else { Ok(()) }
    }

    /// Like [`read`](Self::read), for the transactions after the first zxid up to the second.
    pub(crate) fn read_range(
        &self,
        (after, through): (Zxid, Zxid),
        mut visit: impl FnMut(Txn) -> Result<ControlFlow<()>, ToolError>,
    ) -> Result<(), ToolError> {
        if after >= through {
            return Ok(());
        }
        self.read(after, |txn| {
            let zxid = txn.zxid;
            let flow = if zxid <= through { visit(txn)? } else { ControlFlow::Break(()) };
            // Damage after the range does not concern it.
            Ok(if zxid < through { flow } else { ControlFlow::Break(()) })
        })
    }

    /// Visits the transactions after `after` in order, until `visit` breaks. Fails at a gap.
    pub(crate) fn read(
        &self,
        after: Zxid,
        mut visit: impl FnMut(Txn) -> Result<ControlFlow<()>, ToolError>,
    ) -> Result<(), ToolError> {
        let first = self.segments.iter().rposition(|(previous, _)| *previous <= after);
        let mut last = after;
        for (previous, name) in &self.segments[first.unwrap_or(0)..] {
            if last >= self.end {
                break;
            }
            if *previous > last {
                return Err(self.gap(last, *previous));
            }
            let file = either_name(name, |name| self.disks.log.open_read(name))?;
            let length = file.length()?;
            let mut reader = RecordReader::new(file, Salt::new(self.ensemble_id), length);
            let mut before = *previous;
            while let Some(record) = reader.step()? {
                if record.kind != RecordKind::Txn {
                    continue;
                }
                if !may_follow(std::mem::replace(&mut before, record.zxid), record.zxid) {
                    break;
                }
                if record.zxid <= last {
                    continue;
                }
                if record.zxid > self.end {
                    return Ok(());
                }
                last = record.zxid;
                self.pulse()?;
                let txn = codec::decode(reader.payload()).map_err(|error| {
                    ToolError::DataDirectory(format!("cannot decode transaction {last}: {error}"))
                })?;
                if visit(txn)?.is_break() {
                    return Ok(());
                }
            }
        }
        if last < self.required { Err(self.gap(last, self.required)) } else { Ok(()) }
    }

    fn gap(&self, after: Zxid, through: Zxid) -> ToolError {
        ToolError::DataDirectory(format!(
            "{}: the transactions after {after} up to {through} are damaged or missing: use another \
             replica",
            self.disks.log.path().display()
        ))
    }

    pub(crate) fn first_after(&self, after: Zxid) -> Result<Option<Txn>, ToolError> {
        let mut first = None;
        self.read(after, |txn| {
            first = Some(txn);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(first)
    }

    /// Scans the transactions after `after` for the last one at or before `time_ms`.
    fn cut(&self, after: Zxid, time_ms: i64) -> Result<TimeCutoff, ToolError> {
        let mut cut = TimeCutoff::new(after, time_ms);
        let read = self.read(after, |txn| {
            cut.note(txn.zxid, txn.time_ms);
            Ok(ControlFlow::Continue(()))
        });
        // Later damage does not concern the tree.
        if cut.is_found() { Ok(cut) } else { read.map(|()| cut) }
    }

    /// Returns the zxid and the time of the oldest tree that the log continues.
    pub(crate) fn oldest(&self) -> Result<(Zxid, i64), ToolError> {
        let undamaged = self.starts.iter().find_map(|start| self.beginning(start).ok());
        undamaged.map_or_else(|| self.beginning(&self.starts[0]), Ok)
    }

    fn beginning(&self, Start { snapshot, exact_from }: &Start) -> Result<(Zxid, i64), ToolError> {
        let Some(name) = snapshot else {
            let first = self.first_after(Zxid::ZERO)?;
            return Ok(first.map_or((Zxid::ZERO, 0), |txn| (txn.zxid, txn.time_ms)));
        };
        // The log may lack the transaction of the snapshot. Its tree lasted until the next one.
        let written = either_name(name, |name| self.disks.data.modified_ms(name).ok_or(()));
        let base = self.segments.first().map_or(*exact_from, |(previous, _)| *previous);
        let first = self.first_after(base.max(Zxid(exact_from.0.saturating_sub(1))))?;
        let times = first.map(|txn| txn.time_ms).into_iter().chain(written);
        Ok((*exact_from, times.min().unwrap_or_default()))
    }

    /// Returns the zxid and the time of the last tree.
    pub(crate) fn newest(&self) -> Result<(Zxid, i64), ToolError> {
        let mut newest = self.beginning(&self.starts[self.starts.len() - 1])?;
        self.read(newest.0, |txn| {
            newest = (txn.zxid, txn.time_ms);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(newest)
    }

    /// Returns whether no transaction follows `zxid`.
    pub(super) fn ends_with(&self, zxid: Zxid) -> bool {
        self.first_after(zxid).is_ok_and(|next| next.is_none())
    }

    /// Returns whether it ends before a moment, whose [zxid](Self::zxid_at) is given.
    pub(super) fn is_before(&self, moment: Moment, zxid: Zxid) -> Result<bool, ToolError> {
        Ok(self.ends_with(zxid)
            && match moment {
                Moment::Zxid(_) => zxid > self.newest()?.0,
                Moment::Time(time_ms) => time_ms > self.newest()?.1,
            })
    }

    /// Returns the last transaction up to a moment, which may be after the end; `None` if the moment
    /// is before the oldest tree.
    pub(super) fn zxid_at(&self, moment: Moment) -> Result<Option<Zxid>, ToolError> {
        let (oldest, oldest_ms) = self.oldest()?;
        match moment {
            Moment::Zxid(zxid) if zxid >= oldest => Ok(Some(zxid)),
            Moment::Time(time_ms) if time_ms >= oldest_ms => {
                let begins_in_time = |(previous, _): &&(Zxid, String)| {
                    let first = self.first_after(*previous).ok().flatten();
                    first.is_some_and(|txn| txn.time_ms <= time_ms)
                };
                let cut_from = |segment: Option<&(Zxid, String)>| {
                    self.cut(segment.map_or(oldest, |(previous, _)| oldest.max(*previous)), time_ms)
                };
                // The search includes every later segment, where a wrong clock would mislead it.
                let cut = cut_from(self.segments.iter().take_while(begins_in_time).last());
                let after_damage = |_| cut_from(self.segments.iter().rfind(begins_in_time));
                let last = cut.or_else(after_damage)?.last(znodefs_common::history::now_ms());
                last.map(Some).map_err(ToolError::Failed)
            }
            _ => Ok(None),
        }
    }

    /// Applies the log up to `zxid` to the newest readable snapshot that ended by then.
    pub(crate) fn rebuild(&self, zxid: Zxid) -> Result<DataTree, ToolError> {
        self.rebuild_part(zxid, "/")
    }

    /// Like [`rebuild`](Self::rebuild), with only the znodes that [concern](concerns) a subtree.
    pub(crate) fn rebuild_part(&self, zxid: Zxid, top: &str) -> Result<DataTree, ToolError> {
        let mut reason = format!("no snapshot precedes transaction {zxid}");
        for start in self.starts.iter().rev().filter(|start| start.exact_from <= zxid) {
            let mut tree = match start.snapshot.as_ref().map(|name| self.load(name, top)) {
                None => DataTree::new(0),
                Some(Ok(tree)) => tree,
                Some(Err(ToolError::DataDirectory(error))) => {
                    reason = format!("{error}: use another replica");
                    continue;
                }
                Some(Err(error)) => return Err(error),
            };
            self.read_range((tree.last_applied(), zxid), |txn| {
                tree.apply(&confine(txn, top), &mut |_| {});
                self.check_memory(tree.size()).map(ControlFlow::Continue)
            })?;
            if tree.last_applied() < start.exact_from {
                return Err(self.gap(tree.last_applied(), start.exact_from));
            }
            return Ok(tree);
        }
        Err(ToolError::DataDirectory(reason))
    }

    fn load(&self, name: &str, top: &str) -> Result<DataTree, ToolError> {
        let invalid = |error: RestoreError| {
            let shown = self.disks.data.path_of(name);
            ToolError::DataDirectory(format!("cannot decode {}: {error}", shown.display()))
        };
        let mut restorer = TreeRestorer::new(0);
        if top != "/" {
            let mut selection = SubtreeSelection::new(top);
            self.each_block(name, |block| selection.block(block).map_err(invalid))?;
            restorer = restorer.only(selection);
        }
        self.each_block(name, |block| {
            restorer.block(block).map_err(invalid)?;
            self.check_memory(restorer.size())
        })?;
        let tree = restorer.finish().map_err(invalid)?;
        self.check_memory(tree.size()).map(|()| tree)
    }

    fn each_block(
        &self,
        name: &str,
        mut visit: impl FnMut(&[u8]) -> Result<(), ToolError>,
    ) -> Result<(), ToolError> {
        let open = |name: &str| SnapshotReader::open(&self.disks.data, self.ensemble_id, name);
        let mut reader = either_name(name, open)?;
        while let Some(block) = reader.next_block()? {
            self.pulse()?;
            visit(block)?;
        }
        Ok(())
    }
}
