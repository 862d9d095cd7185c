//! Rebuilds the tree of a repair plan, finds the transactions that it loses, and writes new data
//! directories.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use znodefs_core::codec;
use znodefs_core::session_id::ImportedSessions;
use znodefs_core::tree::{DataTree, SnapshotCursor};
use znodefs_core::txn::Txn;
use znodefs_wire::{Epoch, Zxid};

use super::log_scan;
use super::origin::Nonce;
use super::plan::RepairPlan;
use super::survey::{Survey, load_snapshot};
use crate::base::shell::shell_word;
use crate::data_dir::location::{Location, my_id_in};
use crate::error::tool::ToolError;
use crate::history::changes;
use crate::persistence::disk::file::DIRECTORY_NAME;
use crate::persistence::files::optional::IMPORTED_SESSIONS;
use crate::persistence::{
    Disk, Disks, EpochFiles, FileDisk, ReplicaIdentity, SnapshotFiles, SnapshotWriter,
};
use crate::tools::report::{say, timestamp};

/// Approximate length of a snapshot's blocks in bytes.
const BLOCK_LENGTH: usize = 256 << 10;

/// Maximum number of reported paths of lost transactions.
const PATHS_NAMED_MAX: usize = 20;

/// Rebuilds the tree as of the plan's last transaction.
pub(crate) fn rebuild(
    survey: &Survey,
    plan: &RepairPlan,
    disks: &Disks,
) -> Result<DataTree, ToolError> {
    let (mut last, mut tree) = match &plan.base {
        None => (Zxid::ZERO, DataTree::new(0)),
        Some(base) => {
            let loaded = load_snapshot(&disks.data, &base.name, survey.ensemble_id());
            let (info, tree) =
                loaded.map_err(|error| ToolError::DataDirectory(error.to_string()))?;
            (info.zxid, tree)
        }
    };
    let mut failure = None;
    each_txn(survey, plan, disks, |zxid, payload| {
        if zxid <= last || zxid > plan.end || failure.is_some() {
            return;
        }
        match codec::decode::<Txn>(payload) {
            Ok(txn) => {
                tree.apply(&txn, &mut |_| {});
                last = zxid;
            }
            Err(error) => failure = Some(format!("cannot decode transaction {zxid}: {error}")),
        }
    })?;
    match failure {
        Some(reason) => Err(ToolError::DataDirectory(reason)),
        None if last < plan.end => Err(ToolError::DataDirectory(format!(
            "the log changed while being read: found transactions up to {last}, expected {}",
            plan.end
        ))),
        None => Ok(tree),
    }
}

/// Visits every valid transaction of the plan's history, also after damage, in file order.
fn each_txn(
    survey: &Survey,
    plan: &RepairPlan,
    disks: &Disks,
    mut visit: impl FnMut(Zxid, &[u8]),
) -> Result<(), ToolError> {
    for segment in &survey.segments {
        let is_obsolete =
            segment.whole_header().is_some_and(|header| header.generation != plan.generation);
        if !is_obsolete {
            let ensemble_id = survey.ensemble_id();
            log_scan::scan(&*disks.log, &segment.name, ensemble_id, |scanned| {
                visit(scanned.record.zxid, scanned.payload);
            })?;
        }
    }
    Ok(())
}

/// Transactions after a plan's end, which a repair loses.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LostTxns {
    /// Those that can still be read.
    pub readable: BTreeSet<Zxid>,
    /// Some of the paths that they change.
    pub paths: BTreeSet<String>,
    /// Whether `paths` is incomplete.
    pub has_more_paths: bool,
}

/// Finds the transactions that a repair would lose.
pub(crate) fn lost(
    survey: &Survey,
    plan: &RepairPlan,
    disks: &Disks,
) -> Result<LostTxns, ToolError> {
    let mut lost = LostTxns::default();
    each_txn(survey, plan, disks, |zxid, payload| {
        if zxid <= plan.end || zxid > plan.newest_known || !lost.readable.insert(zxid) {
            return;
        }
        let Ok(txn) = codec::decode::<Txn>(payload) else { return };
        for path in changes::changed_paths(&txn) {
            if lost.paths.len() < PATHS_NAMED_MAX || lost.paths.contains(path) {
                lost.paths.insert(path.to_owned());
            } else {
                lost.has_more_paths = true;
            }
        }
    })?;
    Ok(lost)
}

