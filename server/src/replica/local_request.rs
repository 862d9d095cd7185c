//! Answers requests that need no transaction: reads, watches, pings and invalid ones. Called by the
//! task of the connection, or by the core after it has answered a preceding write. No I/O.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use znodefs_core::WatchManager;
use znodefs_core::tree::read_request::{self, Reader};
use znodefs_core::tree::{DataTree, WatcherId};
use znodefs_wire::watch::put_notification;
use znodefs_wire::{
    AddWatchMode, Decoder, Encode, ErrorCode, EventType, OpCode, Request, RequestHeader, SessionId,
    WatchSets, WatcherType, Zxid, filter,
};

use crate::shared::connection::{Connection, Outbox, PENDING_REPLY_BYTES_LIMIT, Phase, RawRequest};
use crate::shared::metrics::Limit;

/// The estimated length of most replies in bytes.
const SMALL_REPLY_LENGTH: usize = 128;

/// The size of the paths in each part of a long `setWatches`.
const WATCHES_PART_LENGTH: usize = 16 << 10;

/// The xid of a part of `setWatches` without a reply. Clients use numbers from 1, and small
/// negative numbers for internal requests.
const WATCHES_PART_XID: i32 = i32::MIN;

/// Which queued requests to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Requests with small replies, while there is space for them.
    WhileThereIsRoom,
    /// All, because the write after them is about to be applied.
    All,
}

/// Returns the watcher id of a connection.
pub(crate) fn watcher(connection: &Connection) -> WatcherId {
    WatcherId {
        connection: connection.id.0,
        address: connection.source_number(),
        is_service: connection.is_service(),
    }
}

/// Returns the opcode if the core must answer it, because it is a write, waits for writes or is an
/// operator's request. In read-only mode, that is only `closeSession`.
pub(crate) fn needs_core(op_code: i32, read_only: bool) -> Option<OpCode> {
    use OpCode::*;
    let op_code = OpCode::from_code(op_code)?;
    match op_code {
        _ if read_only && op_code != CloseSession => None,
        Create | Create2 | CreateContainer | CreateTtl | Delete | SetData | SetAcl | Multi
        | Reconfig | Sync | CloseSession | TransferLeader | TreeDigest => Some(op_code),
        _ => None,
    }
}

/// Returns whether an operation fails in read-only mode.
fn needs_quorum(op_code: OpCode) -> bool {
    op_code == OpCode::Check || needs_core(op_code as i32, false).is_some()
}

/// Returns whether a request may access watches. May return true for requests that do not.
pub(crate) fn may_touch_watches(header: RequestHeader, body: &[u8]) -> bool {
    use OpCode::*;
    match OpCode::from_code(header.op_code) {
        _ if filter::follows(header.xid) => true,
        // The last byte is the watch flag.
        Some(Exists | GetData | GetChildren | GetChildren2) => body.last() == Some(&1),
        Some(CheckWatches | RemoveWatches | SetWatches | SetWatches2 | AddWatch) => true,
        _ => false,
    }
}

/// Returns whether an opcode lists children.
pub(crate) fn is_listing(op_code: i32) -> bool {
    matches!(OpCode::from_code(op_code), Some(OpCode::GetChildren | OpCode::GetChildren2))
}

/// The parameters of a request that lists children.
pub(crate) struct ListingRequest<'r> {
    pub path: &'r str,
    pub watch: bool,
    /// Whether the reply includes the stat.
    pub with_stat: bool,
}

/// Decodes a request that lists children. Returns `None` for malformed and other requests.
pub(crate) fn listing(request: &RawRequest) -> Option<ListingRequest<'_>> {
    let op_code = OpCode::from_code(request.op_code)?;
    match Request::decode(op_code, &mut Decoder::new(&request.body)).ok()? {
        Request::GetChildren { path, watch } => {
            Some(ListingRequest { path, watch, with_stat: false })
        }
        Request::GetChildren2 { path, watch } => {
            Some(ListingRequest { path, watch, with_stat: true })
        }
        _ => None,
    }
}

