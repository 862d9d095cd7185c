//! Format 1: the markers of the session, and the memory of `-o stale`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs::{Acl, SessionId, Stat, Zxid};

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedTree {
    pub markers: Idle,
    pub stale: Option<SavedStale>,
}

/// The markers that no change is using.
#[derive(Serialize, Deserialize)]
pub(crate) struct Idle {
    pub markers: Vec<Marker>,
    pub created: u64,
    pub refused: Option<(SessionId, Duration)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Marker {
    pub session: SessionId,
    pub path: String,
    pub czxid: Zxid,
    pub version: i32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedStale {
    pub known: SavedEntries,
    pub link: Link,
    pub lost: (Duration, SystemTime),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Link {
    Quorum,
    ReadOnly,
    None,
}

/// By path, least recently used first.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedEntries(pub Vec<(Arc<str>, Entry)>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub wanted: Parts,
    pub found: Found,
    pub is_confirmed: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Parts {
    pub acl: bool,
    pub data: bool,
    pub children: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Found {
    Unknown,
    Absent,
    Denied,
    Present(Box<Present>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Present {
    pub stat: Stat,
    pub acl: Option<Vec<Acl>>,
    pub data: Option<Option<Bytes>>,
    pub children: Option<Names>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Names {
    pub names: Vec<Box<str>>,
    pub cost: usize,
}
