//! Decides how to repair a surveyed replica: which state can be rebuilt, and the smallest change
//! with which the replica starts. Changes no files; `repair` and `recover` do.
//!
//! A state is a snapshot followed by transactions without a gap. Valid transactions after damage
//! count if their zxids prove that none is missing in between, so damage to transactions that a
//! snapshot contains loses nothing.

use std::path::PathBuf;

use znodefs_wire::{Epoch, Zxid};

use super::log_scan::{ScannedSegment, SegmentEnd, SegmentHeader, TxnRun};
use super::survey::{SnapshotState, Survey, newest_known};
use crate::persistence::files::committed::COMMITTED_NAME;
use crate::persistence::log::index::parse_segment_name;
use crate::persistence::log::location;
use crate::persistence::{Disks, SnapshotInfo};

/// Advice for data that these files do not contain.
const OTHER_SOURCES: &str = "restore a backup with `znoded restore`, or empty the dataDir so that the \
                             other replicas send their data";

/// Damage to a file or directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    pub file: PathBuf,
    /// Offset in bytes; `None` if the damage concerns the whole file.
    pub offset: Option<u64>,
    pub reason: String,
}

/// The change to the log. All lists of segments start with the oldest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RepairAction {
    /// The replica starts, or is empty.
    Nothing,
    /// Move segments away that a snapshot replaces.
    MoveAway { segments: Vec<String> },
    /// Truncate `segment` at `offset` and move `later` segments away.
    Truncate { segment: String, offset: u64, later: Vec<String> },
    /// Start a new history with a snapshot of the rebuilt state, which replaces `segments`.
    Rebuild { segments: Vec<String> },
    /// The data cannot be recovered from these files.
    Impossible { reason: String },
}

/// The recoverable state of a replica and how to get there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RepairPlan {
    /// The history's generation.
    pub generation: u64,
    /// The snapshot to start from; `None` for the empty tree.
    pub base: Option<SnapshotInfo>,
    /// The last transaction of the recoverable state.
    pub end: Zxid,
    /// The newest transaction that any file mentions.
    pub newest_known: Zxid,
    /// First the damage to the log, in its order, then that to snapshots.
    pub damages: Vec<Damage>,
    pub action: RepairAction,
    pub damaged_snapshots: Vec<String>,
    /// Valid snapshots that may contain transactions after `end`.
    pub later_snapshots: Vec<String>,
    /// Whether committed transactions are missing, so that the repair has to accept `end` as the
    /// committed state.
    pub accepts_loss: bool,
}

impl RepairPlan {
    /// Whether the repair loses durable transactions.
    pub(crate) fn loses(&self) -> bool {
        self.newest_known > self.end || self.accepts_loss
    }

    /// Whether no repair is needed.
    pub(crate) fn is_healthy(&self) -> bool {
        self.action == RepairAction::Nothing && self.damages.is_empty()
    }
}

/// A gap in the log, at which a replica would stop reading.
struct Gap {
    /// Index of the segment in the chain.
    position: usize,
    offset: u64,
    reason: String,
    /// The last transaction before the gap, if known.
    last: Option<Zxid>,
}

/// The segments and snapshots of the newest history.
struct Chain<'a> {
    generation: u64,
    segments: Vec<&'a ScannedSegment>,
    snapshots: Vec<&'a SnapshotInfo>,
    gaps: Vec<Gap>,
}

