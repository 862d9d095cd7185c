//! The committed past of a replica: its snapshots and its log, together with the files that it has
//! moved into the history. Each snapshot from the leader ends a `span`, and leaves a gap. Reads
//! only the files that a query needs, one record at a time, and works while the replica runs.

mod cut;
mod span;

use std::collections::{BTreeMap, BTreeSet};

use znodefs_common::history::{Edge, Moment, Point, now_ms};
use znodefs_common::program::log;
use znodefs_core::tree::DataTree;
use znodefs_wire::Zxid;

use crate::data_dir::freshness::{Freshness, has_peers};
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::file_header::FileKind;
use crate::persistence::history::{HISTORY_PREFIX, header};
use crate::persistence::log::index::parse_segment_name;
use crate::persistence::snapshot::parse_snapshot_name;
use crate::persistence::{
    CommittedPosition, Disk, Disks, EnsembleId, ReplicaIdentity, SnapshotInfo, SnapshotReader,
};
use span::either_name;
pub(crate) use span::{Budget, Span, concerns};

/// How far the clock of the user or of the leader may be ahead.
const CLOCK_DIFFERENCE_MS: i64 = 60_000;

/// Returns whether a moment has not come yet. The newest tree must not stand in for it, since that
/// has the mistake that the user wants to undo.
pub(crate) fn is_future(moment: Moment, newest: Zxid) -> bool {
    match moment {
        Moment::Zxid(zxid) => zxid > newest,
        Moment::Time(time_ms) => time_ms > now_ms() + CLOCK_DIFFERENCE_MS,
    }
}

/// The place of a moment in a [`Timeline`].
pub(crate) enum Found {
    /// The position of its span, and the last transaction up to it.
    In(usize, Zxid),
    Missing(Edge),
}

pub(crate) struct Timeline {
    pub ensemble_id: EnsembleId,
    /// Newest first, and at least one.
    pub spans: Vec<Span>,
    /// Says why the member may be behind.
    warning: Option<String>,
}

/// The files of one generation, oldest first.
#[derive(Default)]
struct Generation {
    snapshots: Vec<SnapshotInfo>,
    /// The transaction before each segment, and its name.
    segments: Vec<(Zxid, String)>,
}

/// Lists the original names of snapshots or segments, in the order of their zxids.
fn names(disk: &dyn Disk, parse: fn(&str) -> Option<Zxid>) -> Result<Vec<String>, ToolError> {
    // One listing may miss a file that is being renamed.
    let listed = [disk.list()?, disk.list()?].concat();
    let original = listed.iter().map(|name| name.strip_prefix(HISTORY_PREFIX).unwrap_or(name));
    let sorted: BTreeSet<_> = original.filter_map(|name| Some((parse(name)?, name))).collect();
    Ok(sorted.into_iter().map(|(_, name)| name.to_owned()).collect())
}

/// Reads the headers of the files, and leaves out unreadable ones.
fn generations(
    disks: &Disks,
    ensemble_id: EnsembleId,
) -> Result<BTreeMap<u64, Generation>, ToolError> {
    let mut generations = BTreeMap::<u64, Generation>::new();
    for name in names(&*disks.data, parse_snapshot_name)? {
        let open = |name: &str| SnapshotReader::open(&disks.data, ensemble_id, name);
        if let Ok(reader) = either_name(&name, open) {
            let info = SnapshotInfo { name, ..reader.info().clone() };
            generations.entry(info.generation).or_default().snapshots.push(info);
        }
    }
    for name in names(&*disks.log, parse_segment_name)? {
        let found = either_name(&name, |name| header(&*disks.log, name, FileKind::Log).ok_or(()));
        if let Some(found) = found.ok().filter(|found| found.ensemble_id == ensemble_id) {
            generations.entry(found.generation).or_default().segments.push((found.zxid, name));
        }
    }
    Ok(generations)
}

impl Timeline {
    /// Has everything that a serving replica has acknowledged before the call.
    pub(crate) fn open(location: &Location) -> Result<Timeline, ToolError> {
        let disks = location.read_only();
        let logged = Timeline::read(&disks, None)?;
        if !has_peers(&*disks.data) {
            return Ok(logged);
        }
        // Damage at the end does not concern questions about earlier times.
        let last = logged.spans[0].newest().map_or(Zxid::ZERO, |(zxid, _)| zxid);
        Timeline::read(&disks, Some(&Freshness::wait(location, logged.ensemble_id, last)))
    }