/// Estimates the length of the reply in bytes, after pending writes of up to `largest_write` bytes.
/// Treats a request that takes long like one with a large reply, because the core must answer
/// neither.
pub(crate) fn reply_length(
    tree: &DataTree,
    session_id: SessionId,
    largest_write: usize,
    request: &RawRequest,
) -> usize {
    use OpCode::*;
    let Some(op_code) = OpCode::from_code(request.op_code) else { return 0 };
    match op_code {
        GetEphemerals | MultiRead | SetWatches | SetWatches2 => PENDING_REPLY_BYTES_LIMIT,
        GetData | GetChildren | GetChildren2 | GetAcl => {
            let reader = Reader { session_id, rights: &request.rights, room: 0 };
            let decoded = Request::decode(op_code, &mut Decoder::new(&request.body));
            let now = decoded.map_or(0, |decoded| read_request::length_max(tree, reader, &decoded));
            now.max(largest_write)
        }
        _ => SMALL_REPLY_LENGTH,
    }
}

/// Estimates how long a request holds the locks, as the number of bytes that could be copied in
/// this time.
pub(crate) fn lock_cost(tree: &DataTree, session_id: SessionId, request: &RawRequest) -> usize {
    let length = request.body.len();
    match OpCode::from_code(request.op_code) {
        Some(OpCode::GetEphemerals) => length + 8 * tree.ephemerals_length(session_id),
        Some(OpCode::SetWatches | OpCode::SetWatches2 | OpCode::MultiRead) => 32 * length,
        _ => SMALL_REPLY_LENGTH + length,
    }
}

/// Returns whether a request must be passed to [`split_watches`].
pub(crate) fn is_long_set_watches(op_code: i32, body: &[u8]) -> bool {
    body.len() > WATCHES_PART_LENGTH
        && matches!(OpCode::from_code(op_code), Some(OpCode::SetWatches | OpCode::SetWatches2))
}

/// Splits a long `setWatches` into parts, so that the locks are held only briefly. Only the last
/// part has a reply. A client that loses its connection in between sends the whole request again.
pub(crate) fn split_watches(
    header: RequestHeader,
    body: Bytes,
    parts: &mut VecDeque<(RequestHeader, Bytes)>,
) {
    let decode = |op_code| Request::decode(op_code, &mut Decoder::new(&body)).ok();
    let decoded = OpCode::from_code(header.op_code).and_then(decode);
    let Some(Request::SetWatches(sets) | Request::SetWatches2(sets)) = &decoded else {
        // It fails when its turn comes.
        return parts.push_back((header, body.clone()));
    };
    let empty = || WatchSets { relative_zxid: sets.relative_zxid, ..WatchSets::default() };
    let mut finish = |part: WatchSets<'_>, xid: i32| {
        let mut body = BytesMut::new();
        Request::SetWatches2(part).encode(&mut body);
        parts
            .push_back((RequestHeader { xid, op_code: OpCode::SetWatches2 as i32 }, body.freeze()));
    };
    let (mut part, mut length) = (empty(), 0);
    let lists =
        [&sets.data, &sets.exists, &sets.children, &sets.persistent, &sets.persistent_recursive];
    for (place, paths) in lists.into_iter().enumerate() {
        for &path in paths {
            let lists = [
                &mut part.data,
                &mut part.exists,
                &mut part.children,
                &mut part.persistent,
                &mut part.persistent_recursive,
            ];
            lists[place].push(path);
            length += 4 + path.len();
            if length >= WATCHES_PART_LENGTH {
                finish(std::mem::replace(&mut part, empty()), WATCHES_PART_XID);
                length = 0;
            }
        }
    }
    finish(part, header.xid);
}

/// Answers queued requests until one must wait for the core, for space or, with
/// [`Pace::WhileThereIsRoom`], for the connection's task.
pub(crate) fn answer_queued(
    tree: &DataTree,
    watches: &mut WatchManager,
    connection: &Connection,
    outbox: &mut Outbox,
    pace: Pace,
    now_ms: u64,
) -> u64 {
    let mut count = 0;
    while pace == Pace::All || (outbox.has_room() && !outbox.front_is_large()) {
        outbox.reserve_excess();
        let Some((request, reply_length)) = outbox.pop_local() else { break };
        let room = if pace == Pace::All { usize::MAX } else { outbox.room() };
        if answer(tree, Some(watches), connection, &request, room, outbox).is_err() {
            outbox.put_back_local(request, reply_length);
            break;
        }
        let latency_ms = now_ms.saturating_sub(request.received_us / 1000);
        outbox.note_answered(request.xid, request.op_code, tree.last_applied(), latency_ms, now_ms);
        count += 1;
    }
    count
}

