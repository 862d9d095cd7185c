//! `znoded backup` and `znoded restore` on the disks of the simulator.

use std::sync::Arc;

use znodefs_core::tree::DataTree;

use crate::persistence::{Disk, Disks, EnsembleId, ReplicaIdentity};
use crate::tools::rebuild::origin;
use crate::tools::rebuild::plan::plan;
use crate::tools::rebuild::state::{self, NewDirectory};
use crate::tools::rebuild::survey::Survey;

/// A backup in memory.
pub struct SimulatedBackup {
    tree: DataTree,
    /// The ensemble of which it is a backup.
    pub source: EnsembleId,
}

impl SimulatedBackup {
    /// Backs up a replica; `None` if it is empty or damaged.
    pub fn take(disks: Disks) -> Option<SimulatedBackup> {
        let survey = Survey::take(&disks).ok()?;
        let plan = Some(plan(&survey, &disks)).filter(|plan| plan.is_healthy())?;
        let tree = state::rebuild(&survey, &plan, &disks).ok()?;
        Some(SimulatedBackup { tree, source: survey.ensemble_id()? })
    }

    /// Restores a member onto an empty disk. Returns its ensemble, or the tool's refusal.
    pub fn restore(
        mut self,
        disk: &Arc<dyn Disk>,
        replica_id: u64,
        requested: Option<EnsembleId>,
        nonce: [u8; 6],
    ) -> Result<EnsembleId, String> {
        let ensemble_id = origin::restore(&mut self.tree, self.source, requested, nonce)
            .map_err(|error| error.to_string())?;
        let new = NewDirectory {
            data_dir: disk.path(),
            identity: ReplicaIdentity { ensemble_id, replica_id },
            epoch: self.tree.last_applied().epoch(),
            tree: &self.tree,
            imported_sessions: None,
        };
        state::write_files(&new, disk).map_err(|error| error.to_string())?;
        Ok(ensemble_id)
    }
}
