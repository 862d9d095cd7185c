//! `znoded restore`: creates the dataDir of a new ensemble from a backup, or restores the backup
//! into a running ensemble: all of it (`whole`), or a `subtree`.

mod attempts;
mod contents;
mod displace;
mod online;
#[cfg(feature = "harness")]
pub(super) mod simulated;
mod source;
mod subtree;
mod summary;
mod whole;

use std::path::{Path, PathBuf};

use clap::Args;
use znodefs_common::connection::ConnectionArguments;
use znodefs_common::program::dry_run;
use znodefs_common::subtree::{EXPOSURE_ADVICE, exposure};
use znodefs_core::tree::DataTree;
use znodefs_wire::Zxid;

use super::backup::UNDO_HELP;
use super::rebuild::origin;
use super::rebuild::state::{self, NewDirectory};
use super::rebuild::survey::TreeSize;
use super::recover::set_log_aside;
use super::report::describe::parse_path;
use super::report::say;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::persistence::disk::file::{DIRECTORY_NAME, create_data_dir};
use crate::persistence::history::SINCE_NAME;
use crate::persistence::log::index::parse_segment_name;
use crate::persistence::log::location::LOG_IDENTITY_NAME;
use crate::persistence::{Disk, EnsembleId, FileDisk, ReplicaIdentity};
use displace::{ExistingData, RestoreLineage};
use online::RestoreTarget;
use source::LoadedBackup;
use subtree::Subtree;

/// Arguments of `znoded restore`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("online").args(["servers", "subtree"]).multiple(true))]
#[command(group = clap::ArgGroup::new("checked").args(["servers", "subtree", "displace"]).multiple(true))]
#[command(mut_arg("timeout", |timeout| timeout.default_value("30s")))]
#[command(mut_arg("connect_timeout", |timeout| timeout.default_value("10s")))]
#[command(after_help = format!("\
Examples:
  znoded restore today.znodefs /var/lib/znodefs             create a new ensemble
  znoded restore before.znodefs --path /app                 undo deletions in a running one

{UNDO_HELP}"))]
pub(crate) struct RestoreArguments {
    /// A backup or a snapshot file, also with gzip; or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// A dataDir without data, created if missing, or the zoo.cfg that names it
    #[arg(value_name = "DIR", required_unless_present = "online")]
    path: Option<PathBuf>,

    /// Restore into this running ensemble instead, by creating every znode of FILE
    #[arg(long, value_name = "HOST[:PORT],…", conflicts_with_all = ["path", "id", "ensemble_id"])]
    servers: Option<String>,

    /// Restore only this znode and its descendants: create those that are missing. The default
    /// servers are those of ZNODE_SERVERS or client.conf
    #[arg(long = "path", value_name = "PATH", value_parser = parse_path)]
    #[arg(conflicts_with_all = ["path", "id", "ensemble_id"])]
    subtree: Option<String>,

    /// Also reset values and ACLs, and delete the znodes that FILE lacks. Without this and --path,
    /// the tree must be empty
    #[arg(long, requires = "online")]
    replace: bool,

    /// Continue even if hosts would gain access, or a saved access rule would not be restored
    #[arg(long)]
    force: bool,

    /// If DIR has an unrelated tree that was created after FILE, move it aside. If DIR was already
    /// restored from FILE with this --ensemble-id, keep it
    #[arg(long, requires = "path", conflicts_with = "online")]
    displace: bool,

    /// Show what --servers, --path or --displace would change, and change nothing
    #[arg(long, requires = "checked")]
    dry_run: bool,

    /// DIR belongs to a closed ensemble. For `znode ensemble join`, which has no zoo.cfg yet
    #[arg(long, hide = true, requires = "path")]
    closed: bool,

    #[command(flatten)]
    connection: ConnectionArguments,

    /// ID of the replica (myid), if it is a member of an ensemble
    #[arg(long, value_name = "N")]
    id: Option<u8>,

    /// Restore a further member of the new ensemble; use the ID that the first restore of FILE
    /// printed
    #[arg(long, value_name = "ID", value_parser = parse_ensemble_id)]
    ensemble_id: Option<EnsembleId>,
}

