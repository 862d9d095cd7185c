//! `znoded repair`: repairs damaged files so that the replica starts again. Shows first what would
//! be lost, and keeps everything that it removes under another name.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use znodefs_core::codec;
use znodefs_core::tree::DataTree;
use znodefs_core::txn::Txn;

use super::rebuild::log_scan::SegmentEnd;
use super::rebuild::plan::{RepairAction, RepairPlan, plan};
use super::rebuild::state::{self, LostTxns};
use super::rebuild::survey::{Survey, TreeSize};
use super::report::say;
use super::report::timestamp;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::disk::{Disk, DiskError};
use crate::persistence::file_header::HEADER_LENGTH;
use crate::persistence::files::committed::COMMITTED_NAME;
use crate::persistence::{Disks, EpochFiles, SnapshotFiles, Storage, StorageOptions};
use crate::shared::database::restore_tree;

/// Bytes copied at once.
const CHUNK_LENGTH: usize = 1 << 20;

/// Arguments of `znoded repair`.
#[derive(Debug, Args)]
pub(crate) struct RepairArguments {
    /// The dataDir or zoo.cfg of a stopped replica
    #[arg(value_name = "DIR")]
    path: PathBuf,

    /// The dataLogDir, if the replica has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// Repair the files; otherwise only show the changes and losses, and exit with 1
    #[arg(long)]
    yes: bool,

    /// Truncate the log even of an ensemble member, which can make the ensemble lose acknowledged
    /// writes
    #[arg(long)]
    accept_rollback: bool,
}

impl RepairArguments {
    /// Whether the command may change files.
    pub(crate) fn changes_files(&self) -> bool {
        self.yes
    }
}

/// Runs `znoded repair`.
pub(crate) fn run(arguments: &RepairArguments) -> Result<(), ToolError> {
    let location = Location::find(&arguments.path, arguments.log_dir.as_deref())?;
    let disks = location.locked()?;
    let survey = Survey::take(&disks)?;
    let plan = plan(&survey, &disks);
    let shown = location.data_dir.display();
    for damage in &plan.damages {
        say!("{damage}");
    }
    if plan.is_healthy() {
        say!("{shown}: no damage{}", torn_tail(&survey));
        return Ok(());
    }
    if let RepairAction::Impossible { reason } = &plan.action {
        return Err(ToolError::DataDirectory(format!("cannot repair {shown}: {reason}")));
    }
    let lost = state::lost(&survey, &plan, &disks)?;
    print_plan(&plan, &lost);
    let identity = survey.identity.as_ref().ok().copied().flatten();
    let is_member = identity.is_some_and(|own| own.replica_id != 0 || location.holds_member(0));
    if plan.loses() && is_member && !arguments.accept_rollback {
        return Err(rollback_not_accepted(&location));
    }
    if !arguments.yes {
        return Err(ToolError::Failed(format!(
            "nothing was changed: to repair the files, run `znoded repair --yes{}{}`",
            if arguments.accept_rollback { " --accept-rollback " } else { " " },
            location.as_arguments()
        )));
    }
    let kept = apply(&survey, &plan, &disks)?;
    for path in &kept {
        state::give_to_owner_of(&location.data_dir, path)?;
    }
    say!("removed data was saved to:");
    for path in &kept {
        say!("  {}", path.display());
    }
    let size = try_start(&survey, &disks)?;
    say!(
        "repaired {shown}: {} znodes and {} sessions as of transaction {}",
        size.znodes,
        size.sessions,
        plan.end
    );
    Ok(())
}

impl std::fmt::Display for super::rebuild::plan::Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.offset {
            Some(offset) => {
                write!(f, "{}: damaged at byte {offset}: {}", self.file.display(), self.reason)
            }
            // The reason names the file.
            None => write!(f, "{}", self.reason),
        }
    }
}

fn rollback_not_accepted(location: &Location) -> ToolError {
    let arguments = location.as_arguments();
    ToolError::Failed(format!(
        "nothing was changed: truncating the log of an ensemble member can make the ensemble lose \
         acknowledged writes. Empty {} instead and start the replica: the others send it their \
         data. If they are lost, see `znoded recover`. For an ensemble of one, or to accept the \
         loss, run `znoded repair --yes --accept-rollback {arguments}`",
        location.data_path().display()
    ))
}

