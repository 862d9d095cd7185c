//! `znoded import`: creates a replica from the files of an Apache ZooKeeper server.
//!
//! The ID of the new ensemble follows from its contents. So members that are imported with the same
//! state form one ensemble, and members with different states reject each other.

use std::path::{Path, PathBuf};

use clap::Args;
use sha2::{Digest, Sha256};
use znodefs_core::session_id::ImportedSessions;
use znodefs_core::tree::DataTree;
use znodefs_wire::Epoch;

use super::zookeeper::directory::ServerFiles;
use super::zookeeper::state::{self, RebuiltState};
use super::zookeeper::{digest, process};
use crate::config::rewritten;
use crate::data_dir::file_type::FileType;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::{EnsembleId, ReplicaIdentity};
use crate::tools::rebuild::state::{NewDirectory, give_to_owner_of, install, write_my_id};
use crate::tools::rebuild::survey::TreeSize;
use crate::tools::report::say;
use crate::tools::report::timestamp;
use crate::tools::restore::{check_exposure, create_target, lock_empty};

/// How long the clients can continue their sessions after the import. Their timeouts count only
/// while replicas run.
const PASSWORDS_VALID_MS: i64 = 24 * 60 * 60 * 1000;

/// Arguments of `znoded import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArguments {
    /// The dataDir or zoo.cfg of a stopped ZooKeeper server; with --accept-damage, also a snapshot
    #[arg(value_name = "DIR")]
    path: PathBuf,

    /// A dataDir without znodefs data, created if missing, or the zoo.cfg that names it; may be DIR
    #[arg(value_name = "DATADIR")]
    target: PathBuf,

    /// The dataLogDir of the ZooKeeper server, if it has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// ID of the replica [default: that of the ZooKeeper server]
    #[arg(long, value_name = "N")]
    id: Option<u8>,

    /// Import what precedes damaged files, or a single snapshot, although later transactions are
    /// lost
    #[arg(long)]
    accept_damage: bool,

    /// Continue even if a closed ensemble would let all its hosts read files of mode 600
    #[arg(long)]
    force: bool,
}

/// Runs `znoded import`.
pub(crate) fn run(arguments: &ImportArguments) -> Result<(), ToolError> {
    let files = find_files(arguments)?;
    refuse_used(&files)?;
    let location = create_target(&arguments.target)?;
    let NewReplica { replica_id, is_member } = new_replica(arguments.id, &location, &files)?;
    // Held until the new directory is in place, so that no replica starts in between.
    let locks = lock_empty(&location)?;
    // Only a member of an ensemble has a dynamic file.
    let was_member = files.current.is_some();
    if was_member {
        say!(
            "note: unlike ZooKeeper, znoded refuses clients at public addresses, even if ZooKeeper has \
             written 0.0.0.0 in its dynamic file (list their networks in admittedNetworks)"
        );
    }
    let RebuiltState { tree, replayed, is_verified, damage } =
        state::rebuild(&files, arguments.accept_damage)?;
    files.check_unchanged()?;
    refuse_used(&files)?;
    let warning = if location.is_closed { check_exposure(&tree, arguments.force)? } else { None };
    let ensemble_id = ensemble_id(&tree);
    let epoch = files.epoch().max(tree.last_applied().epoch()).max(Epoch(1));
    let identity = ReplicaIdentity { ensemble_id, replica_id };
    let ids = tree.sessions().map(|session| session.session_id).collect();
    let imported = ImportedSessions { ids, end_ms: timestamp::now_ms() + PASSWORDS_VALID_MS };
    let new = NewDirectory {
        data_dir: &location.data_dir,
        identity,
        epoch,
        tree: &tree,
        imported_sessions: Some(imported),
    };
    if was_member {
        mark_as_migrated(&location.data_dir)?;
    }
    if let Some(replaced) = install(&new, &location)? {
        // It contained nothing but a lock file.
        let _ = std::fs::remove_dir_all(replaced);
    }
    drop(locks);
    if is_member || replica_id != 0 {
        write_my_id(&location.data_dir, replica_id)?;
    }

    for line in damage.iter().map(|damage| format!("accepted: {damage}")).chain(warning) {
        say!("{line}");
    }
    let size = TreeSize::of(&tree);
    let verified = if is_verified { ", verified with ZooKeeper's digest" } else { "" };
    say!("read a snapshot and {replayed} later transactions");
    say!(
        "{}: {} znodes ({} ephemeral) and {} sessions as of transaction {}{verified}",
        location.data_dir.display(),
        size.znodes,
        size.ephemerals,
        size.sessions,
        tree.last_applied(),
    );
    say!(
        "to go back once a client has connected, use `znoded export`; with its old files, ZooKeeper \
         refuses all clients and mounts until they restart"
    );
    if is_member {
        say!(
            "created replica {replica_id} of ensemble {ensemble_id}; start it when the import on the \
             other members has printed the same ID"
        );
    } else {
        say!("created a standalone replica of ensemble {ensemble_id}");
    }
    Ok(())
}

fn mark_as_migrated(data_dir: &Path) -> Result<(), ToolError> {
    let mark = rewritten::mark(data_dir).map_err(|error| {
        ToolError::DataDirectory(format!("cannot write to {}: {error}", data_dir.display()))
    })?;
    give_to_owner_of(data_dir, &mark)
}

fn find_files(arguments: &ImportArguments) -> Result<ServerFiles, ToolError> {
    let path = &arguments.path;
    let is_snapshot =
        path.is_file() && matches!(FileType::of(path), Ok(FileType::ZooKeeperSnapshot));
    if is_snapshot && arguments.accept_damage {
        return ServerFiles::of_snapshot(path);
    }
    ServerFiles::find(path, arguments.log_dir.as_deref())
}

fn refuse_used(files: &ServerFiles) -> Result<(), ToolError> {
    match process::user_of(files) {
        None => Ok(()),
        Some(process) => Err(ToolError::DataDirectory(format!(
            "{} is in use by ZooKeeper, process {process}: stop the process first",
            files.data_dir.display()
        ))),
    }
}

struct NewReplica {
    replica_id: u64,
    is_member: bool,
}

/// Decides by the option, then by the target's configuration, and then by ZooKeeper's files.
fn new_replica(
    id: Option<u8>,
    location: &Location,
    files: &ServerFiles,
) -> Result<NewReplica, ToolError> {
    // A ZooKeeper server without an ensemble may have an unused ID.
    let was_member = files.current.is_some();
    let own = if was_member { files.my_id } else { None };
    let chosen = id.map(u64::from).or(location.replica_id).or(own);
    let replica_id = chosen.unwrap_or(0);
    if replica_id > u64::from(u8::MAX) {
        return Err(ToolError::Usage(format!(
            "{} contains {replica_id}, but the IDs of replicas end at 255: give each member a new \
             one with --id N, and in the server.N lines of zoo.cfg",
            files.data_dir.join("myid").display()
        )));
    }
    // For any server but member 0, `--id 0` asks for a standalone replica.
    let by_source = replica_id != 0 || own == Some(0);
    Ok(NewReplica { replica_id, is_member: location.is_member.unwrap_or(by_source) })
}

/// Derives the ID of an ensemble from its state.
fn ensemble_id(tree: &DataTree) -> EnsembleId {
    let mut hash = Sha256::new();
    hash.update(b"imported from ZooKeeper");
    hash.update(tree.last_applied().0.to_be_bytes());
    hash.update(digest::of_tree(tree).to_be_bytes());
    hash.update(tree.digest().to_be_bytes());
    let mut id = [0; 16];
    id.copy_from_slice(&hash.finalize()[..16]);
    EnsembleId(id)
}
