//! What format 2 appends, from 0.3.0: the state of files that are committed while they are open.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::v1::SavedHandles;

/// Appended to the offer: the mount's identities as scheme and ID.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Identities(pub BTreeSet<(String, String)>);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Additions {
    pub files: SavedHandles<FileAdditions>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FileAdditions {
    pub stream: Stream,
    pub look: EarlyLook,
    pub is_abandoned: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Stream {
    pub is_log: bool,
    pub since: Duration,
    pub line_since: Duration,
    pub is_block: bool,
    pub is_interim: bool,
    pub has_failed: bool,
    pub doubt: Option<Doubt>,
    pub is_unmarked: bool,
    pub is_logged: bool,
}

/// An append whose outcome is unknown.
#[derive(Serialize, Deserialize)]
pub(crate) struct Doubt {
    pub sent: Bytes,
    pub version: i32,
    pub start: usize,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum EarlyLook {
    None,
    AfterModify,
    MaybeAfterClose,
}
