//! The znode in which a mount describes itself. It is ephemeral and named like a marker, so all
//! releases hide it. No I/O.

use crate::SessionId;
use crate::filter::MARKER_PREFIX;

/// The maximum length of its data in bytes.
pub const LENGTH_MAX: usize = 1024;

const SUFFIX: &str = "-mount";

/// Returns the path of a session's report.
pub fn path_of(session: SessionId) -> String {
    format!("{MARKER_PREFIX}{:x}{SUFFIX}", session.0)
}

/// Returns whether a path has the form of [`path_of`].
pub fn is_report(path: &str) -> bool {
    path.starts_with(MARKER_PREFIX) && path.ends_with(SUFFIX)
}
