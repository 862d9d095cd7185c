//! What format 6 appends: what the mount remembers about files beyond their inodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs::{SessionId, Zxid};

use super::Map;
use super::v1::{LockId, Opening};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format6 {
    /// By path, oldest first.
    pub incomplete: Vec<(String, Gap)>,
    /// The lost locks whose holders have looked up their names.
    pub looked_up: Vec<LockId>,
    pub ephemerals: Ephemerals,
    /// By czxid and mzxid, oldest first.
    pub file_times: Vec<((Zxid, Zxid), ShownTimes)>,
}

/// Data that was dropped from a file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Gap {
    pub as_of: Zxid,
    pub writer: Opening,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ephemerals {
    pub session: SessionId,
    pub live: Map<String, Ephemeral>,
    pub expired: Map<String, (Ephemeral, Duration)>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ephemeral {
    pub requested: String,
    pub lock: Option<LockId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ShownTimes {
    pub mtime: i64,
    pub hidden_acls: i32,
}
