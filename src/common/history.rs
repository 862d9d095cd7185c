//! The protocol with which clients query the history of the tree from replicas. It is internal to
//! the programs, and may change in any version. No I/O.
//!
//! A client starts a [`Query`] with a `getData` of its [path](Query::path), since an unknown opcode
//! would close the connection. The reply, and those to each `getData` of [`NEXT_PATH`], are parts of
//! a stream of [`Record`]s, of which the last is an [`End`]. A part may be empty while the replica
//! searches. It is null if the replica has dropped the query, because the client was too slow.

mod change;
mod moment;

use bincode::config::{self, Configuration, Limit, LittleEndian, Varint};
use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use znodefs_wire::{Acl, SessionId, Stat, Zxid, put_frame, take_frame};

pub use change::{Action, Change, Content, Login, Sender};
pub use moment::{Moment, now_ms, parse_zxid};

/// The start of the paths of queries. The number is the version of the encoding.
pub const PREFIX: &str = "/zookeeper/znodefs-history-1-";
pub const NEXT_PATH: &str = "/zookeeper/znodefs-history-1-next";

/// Limits what a wrong length can allocate.
const RECORD_LENGTH_MAX: usize = 256 << 20;
const QUERY_LENGTH_MAX: usize = 1 << 20;

const fn encoding<const MAX: usize>() -> Configuration<LittleEndian, Varint, Limit<MAX>> {
    config::standard().with_limit()
}

/// Returns whether a znode belongs to the servers, or to the queues of locks. Its ACL does not say who
/// may learn of it, and no undo may change it.
pub fn is_bookkeeping(znode: &str) -> bool {
    ["/zookeeper", "/znodefs"].iter().any(|own| znodefs_wire::path::is_within(znode, own))
}

/// A question about the past. Paths start at the real root.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Is answered by [`Record::Change`]s, newest first.
    Changes(Selection),
    /// Is answered by [`Record::Znode`]s, parents first.
    State { top: String, at: Moment, extent: Extent },
    /// Is answered by a [`Record::Logins`] for each session that the replica knows.
    Logins(Vec<Ticket>),
}

/// The changes at and below a path.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    pub top: String,
    /// The newest transaction to list.
    pub through: Zxid,
    /// Only later changes are listed.
    pub since: Option<Moment>,
    /// Whether the changes have their [`Content`].
    pub has_contents: bool,
}

/// The znodes of a [`Query::State`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    /// Only the top.
    Znode,
    /// Also its descendants, without those that end with their sessions.
    Subtree,
    /// Also the ancestors that have been deleted since, and [`Record::Locked`].
    ForUndo,
}

/// Shows the replica of a change that another one has listed the change for this client. Without it,
/// anyone could find out who is connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ticket {
    pub session: SessionId,
    pub proof: [u8; 16],
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Record {
    /// Comes first unless the client is a superuser, whether or not anything is hidden. Comes
    /// again if a list leaves out znodes because every client could write them.
    Restricted,
    Change(Box<Change>),
    Znode(PastZnode),
    /// A file of the subtree on which a mount has had a `flock` since.
    Locked(String),
    /// Oldest first.
    Logins(SessionId, Vec<Login>),
    End(End),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PastZnode {
    pub path: String,
    pub data: Option<Bytes>,
    pub acl: Vec<Acl>,
    pub stat: Stat,
    pub lifetime: Lifetime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    Permanent,
    Ephemeral,
    Container,
    Ttl { ttl_ms: i64 },
}

/// A place in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub zxid: Zxid,
    /// Milliseconds since 1970.
    pub time_ms: i64,
}

/// Where a replica's history is missing. Another replica may have that part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edge {
    /// The history continues from this tree.
    pub begins: Point,
    /// The last tree before the gap; `None` if the replica has nothing older.
    pub earlier: Option<Point>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum End {
    /// The answer is complete. A state is empty if its top did not exist.
    Complete,
    Edge(Edge),
    Refused(Refusal),
    /// Another replica may be able to answer.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("this key has another query of the history running (wait until it ends)")]
    Busy,
    #[error("the server is answering too many queries of the history (try again later)")]
    Overloaded,
    #[error("only superusers may read the history (history.superusersOnly, history.retainHours)")]
    SuperusersOnly,
    #[error(
        "that past is hidden, at least in part: you see only znodes that you could write then and \
         can write now (ask an administrator)"
    )]
    Hidden,
    #[error("that is before this key was issued (ask an administrator)")]
    BeforeKey,
    #[error("that is in the future")]
    Future,
    #[error(
        "the subtree needs more than {mebibytes} MiB of the server's memory (choose a smaller one, \
         or use 'znoded history' and 'znoded backup --to' on a replica)"
    )]
    TooLarge { mebibytes: u64 },
}

impl Query {
    pub fn path(&self) -> String {
        let encoded = bincode::serde::encode_to_vec(self, config::standard());
        format!("{PREFIX}{}", hex::encode(encoded.expect("writing into memory does not fail")))
    }

    /// Returns the query of a [`path`](Self::path).
    pub fn parse(path: &str) -> Option<Query> {
        let encoded = hex::decode(path.strip_prefix(PREFIX)?).ok()?;
        Some(bincode::serde::decode_from_slice(&encoded, encoding::<QUERY_LENGTH_MAX>()).ok()?.0)
    }
}

impl Record {
    /// Appends the record to a stream.
    pub fn put(&self, stream: &mut BytesMut) {
        put_frame(stream, |out| {
            bincode::serde::encode_into_std_write(self, &mut out.writer(), config::standard())
                .expect("writing into memory does not fail");
        });
    }

    /// Removes the first record from a stream; `None` until it has arrived in full.
    pub fn take(stream: &mut BytesMut) -> Result<Option<Record>, String> {
        let frame = take_frame(stream, RECORD_LENGTH_MAX).map_err(|error| error.to_string())?;
        let Some(frame) = frame else { return Ok(None) };
        match bincode::serde::decode_from_slice(&frame, encoding::<RECORD_LENGTH_MAX>()) {
            Ok((record, _)) => Ok(Some(record)),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl std::fmt::Display for Point {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, transaction {}", crate::timestamp::format_time(self.time_ms), self.zxid)
    }
}
