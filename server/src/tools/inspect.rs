//! `znoded inspect`: shows and checks a dataDir, log segment, snapshot or backup, also those of
//! Apache ZooKeeper. Never writes, takes no lock, and works while a replica runs. Damage is part of
//! the output, not an error.

mod listing;
mod output;
mod zookeeper;

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use znodefs_common::history::{Moment, parse_zxid};
use znodefs_core::codec;
use znodefs_core::tree::DataTree;
use znodefs_core::txn::Txn;
use znodefs_wire::{Epoch, Zxid};

use super::rebuild::log_scan::{self, ScannedSegment, SegmentEnd, SegmentHeader};
use super::rebuild::plan::{RepairAction, RepairPlan, plan};
use super::rebuild::state;
use super::rebuild::survey::{self, Epochs, SnapshotState, Survey, SurveyedSnapshot};
use super::report::describe;
use crate::data_dir::location::{Location, open_parent};
use crate::error::tool::ToolError;
use crate::history::changes;
use crate::history::timeline::Timeline;
use crate::persistence::files::outvoted;
use crate::persistence::{Disk, EnsembleId, ReplicaIdentity};

use output::Output;

/// Attempts to read a directory in use: a file that is being written may look damaged.
const ATTEMPTS_WHILE_IN_USE: usize = 3;

/// Arguments of `znoded inspect`.
#[derive(Debug, Args)]
pub(crate) struct InspectArguments {
    /// Data directories, zoo.cfg files, log files, snapshots or backups, also of Apache ZooKeeper
    #[arg(value_name = "DIR|FILE", required = true)]
    paths: Vec<PathBuf>,

    /// The dataLogDir, if the replica has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    /// Show every transaction (the default for a single log file)
    #[arg(long)]
    txns: bool,

    /// Show transactions starting with this one (0x… or decimal)
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid)]
    from: Option<Zxid>,

    /// Show transactions up to this zxid or time, and with --tree the znodes as of then
    #[arg(long, value_name = "ZXID|TIME", value_parser = Moment::parse)]
    to: Option<Moment>,

    /// Show only PREFIX and its descendants, and transactions that change them
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,

    /// Include values and password hashes
    #[arg(long)]
    data: bool,

    /// List the znodes with the sizes of their subtrees
    #[arg(long)]
    tree: bool,

    /// Limit the list to N levels
    #[arg(long, value_name = "N", requires = "tree")]
    depth: Option<usize>,
}

impl InspectArguments {
    fn wants_txns(&self) -> bool {
        self.txns || self.from.is_some() || self.to.is_some() || (self.path.is_some() && !self.tree)
    }

    fn includes(&self, txn_zxid: Zxid) -> bool {
        let is_later = matches!(self.to, Some(Moment::Zxid(to)) if txn_zxid > to);
        self.from.is_none_or(|from| txn_zxid >= from) && !is_later
    }
}

/// Runs `znoded inspect`.
pub(crate) fn run(arguments: &InspectArguments) -> Result<(), ToolError> {
    let mut inspection = Inspection { arguments, out: Output::new(arguments.json), problems: 0 };
    if let Some(explanation) = arguments.to.and_then(Moment::explanation) {
        inspection.out.text(|| explanation)?;
    }
    for path in &arguments.paths {
        inspection.path(path)?;
    }
    inspection.out.flush()?;
    match inspection.problems {
        0 => Ok(()),
        _ => Err(ToolError::Failed("found damage, see above".to_owned())),
    }
}

struct Inspection<'a> {
    arguments: &'a InspectArguments,
    out: Output,
    problems: usize,
}

/// The type of a single file.
enum FileType {
    Log,
    Snapshot,
    ZooKeeperLog,
    ZooKeeperSnapshot,
    Other,
}

