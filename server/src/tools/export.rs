//! `znoded export`: writes the state of a replica as the files of an Apache ZooKeeper server.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use clap::Args;
use znodefs_core::tree::{DataTree, OwnerKind};
use znodefs_wire::role::{self, rule};
use znodefs_wire::{Acl, Epoch};

use super::zookeeper::snapshot;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::directories::{APACHE_DIRECTORY_NAME, apache_data};
use crate::persistence::disk::file::{create_data_dir, sync_with_ancestors};
use crate::persistence::snapshot::snapshot_name;
use crate::tools::backup::consistent_state;
use crate::tools::rebuild::state::{give_to_owner_of, write_my_id};
use crate::tools::rebuild::survey::TreeSize;
use crate::tools::report::say;

/// The default of ZooKeeper's `jute.maxbuffer`.
const ZOOKEEPER_VALUE_MAX: usize = 0xf_ffff;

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
    let is_member = match arguments.id {
        Some(1..) => true,
        // For any replica but member 0, this asks for a standalone server.
        Some(0) if own_id.is_some_and(|own| own != 0) => false,
        Some(0) | None => location.holds_member(id),
    };
    let server = NewServer { id, epoch: is_member.then_some(epoch) };
    write(&tree, &server, &arguments.target)?;

    let (size, shown) = (TreeSize::of(&tree), arguments.target.display());
    say!(
        "{shown}: {} znodes ({} ephemeral) and {} sessions as of transaction {}",
        size.znodes,
        size.ephemerals,
        size.sessions,
        tree.last_applied()
    );
    if is_member {
        say!(
            "created server {id}; copy {shown} to the other members before starting any, with their \
             own myid"
        );
    }
    for warning in [ttl_warning, length_warning, access_warning].iter().filter_map(|of| of(&tree)) {
        say!("{warning}");
    }
    Ok(())
}

/// The ZooKeeper server that an export creates.
struct NewServer {
    id: u64,
    /// Only members of an ensemble have one.
    epoch: Option<Epoch>,
}

fn ttl_warning(tree: &DataTree) -> Option<String> {
    let has_ttl = |path: String| {
        tree.node(&path).is_some_and(|node| matches!(node.kind(), OwnerKind::Ttl { .. }))
    };
    let with_ttl = tree.containers_and_ttls().filter(|path| has_ttl(path.clone())).count();
    (with_ttl > 0).then(|| {
        format!(
            "{with_ttl} znodes have a TTL: start ZooKeeper with -Dzookeeper.extendedTypesEnabled=true, \
             otherwise it deletes them"
        )
    })
}

fn length_warning(tree: &DataTree) -> Option<String> {
    let lengths = tree.nodes().map(|node| node.data().map_or(0, <[u8]>::len));
    let long: Vec<usize> = lengths.filter(|length| *length > ZOOKEEPER_VALUE_MAX).collect();
    // The limit applies to whole requests, with their paths and ACLs.
    let limit = (long.iter().max()? + (64 << 10)).next_multiple_of(1 << 20);
    Some(format!(
        "{} znodes have more than 1 MB: start ZooKeeper and its clients with \
         -Djute.maxbuffer={limit}, otherwise they fail to read them, or ZooKeeper to start",
        long.len()
    ))
}

fn access_warning(tree: &DataTree) -> Option<String> {
    let is_extension = |entry: &Acl| {
        [role::SCHEME, rule::SCHEME, rule::GROUP_SCHEME].contains(&entry.scheme.as_str())
    };
    let closed = tree.nodes().filter(|node| node.acl().iter().any(is_extension)).count();
    (closed > 0).then(|| {
        format!(
            "{closed} znodes have roles or access rules, which ZooKeeper grants to no client: start \
             it with -Dzookeeper.skipACL=yes, which lets every client read and change everything, \
             until you have replaced their ACLs with `znode acl set`"
        )
    })
}

/// Writes a new directory `version-2` atomically.
fn write(tree: &DataTree, server: &NewServer, target: &Path) -> Result<(), ToolError> {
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
    if server.epoch.is_some() || server.id != 0 {
        write_my_id(target, server.id)?;
    }
    let staging = target.join(format!("{APACHE_DIRECTORY_NAME}.new-{}", std::process::id()));
    let written = fill(tree, server.epoch, &staging)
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

fn fill(tree: &DataTree, epoch: Option<Epoch>, directory: &Path) -> io::Result<()> {
    // The snapshot contains all values.
    fs::DirBuilder::new().mode(0o700).create(directory)?;
    let name = directory.join(snapshot_name(tree.last_applied()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(name)?;
    let mut out = BufWriter::with_capacity(1 << 20, file);
    snapshot::write(tree, &mut out)?;
    out.into_inner()?.sync_all()?;
    if let Some(epoch) = epoch {
        for name in ["acceptedEpoch", "currentEpoch"] {
            let path = directory.join(name);
            fs::write(&path, epoch.0.to_string())?;
            File::open(&path)?.sync_all()?;
        }
    }
    File::open(directory)?.sync_all()
}
