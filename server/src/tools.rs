//! Subcommands of `znoded` for inspection, backup and repair, one module for each. Most work on the
//! files of a replica; `backup::download` and `restore::online` are clients of a running one. None
//! starts a replica.
//!
//! They share `rebuild`, which checks and rebuilds the files of a replica, `zookeeper`, which knows
//! those of Apache ZooKeeper, and `report`, which prints.

pub(crate) mod backup;
mod credentials;
mod export;
mod history;
mod import;
mod inspect;
mod rebuild;
mod recover;
mod repair;
mod report;
mod restore;
#[cfg(test)]
mod tests;
mod zookeeper;

use clap::Subcommand;

use crate::error::tool::ToolError;
#[cfg(feature = "harness")]
pub use restore::simulated::SimulatedBackup;
pub(crate) use zookeeper::later_writes::check as check_zookeeper_writes;
#[cfg(feature = "harness")]
pub use zookeeper::read_zookeeper_directory;

/// A subcommand with its arguments.
#[derive(Debug, Subcommand)]
pub(crate) enum Tool {
    /// Show and check a dataDir, log file, snapshot or backup; read-only, also while the replica
    /// runs
    Inspect(inspect::InspectArguments),
    /// Repair damaged files so that the replica starts again; shows first what would be lost
    Repair(repair::RepairArguments),
    /// List the changes at and below a znode, newest first, and who made them; also while the
    /// replica runs
    History(history::HistoryArguments),
    /// Write a backup of a replica, running or not, to a file; also over the network
    Backup(backup::BackupArguments),
    /// Create a new ensemble from a backup, or restore it or one subtree into a running one
    Restore(Box<restore::RestoreArguments>),
    /// Create a new ensemble from one replica after a permanent loss of quorum
    Recover(recover::RecoverArguments),
    /// Create a replica from the files of an Apache ZooKeeper server
    Import(import::ImportArguments),
    /// Write the files of an Apache ZooKeeper server from those of a replica
    Export(export::ExportArguments),
}

pub(crate) fn run(tool: &Tool) -> Result<(), ToolError> {
    match tool {
        Tool::Inspect(arguments) => inspect::run(arguments),
        Tool::Repair(arguments) => repair::run(arguments),
        Tool::History(arguments) => history::run(arguments),
        Tool::Backup(arguments) => backup::run(arguments),
        Tool::Restore(arguments) => restore::run(arguments),
        Tool::Recover(arguments) => recover::run(arguments),
        Tool::Import(arguments) => import::run(arguments),
        Tool::Export(arguments) => export::run(arguments),
    }?;
    report::end(matches!(tool, Tool::Repair(arguments) if !arguments.changes_files()))
}