/// Writes a tree into a snapshot.
pub(crate) fn write_snapshot(mut writer: SnapshotWriter, tree: &DataTree) -> Result<(), ToolError> {
    let mut cursor = SnapshotCursor::new(tree);
    let mut block = Vec::with_capacity(BLOCK_LENGTH * 2);
    loop {
        block.clear();
        let has_more = tree.snapshot_block(&mut cursor, BLOCK_LENGTH, &mut block);
        writer.write_block(&block)?;
        if !has_more {
            break;
        }
    }
    writer.finish(tree.last_applied())?;
    Ok(())
}

/// The contents of a new data directory.
pub(crate) struct NewDirectory<'a> {
    pub data_dir: &'a Path,
    pub identity: ReplicaIdentity,
    /// Both acceptedEpoch and currentEpoch.
    pub epoch: Epoch,
    pub tree: &'a DataTree,
    /// Sessions that Apache ZooKeeper created.
    pub imported_sessions: Option<ImportedSessions>,
}

/// Installs a new data directory atomically. Returns the new path of the previous directory, if
/// any, whose lock the caller must hold.
pub(crate) fn install(
    new: &NewDirectory<'_>,
    location: &Location,
) -> Result<Option<PathBuf>, ToolError> {
    match try_install(new)? {
        Installation::Done(replaced) => Ok(replaced),
        Installation::Staged(staging) => {
            let _ = std::fs::remove_dir_all(staging);
            Err(no_exchange(
                location,
                "nothing was changed. Run this, and repeat the command",
                None,
            ))
        }
    }
}

pub(crate) enum Installation {
    /// With the new path of the previous directory, if any.
    Done(Option<PathBuf>),
    /// The file system cannot exchange directories. The new one is complete, inside this one.
    Staged(PathBuf),
}

/// Like [`install`], but keeps a new directory that cannot take the place of the previous one. Two
/// renames are no substitute: after a crash between them, the replica would start empty.
pub(crate) fn try_install(new: &NewDirectory<'_>) -> Result<Installation, ToolError> {
    let stamp = timestamp::for_names(timestamp::now_ms());
    let staging = new.data_dir.join(format!("znodefs-new-{stamp}-{}", std::process::id()));
    let installed = build(new, &staging).and_then(|disk| {
        let installed = swap(new.data_dir, &staging, &stamp);
        drop(disk);
        installed
    });
    if !matches!(installed, Ok(Installation::Staged(_))) {
        // On success it is empty.
        let _ = std::fs::remove_dir_all(&staging);
    }
    installed
}

/// Explains that the directories of a replica must be moved by hand, and lists the commands. These
/// also put the directory inside `staging` in their place.
pub(crate) fn no_exchange(location: &Location, advice: &str, staging: Option<&Path>) -> ToolError {
    let word = |path: &Path| shell_word(&std::path::absolute(path).unwrap_or_else(|_| path.into()));
    let aside = format!("{DIRECTORY_NAME}.before-{}", timestamp::for_names(timestamp::now_ms()));
    let mut old = vec![location.data_path(), location.log_path()];
    old.dedup();
    let moves = old.into_iter().filter(|old| old.exists());
    let moves = moves.map(|old| format!("mv {} {}", word(&old), word(&old.with_file_name(&aside))));

    let data = word(&location.data_path());
    let last = staging.map(|staging| {
        format!("mv {} {data} && rmdir {}", word(&staging.join(DIRECTORY_NAME)), word(staging))
    });
    let commands: Vec<String> = moves.chain(last).collect();
    ToolError::DataDirectory(format!(
        "cannot replace {}: its file system cannot exchange two directories (RENAME_EXCHANGE); \
         {advice}: {} && sync",
        location.data_path().display(),
        commands.join(" && ")
    ))
}

fn build(new: &NewDirectory<'_>, staging: &Path) -> Result<Arc<dyn Disk>, ToolError> {
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::create(staging)?);
    write_files(new, &disk)?;
    give_to_owner_of(new.data_dir, disk.path())?;
    Ok(disk)
}

