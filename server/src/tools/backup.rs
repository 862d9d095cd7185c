//! `znoded backup` and `znoded restore`.
//!
//! A backup is a snapshot that is not fuzzy: it holds the state at one transaction and no history.
//! It contains all values regardless of ACLs, so making one requires read access to the dataDir or,
//! over the network, to the whole tree, and only the owner can read the file.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use znodefs::{Epoch, Zxid};
use znodefs_core::tree::DataTree;

use super::credentials::CredentialArguments;
use super::download;
use super::error::{ToolError, cannot_write};
use super::location::{Location, LocationDisks};
use super::online_restore::{self, RestoreTarget};
use super::plan::{RepairAction, RepairPlan, plan};
use super::report::say;
use super::state::{self, NewDirectory};
use super::survey::{Survey, TreeSize, load_snapshot};
use crate::persistence::file_disk::{DIRECTORY_NAME, create_data_dir};
use crate::persistence::log_index::parse_segment_name;
use crate::persistence::log_location::LOG_IDENTITY_NAME;
use crate::persistence::snapshot::snapshot_name;
use crate::persistence::{
    Disk, EnsembleId, FileDisk, ReplicaIdentity, SnapshotFiles, SnapshotInfo,
};

/// Attempts to read a directory while a running replica purges or truncates files.
const ATTEMPTS: usize = 5;

/// Arguments of `znoded backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArguments {
    /// The dataDir or zoo.cfg of a replica, running or not, or the admin server of a running one as
    /// http://HOST:PORT
    #[arg(value_name = "DIR|URL")]
    path: PathBuf,

    /// The file to write; must not exist
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// The dataLogDir, if the replica has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    #[command(flatten)]
    credentials: CredentialArguments,
}

/// Arguments of `znoded restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArguments {
    /// A backup, or a snapshot file
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// A dataDir without data, created if missing, or the zoo.cfg that names it
    #[arg(value_name = "DIR", required_unless_present = "servers")]
    path: Option<PathBuf>,

    /// Restore into this running ensemble instead, by creating every znode of FILE
    #[arg(long, value_name = "HOST[:PORT],…", conflicts_with_all = ["path", "id", "ensemble_id"])]
    servers: Option<String>,

    /// Delete all znodes of the running ensemble first
    #[arg(long, requires = "servers")]
    replace: bool,

    #[command(flatten)]
    credentials: CredentialArguments,

    /// ID of the replica (myid), if it is a member of an ensemble
    #[arg(long, value_name = "N")]
    id: Option<u8>,

    /// Create another member of the ensemble that the first restore of FILE created
    #[arg(long, value_name = "ID", value_parser = parse_ensemble_id)]
    ensemble_id: Option<EnsembleId>,
}

/// Parses an ensemble ID in its display form.
fn parse_ensemble_id(text: &str) -> Result<EnsembleId, String> {
    let digits = text.as_bytes();
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut id = [0; 16];
    let is_id = digits.len() == 32
        && id.iter_mut().zip(digits.chunks_exact(2)).all(|(byte, pair)| {
            let (Some(high), Some(low)) = (digit(pair[0]), digit(pair[1])) else { return false };
            *byte = (high * 16 + low) as u8;
            true
        });
    is_id.then_some(EnsembleId(id)).ok_or_else(|| {
        format!("invalid ensemble ID '{text}': expected the 32 hexadecimal digits printed by the first restore")
    })
}

/// Summary of a backup.
pub(crate) struct Backup {
    /// The last transaction that it contains.
    pub zxid: Zxid,
    /// Length of the file in bytes.
    pub length: u64,
    size: TreeSize,
}

/// Runs `znoded backup`.
pub(crate) fn run_backup(arguments: &BackupArguments) -> Result<(), ToolError> {
    let file = &arguments.file;
    refuse_existing(file)?;
    let backup = if download::is_url(&arguments.path) {
        let credential = arguments.credentials.digest()?;
        download::download(&arguments.path.to_string_lossy(), &credential, file)?;
        verify_download(file)?
    } else {
        let location = Location::find(&arguments.path, arguments.log_dir.as_deref())?;
        back_up(&location, file)?
    };
    say!(
        "{}: {} znodes and {} sessions as of transaction {}; `znoded restore` creates a new ensemble \
         from it, without sessions and ephemeral znodes ({})",
        file.display(),
        backup.size.znodes,
        backup.size.sessions,
        backup.zxid,
        backup.size.ephemerals
    );
    Ok(())
}

/// Verifies a downloaded backup and removes it if it is invalid.
fn verify_download(file: &Path) -> Result<Backup, ToolError> {
    let loaded = load(file);
    if loaded.is_err() {
        let _ = std::fs::remove_file(file);
    }
    let (info, copy) = loaded?;
    Ok(Backup { zxid: copy.last_applied(), length: info.length, size: TreeSize::of(&copy) })
}

