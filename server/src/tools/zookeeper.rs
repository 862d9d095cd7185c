//! Reads and writes the data directories of Apache ZooKeeper: for `znoded import`, `export` and
//! `inspect`. Never changes an existing file of ZooKeeper.
//!
//! `snapshot` and `log` know the formats, `directory` finds the files, `state` rebuilds the tree.
//! `later_writes` compares the logs with a replica that starts beside them, and `process` finds a
//! server that still runs.

pub(super) mod digest;
pub(super) mod directory;
pub(super) mod later_writes;
pub(super) mod log;
pub(super) mod process;
mod records;
mod snappy;
pub(super) mod snapshot;
pub(super) mod state;
pub(super) mod stream;
#[cfg(test)]
mod tests;

/// Returns the state of an Apache ZooKeeper server with this dataDir.
#[cfg(feature = "harness")]
pub fn read_zookeeper_directory(
    data_dir: &std::path::Path,
    accepts_damage: bool,
) -> Result<znodefs_core::tree::DataTree, crate::error::tool::ToolError> {
    let files = directory::ServerFiles::find(data_dir, None)?;
    Ok(state::rebuild(&files, accepts_damage)?.tree)
}