/// Plans the repair of a surveyed replica.
pub(crate) fn plan(survey: &Survey, disks: &Disks) -> RepairPlan {
    let chain = chain(survey);
    let known = newest_known(&chain.segments, &chain.snapshots);
    let mut damages: Vec<Damage> =
        chain.gaps.iter().map(|found| damage(found, &chain, disks)).collect();
    let is_damaged = |state: &SnapshotState| matches!(state, SnapshotState::Damaged(_));
    let damaged = survey.snapshots.iter().filter(|snapshot| is_damaged(&snapshot.state));
    let damaged_snapshots: Vec<String> = damaged.map(|snapshot| snapshot.name.clone()).collect();
    for snapshot in &survey.snapshots {
        if let SnapshotState::Damaged(reason) | SnapshotState::Foreign(reason) = &snapshot.state {
            let file = disks.data.path_of(&snapshot.name);
            damages.push(Damage { file, offset: None, reason: reason.clone() });
        }
    }
    let obstacle = foreign_data(survey, disks).or_else(|| missing_base(survey, chain.generation));
    let best = best_state(&chain);
    let (base, end) = best.clone().unwrap_or_default();
    let later = chain.snapshots.iter().filter(|info| info.newest > end);
    let later_snapshots = later.map(|info| info.name.clone()).collect::<Vec<_>>();
    let action = match (obstacle, &best) {
        (Some(reason), _) => RepairAction::Impossible { reason },
        (None, None) => RepairAction::Impossible { reason: no_usable_snapshot(&chain, survey) },
        (None, Some((base, end))) => action(&chain, base.as_ref(), *end),
    };
    let is_rebuilt = matches!(action, RepairAction::Rebuild { .. });
    if chain.gaps.is_empty() && best.is_some() && (is_rebuilt || !later_snapshots.is_empty()) {
        damages.push(missing_log(&chain, disks));
    }
    let generation = chain.generation;
    let missing = best.as_ref().and_then(|(_, end)| missing(survey, generation, *end));
    // Other damage already explains the missing transactions.
    if let Some(committed) = missing.filter(|_| damages.is_empty()) {
        damages.push(missing_commits(committed, end, disks));
    }
    let known = known.max(missing.unwrap_or_default());
    let distrusted = survey.epochs.as_ref().is_ok_and(|epochs| epochs.distrusted > Epoch(0));
    if distrusted && damages.is_empty() {
        damages.push(no_vote(disks));
    }
    RepairPlan {
        generation,
        base,
        end,
        newest_known: known,
        damages,
        action,
        damaged_snapshots,
        later_snapshots,
        accepts_loss: missing.is_some() || distrusted,
    }
}

/// Returns the last transaction known to be committed if the history ends before it.
fn missing(survey: &Survey, generation: u64, end: Zxid) -> Option<Zxid> {
    let committed = survey.committed;
    let is_missing = committed.generation == generation && committed.is_missing_after(end);
    is_missing.then_some(committed.zxid)
}

fn missing_commits(committed: Zxid, end: Zxid, disks: &Disks) -> Damage {
    let file = disks.data.path_of(COMMITTED_NAME);
    let reason = format!(
        "{}: transactions up to {committed} were committed, but the log ends at {end}: the disk lost \
         an acknowledged write",
        file.display()
    );
    Damage { file, offset: None, reason }
}

fn no_vote(disks: &Disks) -> Damage {
    let file = disks.data.path().to_owned();
    let reason = format!(
        "{}: the replica cannot vote until it has caught up with the others, because its disk lost \
         committed transactions",
        file.display()
    );
    Damage { file, offset: None, reason }
}

/// Selects the segments and snapshots of the newest history with a valid snapshot.
fn chain(survey: &Survey) -> Chain<'_> {
    let whole = survey.snapshots.iter().filter_map(|snapshot| snapshot.info());
    let generation = whole.clone().map(|info| info.generation).max().unwrap_or(0);
    let mut snapshots: Vec<&SnapshotInfo> =
        whole.filter(|info| info.generation == generation).collect();
    snapshots.sort_by_key(|info| std::cmp::Reverse(info.zxid));
    let newest_name =
        survey.segments.iter().filter_map(|segment| parse_segment_name(&segment.name)).max();
    let is_part = |segment: &&ScannedSegment| match &segment.header {
        SegmentHeader::Whole(header) => {
            let is_ours = survey.ensemble_id().is_none_or(|id| id == header.ensemble_id);
            is_ours && header.generation == generation
        }
        // An empty newest segment was being created when the replica stopped, and is removed at the
        // next start.
        SegmentHeader::Damaged => {
            !segment.runs.is_empty() || parse_segment_name(&segment.name) != newest_name
        }
        SegmentHeader::Version(_) => false,
    };
    let mut segments: Vec<&ScannedSegment> = survey.segments.iter().filter(is_part).collect();
    segments.sort_by_key(|segment| {
        let first = parse_segment_name(&segment.name).unwrap_or_default();
        let before = Zxid(first.0.saturating_sub(1));
        (segment.whole_header().map_or(before, |header| header.zxid), first)
    });
    // If two segments continue the same one, an empty first one remains from an attempt on a full
    // disk.
    let previous: Vec<Option<Zxid>> =
        segments.iter().map(|segment| Some(segment.whole_header()?.zxid)).collect();
    let mut index = 0;
    segments.retain(|segment| {
        let is_twin =
            previous[index].is_some() && previous.get(index + 1) == Some(&previous[index]);
        index += 1;
        !(is_twin && segment.runs.is_empty())
    });
    let gaps = gaps(&segments);
    Chain { generation, segments, snapshots, gaps }
}