/// Writes the files of a new data directory to an empty disk.
pub(crate) fn write_files(new: &NewDirectory<'_>, disk: &Arc<dyn Disk>) -> Result<(), ToolError> {
    let ensemble_id = new.identity.ensemble_id;
    let snapshots = SnapshotFiles::new(Arc::clone(disk), ensemble_id);
    write_snapshot(snapshots.create_installed(new.tree.last_applied())?, new.tree)?;
    let mut epochs = EpochFiles::open(Arc::clone(disk), ensemble_id)?;
    epochs.set_accepted(new.epoch)?;
    epochs.set_current(new.epoch)?;
    if let Some(sessions) = &new.imported_sessions {
        IMPORTED_SESSIONS.write(&**disk, ensemble_id, sessions)?;
    }
    // Last: no replica starts without it.
    Ok(new.identity.write(&**disk)?)
}

fn swap(data_dir: &Path, staging: &Path, stamp: &str) -> Result<Installation, ToolError> {
    let (current, new) = (data_dir.join(DIRECTORY_NAME), staging.join(DIRECTORY_NAME));
    let aside = data_dir.join(format!("{DIRECTORY_NAME}.before-{stamp}"));
    let failed = |error: io::Error| {
        ToolError::DataDirectory(format!("cannot replace {}: {error}", current.display()))
    };
    let replaced = current.exists();
    if replaced {
        match renameat2(AT_FDCWD, &new, AT_FDCWD, &current, RenameFlags::RENAME_EXCHANGE) {
            Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => {
                return Ok(Installation::Staged(staging.into()));
            }
            exchanged => exchanged.map_err(|errno| failed(errno.into()))?,
        }
        std::fs::rename(&new, &aside).map_err(failed)?;
    } else {
        std::fs::rename(&new, &current).map_err(failed)?;
    }
    std::fs::File::open(data_dir).and_then(|directory| directory.sync_all()).map_err(failed)?;
    Ok(Installation::Done(replaced.then_some(aside)))
}

/// Writes the file `myid` of a member durably. If it exists with another ID, only says so.
pub(crate) fn write_my_id(data_dir: &Path, replica_id: u64) -> Result<(), ToolError> {
    let path = data_dir.join("myid");
    if path.exists() {
        if let Some(text) = my_id_in(data_dir).filter(|text| text.parse() != Ok(replica_id)) {
            say!(
                "{} contains {}: before the start, run `echo {replica_id} > {}`",
                path.display(),
                text.escape_debug(),
                shell_word(&path)
            );
        }
        return Ok(());
    }

    let failed = |error: io::Error| {
        ToolError::DataDirectory(format!("cannot write {}: {error}", path.display()))
    };
    std::fs::write(&path, format!("{replica_id}\n")).map_err(failed)?;
    give_to_owner_of(data_dir, &path)?;
    std::fs::File::open(&path).and_then(|file| file.sync_all()).map_err(failed)?;
    std::fs::File::open(data_dir).and_then(|directory| directory.sync_all()).map_err(failed)
}

/// Gives `path` to the owner of `like` when running as root, since the replica may run as another
/// user.
pub(crate) fn give_to_owner_of(like: &Path, path: &Path) -> Result<(), ToolError> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let failed = |error: io::Error| {
        ToolError::DataDirectory(format!("cannot change the owner of {}: {error}", path.display()))
    };
    let owner = std::fs::metadata(like).map_err(failed)?;
    let give = |path: &Path| std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()));
    give(path).map_err(failed)?;
    if path.is_dir() {
        for entry in std::fs::read_dir(path).map_err(failed)? {
            give(&entry.map_err(failed)?.path()).map_err(failed)?;
        }
    }
    Ok(())
}

/// Generates the random part of an ensemble ID.
pub(crate) fn new_nonce() -> Result<Nonce, ToolError> {
    let mut nonce = Nonce::default();
    getrandom::fill(&mut nonce)
        .map_err(|error| ToolError::Failed(format!("cannot generate an ensemble ID: {error}")))?;
    Ok(nonce)
}