/// The reply to a request needs so many bytes of memory that the connection does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NeedsRoom(pub usize);

/// Answers a request with a record of at most `room` bytes. Requires `watches` if
/// [`may_touch_watches`] returns true.
pub(crate) fn answer(
    tree: &DataTree,
    watches: Option<&mut WatchManager>,
    connection: &Connection,
    request: &RawRequest,
    room: usize,
    outbox: &mut Outbox,
) -> Result<(), NeedsRoom> {
    if outbox.phase != Phase::Established {
        return Ok(());
    }
    let zxid = tree.last_applied();
    let Some(op_code) = available(connection, request, outbox, zxid) else { return Ok(()) };
    let decoded = match Request::decode(op_code, &mut Decoder::new(&request.body)) {
        Ok(decoded) => decoded,
        Err(error) => {
            tracing::debug!(
                client = %connection.peer, operation = op_code.name(), %error, "malformed request"
            );
            outbox.put_reply(request.xid, zxid, |_| Err(ErrorCode::MarshallingError));
            return Ok(());
        }
    };
    let (watcher, rights) = (watcher(connection), &*request.rights);
    if sets_watches(&decoded) && watches.as_ref().is_some_and(|watches| watches.is_full(watcher)) {
        refuse_watch(connection, request, op_code, outbox, zxid);
        return Ok(());
    }
    match &decoded {
        Request::SetWatches(sets) | Request::SetWatches2(sets) => {
            let Some(watches) = watches else { return Ok(()) };
            let readable =
                watches.set_hidden_watches(tree, watcher, outbox.session_id, rights, sets);
            let tell = &mut |event_type, path: &str| {
                let mut frame = BytesMut::new();
                put_notification(&mut frame, Zxid(-1), event_type, path);
                outbox.put_event(&frame);
            };
            watches.set_watches(tree, watcher, &readable, tell);
            if request.xid != WATCHES_PART_XID {
                outbox.put_reply(request.xid, zxid, |_| Ok(()));
            }
        }
        Request::AddWatch { .. } | Request::CheckWatches { .. } | Request::RemoveWatches { .. } => {
            let Some(watches) = watches else { return Ok(()) };
            let result = change_watches(watches, watcher, &decoded);
            outbox.put_reply(request.xid, zxid, |out| {
                if result? {
                    bytes::BufMut::put_i32(out, 0);
                }
                Ok(())
            });
        }
        read => {
            let reader = Reader { session_id: outbox.session_id, rights, room };
            let limits = &connection.limits().settings.multi_read;
            let mut watch = None;
            let mut deletions = std::mem::take(&mut outbox.deletions);
            let replied = outbox.try_reply(request.xid, zxid, |out| {
                let mut outcome = read_request::answer(limits, tree, reader, read, out);
                deletions.hide_recreated(read, &mut outcome);
                watch = outcome.watch;
                match outcome.needs_room {
                    Some(length) => Err(NeedsRoom(length)),
                    None => Ok(outcome.error.map_or(Ok(()), Err)),
                }
            });
            outbox.deletions = deletions;
            replied?;
            let Some(watches) = watches else { return Ok(()) };
            if let Some((path, kind)) = watch {
                watches.add(path, watcher, kind);
            }
            // Also after an error: mounts ignore the reply to a `multiRead` that only follows.
            follow(tree, watches, connection, request, read, outbox);
        }
    }
    Ok(())
}

/// Lets the connection's filtered watch subscribe to the directories of a read, if the client asks
/// for it.
pub(crate) fn follow(
    tree: &DataTree,
    watches: &mut WatchManager,
    connection: &Connection,
    request: &RawRequest,
    read: &Request<'_>,
    outbox: &mut Outbox,
) {
    if !filter::follows(request.xid) {
        return;
    }
    let (session_id, watcher) = (outbox.session_id, watcher(connection));
    let is_hidden = |path: &str| !request.rights.may_know(tree, session_id, path);
    if watches.follow_read(tree, watcher, read, is_hidden).is_err() {
        report_unfiltered(connection, outbox);
    }
}