/// Finds the places at which a replica would stop reading the log.
fn gaps(segments: &[&ScannedSegment]) -> Vec<Gap> {
    let mut found = Vec::new();
    let mut last_before = None;
    for (position, segment) in segments.iter().enumerate() {
        if segment.whole_header().is_none() {
            let reason = "invalid header".to_owned();
            found.push(Gap { position, offset: 0, reason, last: last_before });
            last_before = segment.runs.last().map(|run| run.last);
            continue;
        }
        let last = segment.last();
        let next =
            segments.get(position + 1).map(|next| next.whole_header().map(|header| header.zxid));
        let reason = match (&segment.ending, next) {
            (_, Some(Some(next))) if last < Some(next) => Some(format!(
                "invalid record: transactions after {} up to {next} are missing",
                last.unwrap_or_default()
            )),
            (_, Some(Some(_))) => None,
            (SegmentEnd::Damaged { reason }, _) => Some(reason.clone()),
            _ => None,
        };
        if let Some(reason) = reason {
            found.push(Gap { position, offset: segment.end, reason, last });
        }
        last_before = last;
    }
    found
}

fn damage(found: &Gap, chain: &Chain<'_>, disks: &Disks) -> Damage {
    let file = disks.log.path_of(&chain.segments[found.position].name);
    Damage { file, offset: Some(found.offset), reason: found.reason.clone() }
}

fn missing_log(chain: &Chain<'_>, disks: &Disks) -> Damage {
    let last = chain.segments.last().and_then(|segment| segment.last()).unwrap_or_default();
    let newest = chain.snapshots.iter().map(|info| info.newest).max().unwrap_or_default();
    let reason = format!(
        "the log ends at {last}, but a snapshot contains transactions up to {newest}: log files are \
         missing (was dataLogDir changed?)"
    );
    Damage { file: disks.log.path().to_owned(), offset: None, reason }
}

/// Describes files that belong to another replica, ensemble or version, which must not be changed.
fn foreign_data(survey: &Survey, disks: &Disks) -> Option<String> {
    if let Err(error) = location::check(&*disks.data, &*disks.log) {
        return Some(error.to_string());
    }
    let path = disks.data.path().display();
    let advice = OTHER_SOURCES;
    match &survey.identity {
        Err(error) => return Some(error.clone()),
        Ok(None) if !survey.segments.is_empty() || !survey.snapshots.is_empty() => {
            return Some(format!("{path} contains data but no file `identity`: {advice}"));
        }
        Ok(_) => {}
    }
    for snapshot in &survey.snapshots {
        if let SnapshotState::Foreign(reason) = &snapshot.state {
            return Some(reason.clone());
        }
    }
    for segment in &survey.segments {
        let file = disks.log.path_of(&segment.name);
        match &segment.header {
            SegmentHeader::Version(version) => {
                return Some(format!(
                    "{} has the unsupported format version {version}: use the version of znoded that wrote it",
                    file.display()
                ));
            }
            SegmentHeader::Whole(header)
                if survey.ensemble_id().is_some_and(|id| id != header.ensemble_id) =>
            {
                return Some(format!(
                    "{} belongs to another ensemble ({}): correct dataDir or dataLogDir",
                    file.display(),
                    header.ensemble_id
                ));
            }
            _ => {}
        }
    }
    None
}

/// Describes a log without the installed snapshot that it continues.
fn missing_base(survey: &Survey, generation: u64) -> Option<String> {
    let headers = survey.segments.iter().filter_map(|segment| segment.whole_header());
    let newer =
        headers.map(|header| header.generation).max().filter(|&newest| newest > generation)?;
    let survey_count = survey.snapshots.len();
    Some(format!(
        "the log continues a snapshot received from the leader (generation {newer}), but none of the \
         {survey_count} snapshots is valid and of that generation: {OTHER_SOURCES}"
    ))
}

