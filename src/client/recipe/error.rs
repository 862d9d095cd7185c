//! The error of locks, elections and registrations.

use crate::Error;

/// Why a lock or a registration was not obtained, or was lost.
#[allow(missing_docs)] // The fields are named for what they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecipeError {
    /// The wait is over, and `holder` still has the lock or the path.
    #[error("{path}: held by {holder}")]
    Held { path: String, holder: String },
    /// The servers did not answer in time: for the limit of a wait, or to confirm a lock.
    #[error("{path}: no answer from the servers")]
    NoAnswer { path: String },
    /// Another client deleted our znode, or the servers did at the end of its session.
    #[error("{path}: our znode was deleted")]
    Deleted { path: String },
    /// The path or an option does not suit the recipe. The message says what to do.
    #[error("{0}")]
    Refused(String),
    /// A request failed, or the session ended.
    #[error(transparent)]
    Client(#[from] Error),
}
