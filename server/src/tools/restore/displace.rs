//! `znoded restore --displace`: decides whether the data in a directory may be moved aside for a
//! backup.

use std::path::Path;

use znodefs_core::tree::ZOOKEEPER_PATH;
use znodefs_wire::{Zxid, path};

use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::{EnsembleId, ReplicaIdentity};
use crate::tools::backup::consistent_state;

/// The ensemble that a backup comes from, and the one that restoring it creates.
pub(super) struct RestoreLineage {
    /// The ensemble that was backed up. `last` is the backup's last transaction.
    pub source: EnsembleId,
    pub last: Zxid,
    /// The one that the restore creates.
    pub target: EnsembleId,
}

/// What the target directory of a restore contains already.
pub(super) enum ExistingData {
    Nothing,
    /// Files without a tree, or a tree whose znodes were all created after the backup.
    Unrelated(Location),
    /// The result of the same restore.
    Restored,
}

impl RestoreLineage {
    /// Classifies the data in a directory. Fails if it may be a later state of the backup's tree.
    pub(super) fn existing_data(&self, directory: &Path) -> Result<ExistingData, ToolError> {
        if !directory.exists() || !Location::named(directory)?.data_path().exists() {
            return Ok(ExistingData::Nothing);
        }
        let location = Location::find(directory, None)?;
        let disks = location.read_only();
        let is_unrelated = match ReplicaIdentity::read(&*disks.data)?.map(|it| it.ensemble_id) {
            None => true,
            Some(id) if id == self.target => return Ok(ExistingData::Restored),
            Some(id) if id == self.source => false,
            Some(_) => consistent_state(&location, &disks)?.1.nodes().all(|node| {
                let path = node.path();
                node.stat().czxid > self.last
                    || path == "/"
                    || path::is_within(&path, ZOOKEEPER_PATH)
            }),
        };
        if is_unrelated {
            return Ok(ExistingData::Unrelated(location));
        }
        Err(ToolError::DataDirectory(format!(
            "{} has data that may be newer than the backup: to roll it back, stop all replicas, and \
             move {} away on each",
            location.data_dir.display(),
            location.data_path().display()
        )))
    }
}