fn torn_tail(survey: &Survey) -> String {
    let torn = survey.segments.last().and_then(|segment| match &segment.ending {
        SegmentEnd::Torn { bytes } => Some(format!(
            " ({} ends with {bytes} bytes of an interrupted write, which was never acknowledged; the \
             next start removes them)",
            segment.name
        )),
        _ => None,
    });
    torn.unwrap_or_default()
}

/// Prints the changes and losses.
fn print_plan(plan: &RepairPlan, lost: &LostTxns) {
    say!("{}", action_text(plan));
    if !plan.damaged_snapshots.is_empty() {
        say!("move unreadable snapshots away: {}", plan.damaged_snapshots.join(" "));
    }
    if !plan.loses() {
        say!("no loss: all transactions up to {} are kept", plan.end);
        return;
    }
    say!("kept: all transactions up to {}", plan.end);
    say!("lost: {}", loss(plan, lost));
    if !lost.paths.is_empty() {
        let more = if lost.has_more_paths { " and more" } else { "" };
        let paths: Vec<&str> = lost.paths.iter().map(String::as_str).collect();
        say!("znodes changed by the lost transactions: {}{more}", paths.join(" "));
    }
}

fn action_text(plan: &RepairPlan) -> String {
    let snapshot = plan.base.as_ref().map_or("no snapshot", |info| info.name.as_str());
    match &plan.action {
        RepairAction::Nothing | RepairAction::Impossible { .. } => {
            "the log does not change".to_owned()
        }
        RepairAction::MoveAway { segments } => {
            format!("move log files away, which {snapshot} replaces: {}", segments.join(" "))
        }
        RepairAction::Truncate { segment, offset, later } if later.is_empty() => {
            format!("truncate {segment} at byte {offset}")
        }
        RepairAction::Truncate { segment, offset, later } => {
            format!(
                "truncate {segment} at byte {offset} and move later log files away: {}",
                later.join(" ")
            )
        }
        RepairAction::Rebuild { segments } => format!(
            "create a new snapshot as of transaction {} from {snapshot} and the readable part of {}",
            plan.end,
            segments.join(" ")
        ),
    }
}

/// Describes the lost transactions.
pub(crate) fn loss(plan: &RepairPlan, lost: &LostTxns) -> String {
    let (end, newest) = (plan.end, plan.newest_known);
    if newest <= end {
        return "transactions lost by the disk that the other replicas have not sent again"
            .to_owned();
    }
    let readable = lost.readable.len();
    if end.epoch() == newest.epoch() {
        let count = newest.counter() - end.counter();
        let first = end.next().unwrap_or(newest);
        return format!(
            "{count} transactions, {first} to {newest} ({readable} of them readable with \
             `znoded inspect --txns --from {first}`)"
        );
    }
    format!(
        "transactions after {end} up to {newest}, an unknown number, {readable} of them readable"
    )
}

/// Applies the plan. A crash before the last step leaves a directory that a replica still rejects.
/// Returns the files with the removed data.
pub(super) fn apply(
    survey: &Survey,
    plan: &RepairPlan,
    disks: &Disks,
) -> Result<Vec<PathBuf>, ToolError> {
    let suffix = format!("cut-{}", timestamp::for_names(timestamp::now_ms()));
    let mut kept = Vec::new();
    let data = &*disks.data;
    for name in &plan.damaged_snapshots {
        kept.push(move_away(data, name, "damaged")?);
    }
    for name in &plan.later_snapshots {
        kept.push(move_away(data, name, &suffix)?);
    }
    let log = &*disks.log;
    match &plan.action {
        RepairAction::Nothing | RepairAction::Impossible { .. } => {}
        RepairAction::MoveAway { segments } => {
            for name in segments {
                kept.push(move_away(log, name, &suffix)?);
            }
        }
        RepairAction::Truncate { segment, offset, later } => {
            for name in later.iter().rev() {
                kept.push(move_away(log, name, &suffix)?);
            }
            if *offset < HEADER_LENGTH as u64 {
                kept.push(move_away(log, segment, &suffix)?);
            } else {
                kept.push(truncate(log, segment, *offset, &suffix)?);
            }
        }
        RepairAction::Rebuild { segments } => {
            let tree = state::rebuild(survey, plan, disks)?;
            install_snapshot(survey, plan, disks, &tree)?;
            for name in segments.iter().rev() {
                kept.push(move_away(log, name, &suffix)?);
            }
        }
    }
    kept.extend(accept_loss(survey, plan, disks, &suffix)?);
    Ok(kept)
}