/// Backs up a replica, running or not, to a new file.
pub(crate) fn back_up(location: &Location, file: &Path) -> Result<Backup, ToolError> {
    let disks = location.read_only();
    let (survey, tree) = consistent_state(location, &disks)?;
    let Some(identity) = survey.identity.as_ref().ok().copied().flatten() else {
        let shown = location.data_dir.display();
        return Err(ToolError::DataDirectory(format!("{shown} contains no data yet")));
    };
    write_backup(file, identity.ensemble_id, &tree)?;
    let (info, copy) = load(file)?;
    let size = TreeSize::of(&copy);
    if size != TreeSize::of(&tree) || copy.last_applied() != tree.last_applied() {
        let shown = file.display();
        return Err(ToolError::Failed(format!(
            "verification of {shown} failed: its contents differ from what was written; try again"
        )));
    }
    Ok(Backup { zxid: tree.last_applied(), length: info.length, size })
}

fn refuse_existing(file: &Path) -> Result<(), ToolError> {
    match file.symlink_metadata() {
        Ok(_) => {
            let shown = file.display();
            Err(ToolError::Failed(format!("{shown} already exists: choose another name")))
        }
        Err(_) => Ok(()),
    }
}

/// Reads the newest state of a directory that a replica may be writing to.
pub(super) fn consistent_state(
    location: &Location,
    disks: &LocationDisks,
) -> Result<(Survey, DataTree), ToolError> {
    let mut attempt = 1;
    loop {
        let result = Survey::take(disks).and_then(|survey| {
            let plan = plan(&survey, disks);
            check_complete(location, &plan)?;
            let tree = state::rebuild(&survey, &plan, disks)?;
            Ok((survey, tree))
        });
        match result {
            Err(_) if attempt < ATTEMPTS && location.holder().is_some() => attempt += 1,
            result => return result,
        }
    }
}

/// Rejects a state that lacks acknowledged transactions.
fn check_complete(location: &Location, plan: &RepairPlan) -> Result<(), ToolError> {
    let shown = location.data_dir.display();
    if let RepairAction::Impossible { reason } = &plan.action {
        return Err(ToolError::DataDirectory(reason.clone()));
    }
    if plan.loses() {
        let damage = plan.damages.first().map_or_else(String::new, |damage| format!(": {damage}"));
        return Err(ToolError::DataDirectory(format!(
            "{shown} is damaged: only transactions up to {} of {} can be backed up{damage}; back \
             up another replica, or run `znoded repair {}` first",
            plan.end,
            plan.newest_known,
            location.as_arguments()
        )));
    }
    Ok(())
}

/// Writes the backup atomically.
fn write_backup(file: &Path, ensemble_id: EnsembleId, tree: &DataTree) -> Result<(), ToolError> {
    let name = file.file_name().ok_or_else(|| {
        ToolError::Usage(format!("invalid backup file '{}': expected a file name", file.display()))
    })?;
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let staging = parent.join(format!(".{}.{}", name.to_string_lossy(), std::process::id()));
    let written = write_via(&staging, file, ensemble_id, tree);
    let _ = std::fs::remove_dir_all(&staging);
    written?;
    let synced = std::fs::File::open(parent).and_then(|directory| directory.sync_all());
    synced.map_err(|error| cannot_write(file, &error))
}

fn write_via(
    staging: &Path,
    file: &Path,
    ensemble_id: EnsembleId,
    tree: &DataTree,
) -> Result<(), ToolError> {
    let failed = |error: io::Error| cannot_write(file, &error);
    std::fs::DirBuilder::new().mode(0o700).create(staging).map_err(failed)?;
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(staging)?);
    let snapshots = SnapshotFiles::new(Arc::clone(&disk), ensemble_id);
    let written = snapshots
        .create_installed(tree.last_applied())
        .map_err(ToolError::from)
        .and_then(|writer| state::write_snapshot(writer, tree));
    written.map_err(|error| ToolError::Failed(format!("{}: {error}", file.display())))?;
    let made = disk.path_of(&snapshot_name(tree.last_applied()));
    // Unlike a rename, a link never overwrites a file.
    std::fs::hard_link(&made, file).map_err(failed)
}

/// Reads a whole backup.
fn load(file: &Path) -> Result<(SnapshotInfo, DataTree), ToolError> {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::read_only(parent.unwrap_or(Path::new("."))));
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    load_snapshot(&disk, &name, None)
        .map_err(|error| ToolError::Failed(format!("{error}; use another backup")))
}

