//! A part of the past without gaps: the snapshots and the log of one generation.

use std::ops::ControlFlow;

use znodefs::Zxid;
use znodefs_core::codec;
use znodefs_core::tree::DataTree;
use znodefs_core::txn::Txn;

use super::cut::TimeCutoff;
use crate::persistence::history::HISTORY_PREFIX;
use crate::persistence::log::format::{RecordKind, RecordReader, Salt, may_follow};
use crate::persistence::{Disks, EnsembleId, SnapshotInfo};
use crate::tools::data_dir::moment::Moment;
use crate::tools::data_dir::survey::load_snapshot;
use crate::tools::error::ToolError;
use crate::tools::report::timestamp;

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

    fn first_after(&self, after: Zxid) -> Result<Option<Txn>, ToolError> {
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

    /// Returns the tree as of a moment, or the newest one if that is later; `None` if the moment is
    /// before the oldest.
    pub(super) fn tree_at(&self, moment: Moment) -> Result<Option<DataTree>, ToolError> {
        let (oldest, oldest_ms) = self.oldest()?;
        let zxid = match moment {
            Moment::Zxid(zxid) if zxid >= oldest => zxid,
            Moment::Time(time_ms) if time_ms >= oldest_ms => {
                let begins_in_time = |(previous, _): &&(Zxid, String)| {
                    self.first_after(*previous)
                        .is_ok_and(|txn| txn.is_some_and(|txn| moment.includes(&txn)))
                };
                let after_damage = |_| {
                    let last = self.segments.iter().rfind(begins_in_time);
                    self.cut(last.map_or(oldest, |(previous, _)| oldest.max(*previous)), time_ms)
                };
                let cut = self.cut(oldest, time_ms).or_else(after_damage)?;
                cut.last(timestamp::now_ms()).map_err(ToolError::Failed)?
            }
            _ => return Ok(None),
        };
        self.rebuild(zxid).map(Some)
    }

    /// Applies the log up to `zxid` to the newest readable snapshot that ended by then.
    pub(crate) fn rebuild(&self, zxid: Zxid) -> Result<DataTree, ToolError> {
        let mut reason = format!("no snapshot precedes transaction {zxid}");
        for start in self.starts.iter().rev().filter(|start| start.exact_from <= zxid) {
            let load = |name: &str| load_snapshot(&self.disks.data, name, Some(self.ensemble_id));
            let mut tree = match start.snapshot.as_ref().map(|name| either_name(name, load)) {
                None => DataTree::new(0),
                Some(Ok((_, tree))) => tree,
                Some(Err(error)) => {
                    reason = format!("{error}: use another replica");
                    continue;
                }
            };
            if tree.last_applied() < zxid {
                self.read(tree.last_applied(), |txn| {
                    if txn.zxid <= zxid {
                        tree.apply(&txn, &mut |_| {});
                    }
                    Ok(if txn.zxid < zxid {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    })
                })?;
            }
            if tree.last_applied() < start.exact_from {
                return Err(self.gap(tree.last_applied(), start.exact_from));
            }
            return Ok(tree);
        }
        Err(ToolError::DataDirectory(reason))
    }
}
