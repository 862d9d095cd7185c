//! `znoded recover`: creates a new ensemble from one replica after a permanent loss of quorum.
//! Transactions that only other replicas had are lost; the command says so and requires `--yes`.

use std::path::PathBuf;

use clap::Args;
use znodefs_wire::Epoch;

use super::rebuild::origin;
use super::rebuild::plan::{RepairAction, RepairPlan, plan};
use super::rebuild::state::{self, Installation, NewDirectory};
use super::rebuild::survey::{Survey, TreeSize};
use super::repair::loss;
use super::report::say;
use super::report::timestamp;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::ReplicaIdentity;
use crate::persistence::disk::file::DIRECTORY_NAME;

/// Arguments of `znoded recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArguments {
    /// The dataDir or zoo.cfg of the stopped replica with the newest data
    #[arg(value_name = "DIR")]
    path: PathBuf,

    /// The dataLogDir, if the replica has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// Change the ID of the replica (myid); 0 for a standalone replica
    #[arg(long, value_name = "N")]
    id: Option<u8>,

    /// Create the ensemble; otherwise only show the consequences and exit with 1
    #[arg(long)]
    yes: bool,
}

/// Runs `znoded recover`.
pub(crate) fn run(arguments: &RecoverArguments) -> Result<(), ToolError> {
    let location = Location::find(&arguments.path, arguments.log_dir.as_deref())?;
    let disks = location.locked()?;
    let survey = Survey::take(&disks)?;
    let shown = location.data_dir.display();
    let old = match &survey.identity {
        Ok(Some(identity)) => *identity,
        Ok(None) => {
            let message = format!("{shown} contains no data to recover");
            return Err(ToolError::DataDirectory(message));
        }
        Err(reason) => return Err(ToolError::DataDirectory(reason.clone())),
    };
    let plan = plan(&survey, &disks);
    plan.damages.iter().for_each(|damage| say!("{damage}"));
    if let RepairAction::Impossible { reason } = &plan.action {
        return Err(ToolError::DataDirectory(format!("cannot recover {shown}: {reason}")));
    }
    let mut tree = state::rebuild(&survey, &plan, &disks)?;
    let size = TreeSize::of(&tree);
    say!(
        "{shown}: {} znodes as of transaction {} of ensemble {}",
        size.znodes,
        plan.end,
        old.ensemble_id
    );
    print_consequences(&plan, &size, &state::lost(&survey, &plan, &disks)?);
    let replica_id = arguments.id.map_or(old.replica_id, u64::from);
    if !arguments.yes {
        let id = arguments.id.map_or_else(String::new, |id| format!(" --id {id}"));
        return Err(ToolError::Failed(format!(
            "nothing was changed: if the quorum is lost permanently and no other replica has newer \
             data, run `znoded recover --yes{id} {}`",
            location.as_arguments()
        )));
    }
    let epoch = next_epoch(&survey, &plan);
    let TreeSize { sessions, ephemerals, .. } = size;
    let ensemble_id = origin::begin(&mut tree, epoch, state::new_nonce()?);
    let identity = ReplicaIdentity { ensemble_id, replica_id };
    let new = NewDirectory {
        data_dir: &location.data_dir,
        identity,
        epoch,
        tree: &tree,
        imported_sessions: None,
    };
    let next_steps = format!(
        "start this replica; it rejects members of the old ensemble. To add members, first run \
         `znoded backup` here, then `znoded restore --id N --ensemble-id {ensemble_id} FILE DIR` \
         on each of them before starting any"
    );
    let mut kept = match state::try_install(&new)? {
        Installation::Done(replaced) => Vec::from_iter(replaced),
        Installation::Staged(staging) => {
            say!("after the command below, {next_steps}");
            let advice = "the new ensemble is ready beside it. Keep the replica stopped, and run";
            return Err(state::no_exchange(&location, advice, Some(&staging)));
        }
    };
    kept.extend(set_log_aside(&location)?);
    say!("{shown} is now replica {replica_id} of the new ensemble {ensemble_id}");
    say!("dropped {sessions} sessions and {ephemerals} ephemeral znodes");
    say!("previous files were moved to:");
    for path in &kept {
        say!("  {}", path.display());
    }
    say!("{next_steps}");
    Ok(())
}

fn print_consequences(plan: &RepairPlan, size: &TreeSize, lost: &state::LostTxns) {
    say!("creating a new ensemble from this replica has these consequences:");
    say!("  acknowledged transactions that only other replicas have are lost");
    if plan.loses() {
        say!("  lost by damage to this replica: {}", loss(plan, lost));
    }
    say!(
        "  all sessions ({}) end and their ephemeral znodes ({}) are deleted",
        size.sessions,
        size.ephemerals
    );
    say!("  the other replicas cannot join with their existing data");
}

/// Returns an epoch above all that this replica has seen.
fn next_epoch(survey: &Survey, plan: &RepairPlan) -> Epoch {
    let epochs = survey.epochs.as_ref().ok().copied().unwrap_or_default();
    let newest =
        epochs.accepted.max(epochs.current).max(plan.newest_known.epoch()).max(plan.end.epoch());
    Epoch(newest.0.saturating_add(1))
}

/// Moves a separate log directory away, since it belongs to the old ensemble.
pub(super) fn set_log_aside(location: &Location) -> Result<Option<PathBuf>, ToolError> {
    let Some(log_dir) = &location.log_dir else { return Ok(None) };
    let stamp = timestamp::for_names(timestamp::now_ms());
    let (log_path, aside) =
        (log_dir.join(DIRECTORY_NAME), log_dir.join(format!("{DIRECTORY_NAME}.before-{stamp}")));
    let renamed =
        std::fs::rename(&log_path, &aside).and_then(|()| std::fs::File::open(log_dir)?.sync_all());
    renamed.map_err(|error| {
        ToolError::DataDirectory(format!(
            "cannot move {} away: {error}; move it manually before starting the replica",
            log_path.display()
        ))
    })?;
    Ok(Some(aside))
}