/// Parses an ensemble ID in its display form.
fn parse_ensemble_id(text: &str) -> Result<EnsembleId, String> {
    let is_id = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = u128::from_str_radix(text, 16).ok().filter(|_| is_id);
    id.map(|id| EnsembleId(id.to_be_bytes())).ok_or_else(|| {
        format!("invalid ensemble ID '{text}': expected the 32 hexadecimal digits printed by the first restore")
    })
}

/// Runs `znoded restore`.
pub(crate) fn run(arguments: &RestoreArguments) -> Result<(), ToolError> {
    let LoadedBackup { info, tree, ensemble_id } = source::read(&arguments.file)?;
    if info.newest > info.zxid {
        return Err(ToolError::Failed(format!(
            "{} is a fuzzy snapshot (transactions {} to {}), which is incomplete without the log: \
             create a backup with `znoded backup`",
            arguments.file.display(),
            info.zxid,
            info.newest
        )));
    }
    match &arguments.path {
        Some(path) => restore_offline(arguments, path, tree, ensemble_id, info.zxid),
        None => restore_online(arguments, &tree),
    }
}

/// Creates a data directory from the tree of a backup of `source`, whose last transaction is `last`.
fn restore_offline(
    arguments: &RestoreArguments,
    path: &Path,
    mut tree: DataTree,
    source: EnsembleId,
    last: Zxid,
) -> Result<(), ToolError> {
    let TreeSize { sessions, ephemerals, .. } = TreeSize::of(&tree);
    let ensemble_id =
        origin::restore(&mut tree, source, arguments.ensemble_id, state::new_nonce()?).map_err(
            |error| {
                ToolError::Failed(format!("cannot restore {}: {error}", arguments.file.display()))
            },
        )?;
    let lineage = RestoreLineage { source, last, target: ensemble_id };
    let displaced = match arguments.displace.then(|| lineage.existing_data(path)).transpose()? {
        Some(ExistingData::Restored) => {
            say!(
                "{}: already restored from this backup; it keeps its later writes",
                path.display()
            );
            return Ok(());
        }
        Some(ExistingData::Unrelated(location)) => Some(location),
        Some(ExistingData::Nothing) | None => None,
    };
    // Looking into a pipe would consume it.
    let is_closed = arguments.closed || path.is_file() && Location::named(path)?.is_closed;
    let warning = if is_closed { check_exposure(&tree, arguments.force)? } else { None };
    if arguments.dry_run {
        say!("{}", dry_run::announcement(path, last));
        return Ok(());
    }

    let location = create_target(path)?;
    let replica_id = replica_id(arguments.id, &location)?;
    // Held until the new directory is in place, so that no replica starts in between.
    let locks = match &displaced {
        Some(displaced) => (Some(displaced.locked()?), Vec::new()),
        None => (None, lock_empty(&location)?),
    };
    let identity = ReplicaIdentity { ensemble_id, replica_id };
    let new = NewDirectory {
        data_dir: &location.data_dir,
        identity,
        epoch: tree.last_applied().epoch(),
        tree: &tree,
        imported_sessions: None,
    };
    let replaced = state::install(&new, displaced.as_ref().unwrap_or(&location))?;
    let data_dir = location.data_dir.display();
    match &displaced {
        Some(displaced) => {
            for aside in replaced.into_iter().chain(set_log_aside(displaced)?) {
                say!("{data_dir}: moved the previous files to {}", aside.display());
            }
        }
        // It contained nothing but a lock file.
        None => drop(replaced.map(std::fs::remove_dir_all)),
    }
    drop(locks);

    say!(
        "{data_dir}: {} znodes as of transaction {last}; dropped {sessions} sessions and {ephemerals} \
         ephemeral znodes",
        TreeSize::of(&tree).znodes
    );
    if let Some(warning) = warning {
        say!("{data_dir}: {warning}");
    }
    describe_replica(arguments, &location, identity, &tree);
    Ok(())
}