fn no_usable_snapshot(chain: &Chain<'_>, survey: &Survey) -> String {
    let base = chain.segments.first().and_then(|segment| segment.whole_header());
    let start =
        base.map_or_else(String::new, |header| format!(" after transaction {}", header.zxid));
    let damaged = survey.snapshots.len() - chain.snapshots.len();
    format!(
        "the log starts{start}, but none of the {} snapshots reaches that transaction ({damaged} \
         unusable): {OTHER_SOURCES}",
        survey.snapshots.len()
    )
}

/// Returns the snapshot from which the log reaches furthest, and the last transaction reached;
/// `None` without a usable snapshot.
fn best_state(chain: &Chain<'_>) -> Option<(Option<SnapshotInfo>, Zxid)> {
    let mut best: Option<(Option<SnapshotInfo>, Zxid)> = None;
    for info in &chain.snapshots {
        let end = reach(&chain.segments, info.zxid);
        // A fuzzy snapshot needs the transactions applied while it was taken.
        let is_consistent = end >= info.newest;
        if is_consistent && best.as_ref().is_none_or(|(_, best_end)| end > *best_end) {
            best = Some((Some((*info).clone()), end));
        }
    }
    let starts_at_zero = chain.segments.first().is_none_or(|segment| {
        segment.whole_header().is_none_or(|header| header.zxid == Zxid::ZERO)
    });
    if chain.generation == 0 && starts_at_zero {
        let end = reach(&chain.segments, Zxid::ZERO);
        let is_useful =
            end > Zxid::ZERO || chain.segments.iter().all(|one| one.whole_header().is_some());
        if is_useful && best.as_ref().is_none_or(|(_, best_end)| end > *best_end) {
            best = Some((None, end));
        }
    }
    best
}

/// Returns the last transaction that follows `from` without a gap.
fn reach(segments: &[&ScannedSegment], from: Zxid) -> Zxid {
    let mut last = from;
    for (position, segment) in segments.iter().enumerate() {
        let readable = segment.readable();
        for run in segment.durable_runs(position + 1 == segments.len()) {
            let is_readable = Some(run) == readable;
            if run.last <= last {
                continue;
            }
            if !continues(segment, run, is_readable, last) {
                return last;
            }
            last = run.last;
        }
    }
    last
}

/// Whether no transaction is missing between `last` and the later part of `run`.
fn continues(segment: &ScannedSegment, run: &TxnRun, is_readable: bool, last: Zxid) -> bool {
    let starts_here =
        || is_readable && segment.whole_header().is_some_and(|header| header.zxid <= last);
    run.first <= last || last.next() == Some(run.first) || starts_here()
}

/// Whether a replica with undamaged segments would start from this snapshot.
fn starts_from(chain: &Chain<'_>, base: &SnapshotInfo, end: Zxid) -> bool {
    let log_end = chain.segments.last().and_then(|segment| segment.last());
    match (log_end, chain.segments.first().and_then(|segment| segment.whole_header())) {
        (Some(log_end), Some(first)) => base.zxid >= first.zxid && log_end >= end,
        _ => base.installed || base.newest == Zxid::ZERO,
    }
}

fn action(chain: &Chain<'_>, base: Option<&SnapshotInfo>, end: Zxid) -> RepairAction {
    let names = |segments: &[&ScannedSegment]| -> Vec<String> {
        segments.iter().map(|segment| segment.name.clone()).collect()
    };
    let (Some(first), Some(last)) = (chain.gaps.first(), chain.gaps.last()) else {
        let starts = base.is_none_or(|base| starts_from(chain, base, end));
        return if starts {
            RepairAction::Nothing
        } else {
            RepairAction::Rebuild { segments: names(&chain.segments) }
        };
    };
    let after_gaps =
        chain.segments.get(last.position + 1).and_then(|segment| segment.whole_header());
    if let (Some(base), Some(header)) = (base, after_gaps)
        && base.zxid >= header.zxid
        && chain.segments.last().and_then(|segment| segment.last()) == Some(end)
    {
        return RepairAction::MoveAway { segments: names(&chain.segments[..=last.position]) };
    }
    if first.last == Some(end) {
        return RepairAction::Truncate {
            segment: chain.segments[first.position].name.clone(),
            offset: first.offset,
            later: names(&chain.segments[first.position + 1..]),
        };
    }
    RepairAction::Rebuild { segments: names(&chain.segments) }
}
