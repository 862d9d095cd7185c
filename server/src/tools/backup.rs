//! `znoded backup`: from the files of a replica, or from its admin server (`download`).
//!
//! A backup is a snapshot that is not fuzzy: it holds the state at one transaction and no history.
//! It contains all values regardless of ACLs, so making one requires read access to the dataDir or,
//! over the network, to the whole tree, and only the owner can read the file.

mod download;

use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use znodefs_common::history::Moment;
use znodefs_common::program::log;
use znodefs_core::tree::DataTree;
use znodefs_wire::Zxid;

use super::credentials::CredentialArguments;
use super::rebuild::plan::{RepairAction, RepairPlan, plan};
use super::rebuild::state;
use super::rebuild::survey::{Survey, TreeSize, load_snapshot, own_ensemble_id};
use super::report::say;
use crate::data_dir::freshness::{Freshness, has_peers};
use crate::data_dir::location::{Location, open_parent, require_content};
use crate::error::tool::{ToolError, cannot_write};
use crate::history::timeline::{Timeline, is_future};
use crate::persistence::snapshot::snapshot_name;
use crate::persistence::{Disk, Disks, EnsembleId, FileDisk, SnapshotFiles, SnapshotInfo};

/// Attempts to read a directory while a running replica purges or truncates files.
const ATTEMPTS: usize = 5;

/// The end of the help of `backup` and `restore`.
pub(super) const UNDO_HELP: &str = "\
To undo a mistake while the ensemble runs, see 'znode undo --help'.";

/// Arguments of `znoded backup`.
#[derive(Debug, Args)]
#[command(after_help = format!("\
Examples:
  znoded backup /var/lib/znodefs today.znodefs              the present tree
  znoded backup /var/lib/znodefs before.znodefs --to 10m    that of ten minutes ago, for an undo

{UNDO_HELP}"))]
pub(crate) struct BackupArguments {
    /// The dataDir or zoo.cfg of a replica, running or not, or the admin server of a running one as
    /// http://HOST:PORT
    #[arg(value_name = "DIR|URL")]
    path: PathBuf,

    /// The file to write, which must not exist; or - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Back up the tree as it was then: a zxid, a time in RFC 3339, a local time such as
    /// '2026-12-26 10:15', or a time ago such as 10m
    #[arg(long, value_name = "ZXID|TIME", value_parser = Moment::parse)]
    to: Option<Moment>,

    /// Back up a member that is stopped or has no quorum, although the others may have later writes
    #[arg(long)]
    accept_stale: bool,

    /// The dataLogDir, if the replica has one
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    #[command(flatten)]
    credentials: CredentialArguments,
}

/// Summary of a backup.
pub(crate) struct Backup {
    /// The last transaction that it contains.
    pub zxid: Zxid,
    /// Length of the file in bytes.
    pub length: u64,
    size: TreeSize,
    /// Says why the member may be behind.
    warning: Option<String>,
}

/// Runs `znoded backup`.
pub(crate) fn run(arguments: &BackupArguments) -> Result<(), ToolError> {
    let is_piped = arguments.file == Path::new("-");
    let backup = if is_piped { pipe(arguments)? } else { make(arguments, &arguments.file)? };
    let tell =
        |text: String| if is_piped { log::message(format_args!("{text}")) } else { say!("{text}") };
    tell(format!(
        "{}: {} znodes and {} sessions as of transaction {}; `znoded restore` creates a new ensemble \
         from it, without sessions and ephemeral znodes ({})",
        if is_piped { Path::new("standard output") } else { &arguments.file }.display(),
        backup.size.znodes,
        backup.size.sessions,
        backup.zxid,
        backup.size.ephemerals
    ));
    arguments.to.and_then(Moment::explanation).into_iter().for_each(tell);
    if let Some(warning) = backup.warning {
        log::message(format_args!("znoded: {warning}"));
    }
    Ok(())
}

/// Writes a backup to standard output, after it has been verified in a temporary file.
fn pipe(arguments: &BackupArguments) -> Result<Backup, ToolError> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        return Err(ToolError::Usage("a backup is binary: redirect standard output".into()));
    }
    let directory = tempfile::tempdir().map_err(|error| {
        ToolError::Failed(format!("cannot create a temporary directory: {error} (set TMPDIR)"))
    })?;
    let file = directory.path().join("backup");
    let backup = make(arguments, &file)?;
    let copied = std::fs::File::open(file).and_then(|mut file| {
        // An interrupted transfer leaves no copy of the values.
        drop(directory);
        io::copy(&mut file, &mut out)?;
        out.flush()
    });
    copied
        .map_err(|error| ToolError::Failed(format!("cannot write to standard output: {error}")))?;
    Ok(backup)
}

