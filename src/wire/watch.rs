//! Watch events and types of watches. No I/O.

use bytes::{BufMut, BytesMut};

use super::jute::{Decoder, Encode, WireError, put_ustring};
use crate::{ReplyHeader, Zxid, put_frame, xid};

/// The type of an event (`Watcher.Event.EventType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    /// The state of the session changed; no znode is affected.
    None,
    /// The znode was created.
    NodeCreated,
    /// The znode was deleted.
    NodeDeleted,
    /// The znode's data was set.
    NodeDataChanged,
    /// A child was created or deleted.
    NodeChildrenChanged,
    /// An unknown type.
    Unknown(i32),
}

impl EventType {
    /// Returns the encoded value.
    pub fn code(self) -> i32 {
        match self {
            EventType::None => -1,
            EventType::NodeCreated => 1,
            EventType::NodeDeleted => 2,
            EventType::NodeDataChanged => 3,
            EventType::NodeChildrenChanged => 4,
            EventType::Unknown(code) => code,
        }
    }

    /// Decodes a type.
    pub fn from_code(code: i32) -> EventType {
        match code {
            -1 => EventType::None,
            1 => EventType::NodeCreated,
            2 => EventType::NodeDeleted,
            3 => EventType::NodeDataChanged,
            4 => EventType::NodeChildrenChanged,
            other => EventType::Unknown(other),
        }
    }
}

/// The state of the session in an event (`Watcher.Event.KeeperState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeeperState(pub i32);

impl KeeperState {
    /// Connected to a server with a quorum.
    pub const SYNC_CONNECTED: KeeperState = KeeperState(3);
}

/// A watch event (`WatcherEvent`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedEvent {
    /// The transaction that caused the event. `None` from servers before ZooKeeper 3.9, and for
    /// events triggered by setting watches again.
    pub zxid: Option<Zxid>,
    /// The type of the event.
    pub event_type: EventType,
    /// The state of the session.
    pub state: KeeperState,
    /// The path of the znode. From a decoder, it includes the chroot.
    pub path: String,
}

impl WatchedEvent {
    /// Decodes the record. `header_zxid` is the zxid in the reply header.
    pub fn decode(header_zxid: Zxid, decoder: &mut Decoder<'_>) -> Result<WatchedEvent, WireError> {
        Ok(WatchedEvent {
            zxid: (header_zxid.0 > 0).then_some(header_zxid),
            event_type: EventType::from_code(decoder.read_int()?),
            state: KeeperState(decoder.read_int()?),
            path: decoder.read_ustring()?.to_string(),
        })
    }
}

impl Encode for WatchedEvent {
    fn encode(&self, out: &mut BytesMut) {
        put_watcher_event(out, self.event_type, self.state, &self.path);
    }
}

/// Appends the frame that notifies a connected client of an event.
pub fn put_notification(out: &mut BytesMut, zxid: Zxid, event: EventType, path: &str) {
    put_frame(out, |out| {
        ReplyHeader { xid: xid::NOTIFICATION, zxid, error: 0 }.encode(out);
        put_watcher_event(out, event, KeeperState::SYNC_CONNECTED, path);
    });
}

/// Appends a `WatcherEvent` record.
pub fn put_watcher_event(out: &mut BytesMut, event: EventType, state: KeeperState, path: &str) {
    out.put_i32(event.code());
    out.put_i32(state.0);
    put_ustring(out, path);
}

/// The mode of a persistent watch (`AddWatchMode`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AddWatchMode {
    /// Reports changes of a znode and its list of children.
    Persistent,
    /// Reports changes of a znode and all of its descendants, but not of lists of children.
    PersistentRecursive,
}

impl AddWatchMode {
    /// Returns the encoded value.
    pub fn code(self) -> i32 {
        self as i32
    }

    /// Decodes a mode; `None` if it is unknown.
    pub fn from_code(code: i32) -> Option<AddWatchMode> {
        match code {
            0 => Some(AddWatchMode::Persistent),
            1 => Some(AddWatchMode::PersistentRecursive),
            _ => None,
        }
    }
}

/// The watches to check or remove (`Watcher.WatcherType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WatcherType {
    /// Standard child watches.
    Children,
    /// Standard data and exists watches.
    Data,
    /// All watches.
    Any,
    /// Persistent watches.
    Persistent,
    /// Persistent recursive watches.
    PersistentRecursive,
}

impl WatcherType {
    /// Returns the encoded value.
    pub fn code(self) -> i32 {
        self as i32 + 1
    }

    /// Decodes a type; `None` if it is unknown.
    pub fn from_code(code: i32) -> Option<WatcherType> {
        use WatcherType::*;
        let types = [Children, Data, Any, Persistent, PersistentRecursive];
        types.get(usize::try_from(code.checked_sub(1)?).ok()?).copied()
    }
}

/// The state of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SessionState {
    /// No session yet.
    Connecting,
    /// Connected to a server.
    Connected,
    /// The connection is lost or silent, but the session may still exist. Events missed in this state
    /// are delivered after reconnection, except those of persistent watches.
    Suspended,
    /// The servers ended the session and deleted its ephemeral znodes and watches. Final, unless
    /// the client's option `renew_session` is set.
    Expired,
    /// The server rejected a credential. Final.
    AuthFailed,
    /// The client was closed. Final.
    Closed,
}
