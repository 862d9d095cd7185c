//! `znoded export`: writes the state of a replica as the files of an Apache ZooKeeper server.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use clap::Args;
use znodefs::Epoch;
use znodefs_core::tree::{DataTree, OwnerKind};

use super::zookeeper::snapshot;
use crate::persistence::directories::{APACHE_DIRECTORY_NAME, apache_data};
use crate::persistence::disk::file::{create_data_dir, sync_with_ancestors};
use crate::persistence::snapshot::snapshot_name;
use crate::tools::backup::consistent_state;
use crate::tools::data_dir::location::Location;
use crate::tools::data_dir::state::{give_to_owner_of, write_my_id};
use crate::tools::data_dir::survey::TreeSize;
use crate::tools::error::ToolError;
use crate::tools::report::say;

/// Arguments of `znoded export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArguments {
    /// The dataDir or zoo.cfg of a stopped replica
    #[arg(value_name = "DATADIR")]
    path: PathBuf,

    /// A directory without ZooKeeper data, created if missing; may be DATADIR
    #[arg(value_name = "DIR")]
    target: PathBuf,

    /// The dataLogDir of the replica, if it has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// ID of the ZooKeeper server [default: that of the replica]
    #[arg(long, value_name = "N")]
    id: Option<u8>,
}

/// Runs `znoded export`.
pub(crate) fn run(arguments: &ExportArguments) -> Result<(), ToolError> {
    let location = Location::find(&arguments.path, arguments.log_dir.as_deref())?;
    // Transactions that a running replica accepts meanwhile would be lost.
    let disks = location.locked()?;
    let (survey, tree) = consistent_state(&location, &disks)?;
    let own_id = survey.identity.as_ref().ok().copied().flatten().map(|own| own.replica_id);
    let id = arguments.id.map(u64::from).or(own_id).unwrap_or(0);
    let epochs = survey.epochs.as_ref().ok().copied().unwrap_or_default();
    let epoch = epochs.accepted.max(epochs.current).max(tree.last_applied().epoch());
    write(&tree, epoch, id, &arguments.target)?;
    let (size, shown) = (TreeSize::of(&tree), arguments.target.display());
    say!(
        "{shown}: {} znodes ({} ephemeral) and {} sessions as of transaction {}",
        size.znodes,
        size.ephemerals,
        size.sessions,
        tree.last_applied()
    );
    if id != 0 {
        say!(
            "created server {id}; copy {shown} to the other members before starting any, with their \
             own myid"
        );
    }
    let has_ttl = |path: String| {
        tree.node(&path).is_some_and(|node| matches!(node.kind(), OwnerKind::Ttl { .. }))
    };
    let with_ttl = tree.containers_and_ttls().filter(|path| has_ttl(path.clone())).count();
    if with_ttl > 0 {
        say!(
            "{with_ttl} znodes have a TTL: start ZooKeeper with -Dzookeeper.extendedTypesEnabled=true, \
             otherwise it deletes them"
        );
    }
    Ok(())
}

/// Writes a new directory `version-2` atomically.
fn write(tree: &DataTree, epoch: Epoch, id: u64, target: &Path) -> Result<(), ToolError> {
    let failed = |error: io::Error| {
        ToolError::DataDirectory(format!("cannot write to {}: {error}", target.display()))
    };
    create_data_dir(target).map_err(failed)?;
    let inner = target.join(APACHE_DIRECTORY_NAME);
    if let Some(existing) = apache_data(target)? {
        return Err(ToolError::DataDirectory(format!(
            "{} already contains ZooKeeper data: move it away, or choose another directory",
            existing.display()
        )));
    }
    write_my_id(target, id)?;
    let staging = target.join(format!("{APACHE_DIRECTORY_NAME}.new-{}", std::process::id()));
    let written = fill(tree, epoch, id, &staging)
        .map_err(failed)
        .and_then(|()| give_to_owner_of(target, &staging))
        // Replaces an empty directory.
        .and_then(|()| fs::rename(&staging, &inner).map_err(failed))
        .and_then(|()| sync_with_ancestors(target).map_err(failed));
    if written.is_err() {
        let _ = fs::remove_dir_all(&staging);
    }
    written
}

fn fill(tree: &DataTree, epoch: Epoch, id: u64, directory: &Path) -> io::Result<()> {
    // The snapshot contains all values.
    fs::DirBuilder::new().mode(0o700).create(directory)?;
    let name = directory.join(snapshot_name(tree.last_applied()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(name)?;
    let mut out = BufWriter::with_capacity(1 << 20, file);
    snapshot::write(tree, &mut out)?;
    out.into_inner()?.sync_all()?;
    if id != 0 {
        for name in ["acceptedEpoch", "currentEpoch"] {
            let path = directory.join(name);
            fs::write(&path, epoch.0.to_string())?;
            File::open(&path)?.sync_all()?;
        }
    }
    File::open(directory)?.sync_all()
}
