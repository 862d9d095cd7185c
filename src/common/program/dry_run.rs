//! The line with which `znoded restore --dry-run` says that it would write a dataDir, and the
//! predicate with which `znode ensemble join --restore` recognizes it.

use std::path::Path;

use znodefs_wire::Zxid;

const WOULD_RESTORE: &str = "would restore";

/// Returns the line for a restore of `path` up to the transaction `last`.
pub fn announcement(path: &Path, last: Zxid) -> String {
    format!("{WOULD_RESTORE} {} as of transaction {last}", path.display())
}

/// Returns whether the output of a dry run is an [`announcement`].
pub fn would_restore(output: &str) -> bool {
    output.starts_with(WOULD_RESTORE)
}