    /// Ends with the last commit that `freshness` names, or without one with the log.
    pub(crate) fn read(
        disks: &Disks,
        freshness: Option<&Freshness>,
    ) -> Result<Timeline, ToolError> {
        let shown = disks.data.path().display();
        let identity = ReplicaIdentity::read(&*disks.data)?;
        let identity = identity
            .ok_or_else(|| ToolError::DataDirectory(format!("{shown} contains no data yet")))?;
        let ensemble_id = identity.ensemble_id;
        let recorded = || CommittedPosition::read(&*disks.data, ensemble_id);
        let committed = freshness.map_or_else(recorded, |freshness| freshness.committed);
        let span = |number, files: Generation| {
            Span::new(disks, ensemble_id, number, files.snapshots, files.segments)
        };
        let mut generations = generations(disks, ensemble_id)?;
        let (number, files) = generations.pop_last().unwrap_or_default();
        let mut current = span(number, files).ok_or_else(|| {
            let reason = "has no snapshot that the log continues: run `znoded inspect`";
            ToolError::DataDirectory(format!("{shown} {reason}"))
        })?;
        let last = if committed.generation == number { committed.zxid } else { Zxid::ZERO };
        if committed.synced {
            current.required = last;
        }
        if freshness.is_some() {
            current.end_with(last);
        }
        current.is_newest = true;
        let mut spans = vec![current];
        for (number, mut files) in generations.into_iter().rev() {
            // Until a replaced segment is in the history, it may end with proposals.
            files.segments.retain(|(_, name)| disks.log.exists(name).is_ok_and(|exists| !exists));
            spans.extend(span(number, files).and_then(Span::up_to_end_of_log));
        }
        let warning = freshness.and_then(|freshness| freshness.warning("left out"));
        Ok(Timeline { ensemble_id, spans, warning })
    }

    /// Ends with a transaction that the running replica has applied. Returns `None` until the log
    /// has it.
    pub(crate) fn up_to(
        disks: &Disks,
        applied: Zxid,
        budget: &Budget,
    ) -> Result<Option<Timeline>, ToolError> {
        let mut timeline = Timeline::read(disks, None)?;
        timeline.spans.iter_mut().for_each(|span| span.budget = budget.clone());
        let current = &mut timeline.spans[0];
        current.required = current.required.min(applied);
        current.end_with(applied);
        Ok(current.reaches(applied).then_some(timeline))
    }

    /// Prints a warning if other members may have later transactions.
    pub(crate) fn warn_if_behind(&self) {
        if let Some(warning) = &self.warning {
            log::message(format_args!("znoded: {warning}"));
        }
    }

    /// Returns the zxid and the time of the oldest tree.
    pub(crate) fn oldest(&self) -> Result<(Zxid, i64), ToolError> {
        self.spans[self.spans.len() - 1].oldest()
    }

    /// Returns what is missing before a span.
    pub(crate) fn edge_before(&self, position: usize) -> Result<Edge, ToolError> {
        let span = &self.spans[position];
        let point = |(zxid, time_ms)| Point { zxid, time_ms };
        let earlier = self.spans.get(position + 1).map(Span::newest).transpose()?;
        Ok(Edge { begins: point(span.oldest()?), earlier: earlier.map(point) })
    }

    /// Finds the tree of a moment, or the newest one if that is later.
    pub(crate) fn find(&self, moment: Moment) -> Result<Found, ToolError> {
        for (position, span) in self.spans.iter().enumerate() {
            let Some(zxid) = span.zxid_at(moment)? else { continue };
            if position > 0 && span.is_before(moment, zxid)? {
                return self.edge_before(position - 1).map(Found::Missing);
            }
            return Ok(Found::In(position, zxid));
        }
        self.edge_before(self.spans.len() - 1).map(Found::Missing)
    }

    /// Finds the changes up to a transaction.
    pub(crate) fn find_changes(&self, through: Zxid) -> Result<Found, ToolError> {
        let missing = match self.spans.iter().position(|span| span.start() < through) {
            Some(position @ 1..) if through > self.spans[position].newest()?.0 => position - 1,
            Some(position) => return Ok(Found::In(position, through)),
            None => self.spans.len() - 1,
        };
        self.edge_before(missing).map(Found::Missing)
    }

    /// Returns the tree as of a moment, or the newest one if that is later.
    pub(crate) fn tree_at(&self, moment: Moment) -> Result<DataTree, ToolError> {
        match self.find(moment)? {
            Found::In(position, zxid) => {
                let span = &self.spans[position];
                if self.warning.is_some() && span.is_before(moment, zxid)? {
                    self.warn_if_behind();
                }
                span.rebuild(zxid)
            }
            Found::Missing(Edge { begins, earlier: Some(earlier) }) => Err(ToolError::Failed(
                format!("{moment} is in a gap: {}", describe_gap(earlier, begins)),
            )),
            Found::Missing(Edge { begins, earlier: None }) => Err(ToolError::Failed(format!(
                "{moment} is before the history of this replica: the oldest tree is that of \
                 {begins} (another member may have more; history.retainHours and \
                 history.sizeLimitInMb set how much is kept)"
            ))),
        }
    }
}

pub(crate) fn describe_gap(earlier: Point, begins: Point) -> String {
    format!(
        "this member has no history between {earlier}, and {begins}, when it received a snapshot \
         from the leader (ask another member)"
    )
}
