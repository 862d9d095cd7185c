//! Subcommands of `znoded` for inspection, backup and repair. Most work on the files of a replica;
//! `download` and `online_restore` are clients of a running one. None starts a replica.
//!
//! `survey` reads and checks all files, `plan` decides what can be recovered, `state` rebuilds the
//! tree. Start with `inspect` or `repair`, which combine them.

pub(crate) mod backup;
mod credentials;
mod describe;
mod download;
mod error;
mod holder;
mod inspect;
pub(crate) mod location;
mod log_scan;
mod online_restore;
mod online_restore_plan;
mod plan;
mod progress;
mod recover;
mod repair;
mod report;
mod state;
mod survey;
#[cfg(test)]
mod tests;
mod timestamp;
mod zookeeper;

use clap::Subcommand;

pub(crate) use error::ToolError;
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
    /// Write a backup of a replica, running or not, to a file; also over the network
    Backup(backup::BackupArguments),
    /// Create a new ensemble from a backup, or restore it into a running one
    Restore(backup::RestoreArguments),
    /// Create a new ensemble from one replica after a permanent loss of quorum
    Recover(recover::RecoverArguments),
    /// Create a replica from the files of an Apache ZooKeeper server
    Import(zookeeper::import::ImportArguments),
    /// Write the files of an Apache ZooKeeper server from those of a replica
    Export(zookeeper::export::ExportArguments),
}

pub(crate) fn run(tool: &Tool) -> Result<(), ToolError> {
    match tool {
        Tool::Inspect(arguments) => inspect::run(arguments),
        Tool::Repair(arguments) => repair::run(arguments),
        Tool::Backup(arguments) => backup::run_backup(arguments),
        Tool::Restore(arguments) => backup::run_restore(arguments),
        Tool::Recover(arguments) => recover::run(arguments),
        Tool::Import(arguments) => zookeeper::import::run(arguments),
        Tool::Export(arguments) => zookeeper::export::run(arguments),
    }?;
    report::end(matches!(tool, Tool::Repair(arguments) if !arguments.changes_files()))
}