/// Makes the remaining transactions the committed state, so that the replica votes again.
fn accept_loss(
    survey: &Survey,
    plan: &RepairPlan,
    disks: &Disks,
    suffix: &str,
) -> Result<Option<PathBuf>, ToolError> {
    let data = &disks.data;
    let (true, Some(ensemble_id)) = (plan.accepts_loss, survey.ensemble_id()) else {
        return Ok(None);
    };
    let kept = if data.exists(COMMITTED_NAME)? {
        Some(move_away(&**data, COMMITTED_NAME, suffix)?)
    } else {
        None
    };
    let epochs = EpochFiles::open(Arc::clone(data), ensemble_id);
    let trusted = epochs.and_then(|mut epochs| epochs.trust());
    trusted.map_err(|error| ToolError::DataDirectory(error.to_string()))?;
    Ok(kept)
}

fn install_snapshot(
    survey: &Survey,
    plan: &RepairPlan,
    disks: &Disks,
    tree: &DataTree,
) -> Result<(), ToolError> {
    let Some(ensemble_id) = survey.ensemble_id() else {
        return Err(ToolError::Failed("the replica is not part of an ensemble yet".to_owned()));
    };
    let snapshots = SnapshotFiles::new(Arc::clone(&disks.data), ensemble_id);
    snapshots.begin_generation(plan.generation)?;
    state::write_snapshot(snapshots.create_installed(tree.last_applied())?, tree)
}

/// Renames a file so that no replica reads it.
fn move_away(disk: &dyn Disk, name: &str, suffix: &str) -> Result<PathBuf, DiskError> {
    let mut aside = format!("{name}.{suffix}");
    let mut number = 1;
    while disk.exists(&aside)? {
        number += 1;
        aside = format!("{name}.{suffix}-{number}");
    }
    disk.rename(name, &aside)?;
    disk.sync_dir()?;
    Ok(disk.path_of(&aside))
}

/// Truncates a file after copying the removed bytes to a new file.
fn truncate(disk: &dyn Disk, name: &str, offset: u64, suffix: &str) -> Result<PathBuf, DiskError> {
    let aside = format!("{name}.at-{offset}.{suffix}");
    let mut file = disk.open(name)?;
    let length = file.length()?;
    let mut copy = disk.create_new(&aside)?;
    let mut chunk = vec![0; CHUNK_LENGTH];
    let mut at = offset;
    while at < length {
        let count = file.read_at(at, &mut chunk)?;
        if count == 0 {
            break;
        }
        copy.write_at(at - offset, &chunk[..count])?;
        at += count as u64;
    }
    copy.sync_data()?;
    disk.sync_dir()?;
    file.set_length(offset)?;
    file.sync_data()?;
    Ok(disk.path_of(&aside))
}

/// Recovers from the repaired files like a replica would.
pub(super) fn try_start(survey: &Survey, disks: &Disks) -> Result<TreeSize, ToolError> {
    let replica_id =
        survey.identity.as_ref().ok().copied().flatten().map_or(0, |one| one.replica_id);
    let options = StorageOptions::new(replica_id, None);
    let storage = Storage::open(Arc::clone(&disks.data), Arc::clone(&disks.log), options)?;
    let (from, mut tree) = restore_tree(&storage, 0)?;
    storage.replay_after(from, |_, payload| {
        tree.apply(&codec::decode::<Txn>(payload)?, &mut |_| {});
        Ok(())
    })?;
    Ok(TreeSize::of(&tree))
}