/// Notifies a client that it gets every change from now on.
pub(super) fn report_unfiltered(connection: &Connection, outbox: &mut Outbox) {
    connection.limits().reached(Limit::Watches);
    tracing::info!(
        client = %connection.peer,
        session = %outbox.session_id,
        "watch no longer filtered: the client follows too many directories"
    );
    let mut frame = BytesMut::new();
    put_notification(&mut frame, Zxid(-1), EventType::NodeDeleted, filter::WIDENED_PATH);
    outbox.put_event(&frame);
}

/// Returns the operation of a request if it is available, and answers the request otherwise.
fn available(
    connection: &Connection,
    request: &RawRequest,
    outbox: &mut Outbox,
    zxid: Zxid,
) -> Option<OpCode> {
    let op_code = OpCode::from_code(request.op_code);
    if outbox.read_only && op_code.is_some_and(needs_quorum) {
        outbox.put_reply(request.xid, zxid, |_| Err(ErrorCode::NotReadOnly));
        return None;
    }
    match op_code {
        // `check` outside of a multi (ZOOKEEPER-2623), and internal operations.
        None | Some(OpCode::Check | OpCode::DeleteContainer | OpCode::CreateSession) => {
            outbox.put_reply(request.xid, Zxid(-1), |_| Err(ErrorCode::Unimplemented));
            tracing::warn!(
                client = %connection.peer,
                op_code = request.op_code,
                "closed connection: operation not available to clients"
            );
            outbox.close();
            None
        }
        available => available,
    }
}

/// Rejects a request for a watch because the client's address has reached its limit.
fn refuse_watch(
    connection: &Connection,
    request: &RawRequest,
    op_code: OpCode,
    outbox: &mut Outbox,
    zxid: Zxid,
) {
    connection.limits().reached(Limit::Watches);
    outbox.put_reply(request.xid, zxid, |_| Err(ErrorCode::QuotaExceeded));
    if matches!(op_code, OpCode::SetWatches | OpCode::SetWatches2) {
        // Clients ignore this error and would miss events.
        tracing::warn!(
            client = %connection.peer,
            "closed connection: too many watches from this address (maxWatchesPerAddress)"
        );
        outbox.close();
    }
}

fn sets_watches(request: &Request<'_>) -> bool {
    match request {
        Request::Exists { watch, .. }
        | Request::GetData { watch, .. }
        | Request::GetChildren { watch, .. }
        | Request::GetChildren2 { watch, .. } => *watch,
        Request::AddWatch { .. } | Request::SetWatches(_) | Request::SetWatches2(_) => true,
        _ => false,
    }
}

/// Adds, checks or removes watches. Returns true if the reply contains the record of `addWatch`, an
/// error code of 0.
fn change_watches(
    watches: &mut WatchManager,
    watcher: WatcherId,
    request: &Request<'_>,
) -> Result<bool, ErrorCode> {
    // Like ZooKeeper, which fails to decode such a request.
    let watcher_type = |code: i32| WatcherType::from_code(code).ok_or(ErrorCode::MarshallingError);
    let found = |found: bool| if found { Ok(false) } else { Err(ErrorCode::NoWatcher) };
    match *request {
        Request::AddWatch { path, mode } => {
            let mode = AddWatchMode::from_code(mode).ok_or(ErrorCode::MarshallingError)?;
            watches.add(path, watcher, mode.into());
            Ok(true)
        }
        Request::CheckWatches { path, watcher_type: code } => {
            let watcher_type = watcher_type(code)?;
            let changed = watches.change_filter(path, watcher);
            found(changed.unwrap_or_else(|| watches.check(path, watcher, watcher_type)))
        }
        Request::RemoveWatches { path, watcher_type: code } => {
            found(watches.remove(path, watcher, watcher_type(code)?))
        }
        _ => Err(ErrorCode::Unimplemented),
    }
}
