//! The settings of the audit log.

use std::fmt;
use std::path::PathBuf;

/// Where to write the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditTarget {
    /// Standard error, between the lines of the log.
    StandardError,
    /// `audit.file`.
    File(PathBuf),
}

impl fmt::Display for AuditTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuditTarget::StandardError => f.write_str("on standard error"),
            AuditTarget::File(path) => path.display().fmt(f),
        }
    }
}
