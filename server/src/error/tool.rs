//! Errors of the tools and their exit codes.

use std::io;
use std::path::Path;

use crate::persistence::disk::file::FileDiskError;
use crate::persistence::{DiskError, EpochError, SnapshotError, StorageError};

/// An error that ends a tool.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The tool failed, or needs confirmation by another option.
    #[error("{0}")]
    Failed(String),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The data directory cannot be used.
    #[error("{0}")]
    DataDirectory(String),
    /// A query of the history has reached its limit of memory.
    #[error("the subtree is too large")]
    TooLarge,
    /// Standard output cannot be written. A closed pipe is not a failure.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
}

impl ToolError {
    /// Returns the exit code of `znoded`.
    pub fn code(&self) -> u8 {
        match self {
            ToolError::Failed(_) | ToolError::TooLarge => 1,
            ToolError::Usage(_) => 2,
            ToolError::DataDirectory(_) => 3,
            ToolError::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            ToolError::Output(_) => 1,
        }
    }
}

pub(crate) fn cannot_write(file: &Path, error: &io::Error) -> ToolError {
    ToolError::Failed(format!("cannot write {}: {error}", file.display()))
}

impl From<znodefs_client::Error> for ToolError {
    fn from(error: znodefs_client::Error) -> ToolError {
        ToolError::Failed(error.to_string())
    }
}

impl From<DiskError> for ToolError {
    fn from(error: DiskError) -> ToolError {
        ToolError::DataDirectory(error.to_string())
    }
}

impl From<SnapshotError> for ToolError {
    fn from(error: SnapshotError) -> ToolError {
        ToolError::DataDirectory(error.to_string())
    }
}

impl From<EpochError> for ToolError {
    fn from(error: EpochError) -> ToolError {
        ToolError::DataDirectory(error.to_string())
    }
}

impl From<StorageError> for ToolError {
    fn from(error: StorageError) -> ToolError {
        ToolError::DataDirectory(error.to_string())
    }
}

impl From<FileDiskError> for ToolError {
    fn from(error: FileDiskError) -> ToolError {
        let message = match error {
            FileDiskError::Locked { path, holder } => {
                format!("{} is in use by process {holder}: stop the process first", path.display())
            }
            other => other.to_string(),
        };
        ToolError::DataDirectory(message)
    }
}

impl From<io::Error> for ToolError {
    fn from(error: io::Error) -> ToolError {
        ToolError::Output(error)
    }
}
