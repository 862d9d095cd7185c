//! The directories of a replica, as a reader beside it sees them. `location` finds them, `holder`
//! finds the process that uses them, and `freshness` says how up to date they are.

pub(crate) mod file_type;
pub(crate) mod freshness;
mod holder;
pub(crate) mod location;