/// Fails if a closed ensemble would open the private files of a tree to all its hosts. Returns a
/// warning if the user accepts that, or if the tree's own ensemble did so too.
pub(super) fn check_exposure(tree: &DataTree, force: bool) -> Result<Option<String>, ToolError> {
    match exposure(tree.nodes().map(|node| (node.path(), &node.acl()[..]))) {
        Some(exposed) if !force && !subtree::has_roles(tree) => Err(ToolError::Failed(format!(
            "nothing was changed: in a closed ensemble, {exposed} (add --force, and set a rule with \
             'znode access' before other hosts connect)"
        ))),
        exposed => Ok(exposed.map(|exposed| format!("warning: {exposed} {EXPOSURE_ADVICE}"))),
    }
}

/// Prints what has been created, and the next steps.
fn describe_replica(
    arguments: &RestoreArguments,
    location: &Location,
    identity: ReplicaIdentity,
    tree: &DataTree,
) {
    let ReplicaIdentity { ensemble_id, replica_id } = identity;
    match arguments.ensemble_id {
        Some(id) if id == ensemble_id => {
            say!("created replica {replica_id} of the existing ensemble {id}");
        }
        Some(id) => say!(
            "created replica {replica_id} of the new ensemble {ensemble_id}, since no restore of this \
             version has created {id}; only members restored from the same file with the same \
             --ensemble-id accept it (to replace a member of a running ensemble, start it with an \
             empty dataDir instead)"
        ),
        None => say!("created replica {replica_id} of the new ensemble {ensemble_id}"),
    }
    if arguments.ensemble_id.is_none() && is_member(arguments.id, location) {
        say!(
            "for each other member, run: znoded restore --id N --ensemble-id {ensemble_id} {} DIR",
            arguments.file.display()
        );
    }
    if subtree::has_roles(tree) {
        say!(
            "once it serves, repeat later revocations: znode ensemble revoke DIR --again ('znode \
             ensemble join --restore' needs no such step)"
        );
    }
}

/// Restores into a running ensemble.
fn restore_online(arguments: &RestoreArguments, tree: &DataTree) -> Result<(), ToolError> {
    let target = RestoreTarget::new(arguments)?;
    let RestoreArguments { replace, force, dry_run, .. } = *arguments;
    online::with_client(&target, async |client| match &arguments.subtree {
        Some(top) => Subtree { backup: tree, top, replace, force, dry_run }.restore(client).await,
        None => whole::restore(client, tree, &target, dry_run).await,
    })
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

/// Returns whether the new replica is a member of an ensemble. Beside a `myid` with another number,
/// `--id 0` asks for a standalone one.
fn is_member(id: Option<u8>, location: &Location) -> bool {
    location.is_member.unwrap_or_else(|| match (id, location.my_id()) {
        (Some(1..), _) => true,
        (_, Some(own)) => own == "0",
        (id, None) => id.is_some(),
    })
}

fn replica_id(id: Option<u8>, location: &Location) -> Result<u64, ToolError> {
    let my_id = location.data_dir.join("myid");
    let text = location.my_id();
    let own = text.as_ref().and_then(|text| text.parse::<u8>().ok());
    if let Some((id, own)) = id.zip(own).filter(|(id, own)| *id != 0 && id != own) {
        return Err(ToolError::Usage(format!(
            "{} contains {own}, so replica {id} could not start there: use --id {own}",
            my_id.display()
        )));
    }
    if let Some(id) = id.map(u64::from).or(location.replica_id) {
        return Ok(id);
    }
    let shown = my_id.display();
    match (text, own) {
        (None, _) | (_, Some(0)) => Ok(0),
        (_, Some(own)) => Err(ToolError::Usage(format!(
            "{shown} contains {own}: add --id {own} for a member of an ensemble, or --id 0 for a \
             standalone replica"
        ))),
        (Some(text), None) => Err(ToolError::Usage(format!(
            "{shown} contains {}, but the IDs of replicas go from 0 to 255: write a new one there, \
             and add --id N",
            text.escape_debug()
        ))),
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
            // A replica writes this file at its first start, even if it never gets a quorum.
            directory == &location.data_dir && name != SINCE_NAME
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