fn file_type(path: &Path) -> Result<FileType, ToolError> {
    let mut magic = [0; 8];
    let read = std::fs::File::open(path).and_then(|mut file| file.read(&mut magic));
    let count =
        read.map_err(|error| ToolError::DataDirectory(format!("{}: {error}", path.display())))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok(match &magic[..count] {
        b"ZNODELOG" => FileType::Log,
        b"ZNODSNAP" => FileType::Snapshot,
        [b'Z', b'K', b'L', b'G', ..] => FileType::ZooKeeperLog,
        [b'Z', b'K', b'S', b'N', ..] => FileType::ZooKeeperSnapshot,
        // Compressed snapshots.
        _ if name.starts_with("snapshot.")
            && (name.ends_with(".gz") || name.ends_with(".snappy")) =>
        {
            FileType::ZooKeeperSnapshot
        }
        // Damaged magic numbers: use the names.
        _ if name.starts_with("log.") => FileType::Log,
        _ if name.starts_with("snapshot.") => FileType::Snapshot,
        start @ [_, ..] if b"ZNODSNAP".starts_with(start) || start == [0; 8] => {
            let reason = "the file is truncated, or begins with zeros";
            return Err(ToolError::Usage(format!("{}: {reason}", path.display())));
        }
        _ => FileType::Other,
    })
}