fn make(arguments: &BackupArguments, file: &Path) -> Result<Backup, ToolError> {
    refuse_existing(file)?;
    if download::is_url(&arguments.path) {
        if arguments.to.is_some() || arguments.accept_stale {
            let option = if arguments.accept_stale { "--accept-stale" } else { "--to" };
            return Err(ToolError::Usage(format!(
                "{option} needs the files of a replica: run it on that machine, with the dataDir"
            )));
        }
        let credential = arguments.credentials.digest()?;
        download::download(&arguments.path.to_string_lossy(), &credential, file)?;
        return verify_download(file);
    }
    let location = Location::find(&arguments.path, arguments.log_dir.as_deref())?;
    match arguments.to {
        Some(moment) => back_up_past(&location, moment, file),
        None => back_up(&location, file, arguments.accept_stale),
    }
}

/// Verifies a downloaded backup and removes it if it is invalid.
fn verify_download(file: &Path) -> Result<Backup, ToolError> {
    let loaded = load(file);
    if loaded.is_err() {
        let _ = std::fs::remove_file(file);
    }
    let (info, copy) = loaded?;
    Ok(Backup {
        zxid: copy.last_applied(),
        length: info.length,
        size: TreeSize::of(&copy),
        warning: None,
    })
}

/// Backs up a replica, running or not, to a new file. Fails for a member that may be behind its
/// ensemble, unless `accepts_stale`: its old tree must not replace a later backup.
pub(crate) fn back_up(
    location: &Location,
    file: &Path,
    accepts_stale: bool,
) -> Result<Backup, ToolError> {
    let disks = location.read_only();
    let (survey, mut tree) = consistent_state(location, &disks)?;
    let Some(identity) = survey.identity.as_ref().ok().copied().flatten() else {
        let shown = location.data_dir.display();
        return Err(ToolError::DataDirectory(format!("{shown} contains no data yet")));
    };
    let mut warning = None;
    if has_peers(&*disks.data) {
        let logged = tree.last_applied();
        let freshness = Freshness::wait(location, identity.ensemble_id, logged);
        if let Some(doubt) = freshness.doubt().filter(|_| !accepts_stale) {
            return Err(ToolError::Failed(format!(
                "no backup was made: {doubt} (use a member that serves, or `znoded backup \
                 --accept-stale` on this one)"
            )));
        }
        // A later leader may have dropped the end of the log.
        let is_doubtful =
            freshness.has_proposals || freshness.committed.zxid.epoch() != logged.epoch();
        // After a crash the end stays, since it may have been acknowledged.
        if is_doubtful && freshness.is_exact() {
            drop(tree);
            tree = Timeline::read(&disks, Some(&freshness))?.spans[0].rebuild(Zxid(i64::MAX))?;
        }
        warning = freshness.warning(if freshness.is_exact() { "left out" } else { "included" });
    }
    Ok(Backup { warning, ..write_and_verify(file, identity.ensemble_id, &tree)? })
}

fn back_up_past(location: &Location, moment: Moment, file: &Path) -> Result<Backup, ToolError> {
    let timeline = Timeline::open(location)?;
    let tree = timeline.tree_at(moment)?;
    let last = tree.last_applied();
    // A zxid between two epochs is not in the future.
    if is_future(moment, last) && is_future(moment, timeline.spans[0].newest()?.0) {
        return Err(ToolError::Failed(format!(
            "{moment} is after the history of this replica, which ends with transaction {last}: omit \
             --to for the newest tree"
        )));
    }
    write_and_verify(file, timeline.ensemble_id, &tree)
}

fn write_and_verify(
    file: &Path,
    ensemble_id: EnsembleId,
    tree: &DataTree,
) -> Result<Backup, ToolError> {
    write_backup(file, ensemble_id, tree)?;
    let (info, copy) = load(file)?;
    let size = TreeSize::of(&copy);
    if size != TreeSize::of(tree) || copy.last_applied() != tree.last_applied() {
        let shown = file.display();
        return Err(ToolError::Failed(format!(
            "verification of {shown} failed: its contents differ from what was written; try again"
        )));
    }
    Ok(Backup { zxid: tree.last_applied(), length: info.length, size, warning: None })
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
    disks: &Disks,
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
    publish(&made, file).map_err(failed)
}

/// Gives a complete file its name, unless that exists. The old name may remain.
fn publish(complete: &Path, file: &Path) -> io::Result<()> {
    // Unlike a rename, a link never overwrites a file. Not every file system has links.
    std::fs::hard_link(complete, file).or_else(|_| {
        std::fs::File::create_new(file)?;
        std::fs::rename(complete, file).inspect_err(|_| drop(std::fs::remove_file(file)))
    })
}

/// Reads a whole backup.
pub(super) fn load(file: &Path) -> Result<(SnapshotInfo, DataTree), ToolError> {
    let (disk, name) = open_parent(file);
    require_content(file)
        .and_then(|()| load_snapshot(&disk, &name, None).map_err(|error| error.to_string()))
        .map_err(|error| ToolError::Failed(format!("{error}; use another backup")))
}

/// Returns the ensemble of which a file is a backup.
pub(super) fn ensemble_of(file: &Path) -> Result<EnsembleId, ToolError> {
    let (disk, name) = open_parent(file);
    own_ensemble_id(&*disk, &name).map_err(|error| ToolError::Failed(error.to_string()))
}
