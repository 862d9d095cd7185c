//! What format 7 appends: which parts of the memory of `-o stale` programs have read.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::v1::Parts;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format7 {
    /// By path, for the entries that keep more than programs have read. [`Entry`](super::v1::Entry)
    /// names all that is kept, so an earlier release goes on refreshing it.
    pub read_parts: Vec<(Arc<str>, Parts)>,
}