impl Inspection<'_> {
    fn path(&mut self, path: &Path) -> Result<(), ToolError> {
        if path.is_dir() || !path.exists() {
            return if zookeeper::is_server(path) {
                self.zookeeper_directory(path)
            } else {
                self.directory(path)
            };
        }
        match file_type(path)? {
            FileType::Log => self.log_file(path),
            FileType::Snapshot => self.snapshot_file(path),
            FileType::ZooKeeperLog => self.zookeeper_log(path),
            FileType::ZooKeeperSnapshot => self.zookeeper_snapshot(path),
            FileType::Other => self.directory(path),
        }
    }

    fn directory(&mut self, path: &Path) -> Result<(), ToolError> {
        let location = Location::find(path, self.arguments.log_dir.as_deref())?;
        let disks = location.read_only();
        let holder = location.holder();
        let mut survey = Survey::take(&disks)?;
        let mut repair_plan = plan(&survey, &disks);
        for _ in 1..ATTEMPTS_WHILE_IN_USE {
            if holder.is_none() || repair_plan.is_healthy() {
                break;
            }
            survey = Survey::take(&disks)?;
            repair_plan = plan(&survey, &disks);
        }
        self.heading(&location, holder.as_deref(), &survey)?;
        for snapshot in &survey.snapshots {
            self.snapshot(snapshot)?;
        }
        for segment in &survey.segments {
            self.segment(segment)?;
            if self.arguments.wants_txns() {
                self.txns(&*disks.log, segment, survey.ensemble_id())?;
            }
        }
        for (name, length) in &survey.others {
            let meaning = match name.as_str() {
                outvoted::NAME => {
                    "keeps this voter stopped (see 'A majority with old data' in docs/backup.md)"
                }
                _ => "unused",
            };
            self.out.item(
                || json!({"kind": "other", "file": name, "length": length}),
                || format!("{name}: {length} bytes, {meaning}"),
            )?;
        }
        self.verdict(&location, holder.is_some(), &repair_plan)?;
        if self.arguments.tree && !matches!(repair_plan.action, RepairAction::Impossible { .. }) {
            self.state_tree(&survey, &repair_plan, &location)?;
        }
        Ok(())
    }

    fn state_tree(
        &mut self,
        survey: &Survey,
        plan: &RepairPlan,
        location: &Location,
    ) -> Result<(), ToolError> {
        let tree = match self.arguments.to {
            Some(moment) => Timeline::open(location)?.tree_at(moment)?,
            None => state::rebuild(survey, plan, &location.read_only())?,
        };
        let end = tree.last_applied();
        self.out.text(|| format!("znodes as of transaction {end}"))?;
        listing::list(&tree, self.arguments, &mut self.out)
    }

    /// Lists a tree whose past is unknown.
    fn only_tree(&mut self, tree: &DataTree) -> Result<(), ToolError> {
        let last = tree.last_applied();
        match self.arguments.to {
            Some(Moment::Zxid(zxid)) if zxid >= last => {}
            None => {}
            Some(moment) => {
                return Err(ToolError::Failed(format!(
                    "cannot list the tree as of {moment}: only that of transaction {last} is known \
                     (--tree --to needs the dataDir of znoded)"
                )));
            }
        }
        listing::list(tree, self.arguments, &mut self.out)
    }

    fn heading(
        &mut self,
        location: &Location,
        holder: Option<&str>,
        survey: &Survey,
    ) -> Result<(), ToolError> {
        let shown = location.data_dir.display().to_string();
        let usage = match holder {
            Some(pid) => format!("in use by process {pid}, files may change"),
            None => "not in use".to_owned(),
        };
        let identity = identity_text(&survey.identity, location);
        let epochs = match &survey.epochs {
            Ok(Epochs { accepted, current, distrusted }) => {
                let lost = match distrusted {
                    Epoch(0) => String::new(),
                    was => format!(" (was {was} before committed transactions were lost: no vote)"),
                };
                format!("acceptedEpoch {accepted}, currentEpoch {current}{lost}")
            }
            Err(reason) => reason.clone(),
        };
        self.problems +=
            usize::from(survey.identity.is_err()) + usize::from(survey.epochs.is_err());
        self.out.item(
            || {
                let found = survey.identity.as_ref().ok().copied().flatten();
                let epochs = survey.epochs.as_ref().ok();
                json!({
                    "kind": "directory",
                    "path": shown,
                    "log_path": location.log_path().display().to_string(),
                    "used_by": holder,
                    "ensemble_id": found.map(|one| one.ensemble_id.to_string()),
                    "replica_id": found.map(|one| one.replica_id),
                    "accepted_epoch": epochs.map(|epochs| epochs.accepted.0),
                    "current_epoch": epochs.map(|epochs| epochs.current.0),
                    "distrusted_epoch": epochs.map(|epochs| epochs.distrusted.0),
                    "committed": survey.committed.zxid.to_string(),
                    "error": survey.identity.as_ref().err().or(survey.epochs.as_ref().err()),
                })
            },
            || format!("{shown}: {usage}\n{identity}\n{epochs}"),
        )
    }

    fn snapshot(&mut self, snapshot: &SurveyedSnapshot) -> Result<(), ToolError> {
        let (name, length) = (&snapshot.name, snapshot.length);
        match &snapshot.state {
            SnapshotState::Whole(info, size) => self.out.item(
                || {
                    json!({
                        "kind": "snapshot", "file": name, "length": length,
                        "zxid": info.zxid.to_string(), "newest": info.newest.to_string(),
                        "generation": info.generation, "installed": info.installed,
                        "znodes": size.znodes, "ephemerals": size.ephemerals,
                        "sessions": size.sessions, "data_size": size.bytes,
                    })
                },
                || {
                    let start = if info.installed { ", start of its history" } else { "" };
                    let fuzzy = if info.newest > info.zxid {
                        format!(" and some of those up to {}", info.newest)
                    } else {
                        String::new()
                    };
                    format!(
                        "{name}: {length} bytes, transactions up to {}{fuzzy}, generation \
                         {}{start}: {} znodes ({} ephemeral), {} sessions, {} bytes of paths and \
                         values",
                        info.zxid,
                        info.generation,
                        size.znodes,
                        size.ephemerals,
                        size.sessions,
                        size.bytes
                    )
                },
            ),
            SnapshotState::Damaged(reason) | SnapshotState::Foreign(reason) => self.out.item(
                || json!({"kind": "snapshot", "file": name, "length": length, "error": reason}),
                || format!("{name}: {length} bytes, unusable: {reason}"),
            ),
        }
    }

    fn segment(&mut self, segment: &ScannedSegment) -> Result<(), ToolError> {
        let ending = ending_text(segment);
        self.out.item(
            || {
                let header = segment.whole_header();
                let readable = segment.readable();
                json!({
                    "kind": "segment", "file": segment.name, "length": segment.length,
                    "ensemble_id": header.map(|header| header.ensemble_id.to_string()),
                    "generation": header.map(|header| header.generation),
                    "previous": header.map(|header| header.zxid.to_string()),
                    "first": readable.map(|run| run.first.to_string()),
                    "last": readable.map(|run| run.last.to_string()),
                    "txns": segment.count(), "end": segment.end,
                    "ending": ending_word(segment), "ending_text": ending,
                    "txns_behind_damage": segment.count_after_damage(),
                })
            },
            || {
                let range = match segment.readable() {
                    Some(run) => {
                        format!("{} transactions, {} to {}", run.count, run.first, run.last)
                    }
                    None => "no transactions".to_owned(),
                };
                format!("{}: {} bytes, {range}; {ending}", segment.name, segment.length)
            },
        )
    }

    /// Shows a segment's transactions.
    fn txns(
        &mut self,
        disk: &dyn Disk,
        segment: &ScannedSegment,
        ensemble_id: Option<EnsembleId>,
    ) -> Result<(), ToolError> {
        let is_damaged = segment.damage().is_some();
        let mut failed = None;
        log_scan::scan(disk, &segment.name, ensemble_id, |scanned| {
            // Records after a torn write were never acknowledged.
            let counts = !scanned.is_after_damage || is_damaged;
            if failed.is_none() && counts && self.arguments.includes(scanned.record.zxid) {
                let is_after = scanned.is_after_damage || segment.whole_header().is_none();
                failed = self.txn(scanned.record.zxid, scanned.payload, is_after).err();
            }
        })?;
        failed.map_or(Ok(()), Err)
    }

    fn txn(&mut self, zxid: Zxid, payload: &[u8], is_after: bool) -> Result<(), ToolError> {
        let mark = if is_after { "  [after damage]" } else { "" };
        let txn = match codec::decode::<Txn>(payload) {
            Ok(txn) => txn,
            Err(error) => {
                return self.out.item(
                    || json!({"kind": "txn", "zxid": zxid.to_string(), "error": error.to_string()}),
                    || format!("  {zxid}  cannot decode: {error}{mark}"),
                );
            }
        };
        self.decoded_txn(&txn, is_after)
    }

    fn decoded_txn(&mut self, txn: &Txn, is_after: bool) -> Result<(), ToolError> {
        if self.arguments.to.is_some_and(|to| !to.includes(txn.zxid, txn.time_ms)) {
            return Ok(());
        }
        let with_data = self.arguments.data;
        let mark = if is_after { "  [after damage]" } else { "" };
        if let Some(prefix) = &self.arguments.path
            && !changes::changed_paths(txn).iter().any(|path| describe::is_below(path, prefix))
        {
            return Ok(());
        }
        self.out.item(
            || {
                let mut value = describe::json(txn, with_data);
                describe::merge(&mut value, json!({"behind_damage": is_after}));
                value
            },
            || format!("  {}{mark}", describe::text(txn, with_data)),
        )
    }

    fn verdict(
        &mut self,
        location: &Location,
        is_in_use: bool,
        plan: &RepairPlan,
    ) -> Result<(), ToolError> {
        for damage in &plan.damages {
            self.problems += 1;
            self.out.item(
                || {
                    let file = damage.file.display().to_string();
                    json!({
                        "kind": "damage", "file": file, "offset": damage.offset,
                        "reason": damage.reason,
                    })
                },
                || damage.to_string(),
            )?;
        }
        let arguments = location.as_arguments();
        let stop = if is_in_use { "stop the replica, then " } else { "" };
        let (state, text) = match &plan.action {
            RepairAction::Impossible { reason } => {
                self.problems += 1;
                ("unusable", reason.clone())
            }
            _ if plan.is_healthy() => {
                ("whole", format!("no damage; last transaction {}", plan.end))
            }
            _ => (
                "damaged",
                format!(
                    "transactions up to {} can be recovered: {stop}run `znoded repair {arguments}` \
                     to see how",
                    plan.end
                ),
            ),
        };
        self.out.item(
            || {
                json!({
                    "kind": "verdict", "state": state, "end": plan.end.to_string(),
                    "newest_known": plan.newest_known.to_string(), "text": text,
                })
            },
            || text.clone(),
        )
    }

    fn log_file(&mut self, path: &Path) -> Result<(), ToolError> {
        let (disk, name) = open_parent(path);
        let ensemble_id = read_ensemble_id(&*disk);
        let segment = log_scan::scan(&*disk, &name, ensemble_id, |_| {})?;
        self.problems += usize::from(segment.damage().is_some());
        self.problems += usize::from(!matches!(segment.header, SegmentHeader::Whole(_)));
        self.segment(&segment)?;
        self.txns(&*disk, &segment, ensemble_id)
    }

    fn snapshot_file(&mut self, path: &Path) -> Result<(), ToolError> {
        let (disk, name) = open_parent(path);
        let snapshot = survey::read_snapshot(&disk, &name, None)?;
        self.problems += usize::from(snapshot.info().is_none());
        self.snapshot(&snapshot)?;
        if self.arguments.tree
            && let Ok((_, tree)) = survey::load_snapshot(&disk, &name, None)
        {
            self.only_tree(&tree)?;
        }
        Ok(())
    }
}

