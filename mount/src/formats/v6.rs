//! What format 6 appends: what the mount remembers about files beyond their inodes.

use serde::{Deserialize, Serialize};
use znodefs::Zxid;

use super::v1::Opening;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format6 {
    /// By path, oldest first.
    pub incomplete: Vec<(String, Gap)>,
}

/// Data that was dropped from a file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Gap {
    pub as_of: Zxid,
    pub writer: Opening,
}