/// Runs `znoded restore`.
pub(crate) fn run_restore(arguments: &RestoreArguments) -> Result<(), ToolError> {
    let (info, mut tree) = load(&arguments.file)?;
    if info.newest > info.zxid {
        return Err(ToolError::Failed(format!(
            "{} is a fuzzy snapshot (transactions {} to {}), which is incomplete without the log: \
             create a backup with `znoded backup`",
            arguments.file.display(),
            info.zxid,
            info.newest
        )));
    }
    let Some(path) = &arguments.path else { return restore_online(arguments, info.zxid, &tree) };
    let location = create_target(path)?;
    let replica_id = replica_id(arguments.id, &location)?;
    // Held until the new directory is in place, so that no replica starts in between.
    let locks = lock_empty(&location)?;
    let epoch = Epoch(tree.last_applied().epoch().0.saturating_add(1));
    let (sessions, ephemerals) = state::end_sessions(&mut tree, epoch);
    let ensemble_id = match arguments.ensemble_id {
        Some(id) => id,
        None => state::new_ensemble_id()?,
    };
    let identity = ReplicaIdentity { ensemble_id, replica_id };
    let new = NewDirectory {
        data_dir: &location.data_dir,
        identity,
        epoch,
        tree: &tree,
        imported_sessions: None,
    };
    if let Some(replaced) = state::install(&new)? {
        // It contained nothing but a lock file.
        let _ = std::fs::remove_dir_all(replaced);
    }
    drop(locks);
    let data_dir = location.data_dir.display();
    say!(
        "{data_dir}: {} znodes as of transaction {}; dropped {sessions} sessions and {ephemerals} \
         ephemeral znodes",
        TreeSize::of(&tree).znodes,
        info.zxid
    );
    say!("created replica {replica_id} of {} ensemble {ensemble_id}", age(arguments));
    if arguments.ensemble_id.is_none() && replica_id != 0 {
        say!(
            "for each other member, run: znoded restore --id N --ensemble-id {ensemble_id} {} DIR",
            arguments.file.display()
        );
    }
    Ok(())
}

/// Restores into a running ensemble.
fn restore_online(
    arguments: &RestoreArguments,
    zxid: Zxid,
    tree: &DataTree,
) -> Result<(), ToolError> {
    let target = RestoreTarget {
        servers: arguments.servers.clone().unwrap_or_default(),
        auth: arguments.credentials.all()?,
        replace: arguments.replace,
    };
    let restored = online_restore::restore(tree, &target)?;
    say!(
        "{}: created {} znodes as of transaction {zxid} after deleting {}; dropped {} ephemeral \
         znodes; versions, times and zxids start over",
        target.servers,
        restored.znodes,
        restored.removed,
        restored.ephemerals
    );
    if !restored.reset_counters.is_empty() {
        say!(
            "sequential znodes are numbered from the start below {}: their counters were too high to restore",
            restored.reset_counters.join(", ")
        );
    }
    Ok(())
}

fn age(arguments: &RestoreArguments) -> &'static str {
    match arguments.ensemble_id {
        Some(_) => "the existing",
        None => "the new",
    }
}

/// Returns the directory to restore into, creating it if necessary.
pub(super) fn create_target(path: &Path) -> Result<Location, ToolError> {
    if !path.exists() {
        create_data_dir(path).map_err(|error| {
            ToolError::DataDirectory(format!("cannot create {}: {error}", path.display()))
        })?;
    }
    Location::named(path)
}

fn replica_id(id: Option<u8>, location: &Location) -> Result<u64, ToolError> {
    if let Some(id) = id.map(u64::from).or(location.replica_id) {
        return Ok(id);
    }
    let my_id = location.data_dir.join("myid");
    match std::fs::read_to_string(&my_id) {
        Ok(text) => Err(ToolError::Usage(format!(
            "{} contains {}: add --id {} for a member of an ensemble, or --id 0 for a standalone replica",
            my_id.display(),
            text.trim(),
            text.trim()
        ))),
        Err(_) => Ok(0),
    }
}

/// Locks the target's existing directories, which must not contain data.
pub(super) fn lock_empty(location: &Location) -> Result<Vec<FileDisk>, ToolError> {
    let mut locked = Vec::new();
    let directories = [Some(&location.data_dir), location.log_dir.as_ref()];
    for directory in directories.into_iter().flatten() {
        let ours = directory.join(DIRECTORY_NAME);
        if !ours.exists() {
            continue;
        }
        let disk = FileDisk::open(directory)?;
        let is_data = |name: &String| {
            directory == &location.data_dir
                || name == LOG_IDENTITY_NAME
                || parse_segment_name(name).is_some()
        };
        if let Some(file) = disk.list()?.into_iter().find(is_data) {
            return Err(ToolError::DataDirectory(format!(
                "{} already contains data ({file}): move {} away, or choose another dataDir",
                directory.display(),
                ours.display()
            )));
        }
        locked.push(disk);
    }
    Ok(locked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ensemble_ids_are_parsed_in_their_display_form() {
        let id = EnsembleId([0x0f, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 0xa5]);
        assert_eq!(parse_ensemble_id(&id.to_string()), Ok(id));
        for text in
            ["", "12", "é0000000000000000000000000000000", "zz000000000000000000000000000000"]
        {
            assert!(parse_ensemble_id(text).is_err(), "{text}");
        }
    }
}