fn identity_text(
    identity: &Result<Option<ReplicaIdentity>, String>,
    location: &Location,
) -> String {
    match identity {
        Ok(Some(one)) if one.replica_id == 0 && !location.holds_member(0) => {
            format!("standalone replica of ensemble {}", one.ensemble_id)
        }
        Ok(Some(one)) => format!("replica {} of ensemble {}", one.replica_id, one.ensemble_id),
        Ok(None) => "not part of an ensemble yet".to_owned(),
        Err(reason) => reason.clone(),
    }
}

/// Reads the ensemble ID of a directory, in case a file's own header is damaged.
fn read_ensemble_id(disk: &dyn Disk) -> Option<EnsembleId> {
    ReplicaIdentity::read(disk).ok().flatten().map(|identity| identity.ensemble_id)
}

fn ending_word(segment: &ScannedSegment) -> &'static str {
    match (&segment.header, &segment.ending) {
        (SegmentHeader::Version(_), _) => "version",
        (SegmentHeader::Damaged, _) => "header",
        (_, SegmentEnd::Clean) => "clean",
        (_, SegmentEnd::Open) => "open",
        (_, SegmentEnd::Torn { .. }) => "torn",
        (_, SegmentEnd::Damaged { .. }) => "damaged",
    }
}

fn ending_text(segment: &ScannedSegment) -> String {
    let (end, count) = (segment.end, segment.count_after_damage());
    match (&segment.header, &segment.ending) {
        (SegmentHeader::Version(version), _) => {
            format!("unsupported format version {version}")
        }
        (SegmentHeader::Damaged, _) => {
            format!("damaged at byte 0: invalid header; {count} readable transactions after it")
        }
        (_, SegmentEnd::Clean) => format!("ends at byte {end} with a clean shutdown"),
        (_, SegmentEnd::Open) => format!("ends at byte {end}"),
        (_, SegmentEnd::Torn { bytes }) => {
            format!("ends at byte {end}, followed by {bytes} bytes of an interrupted write")
        }
        (_, SegmentEnd::Damaged { reason }) => {
            format!("damaged at byte {end}: {reason}; {count} readable transactions after it")
        }
    }
}
