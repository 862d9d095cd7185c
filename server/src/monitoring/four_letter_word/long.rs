//! Long answers, which list connections, sessions, ephemeral znodes or watches. They are sent in
//! parts, which limits memory usage and the time for which locks are held.

use std::fmt::Write;

use hashbrown::HashMap;
use tokio::sync::{mpsc, oneshot};
use znodefs_client::escape;
use znodefs_core::tree::DataWatch;
use znodefs_wire::SessionId;

use super::{java_date, long_part, short_line};
use crate::shared::SharedState;
use crate::shared::connection::{Connection, Phase};
use crate::shared::core_event::{CoreEvent, SessionBuckets};
use crate::shared::limits::BufferShare;
use crate::shared::status::ReplicaRole;

/// The size in bytes above which a part is sent.
const PART_LENGTH: usize = 32 << 10;

/// The number of sessions or watches read under one lock.
const AT_ONCE: usize = 1000;

/// An answer that is sent in parts.
pub(crate) struct StreamedAnswer {
    pub(super) text: String,
    parts: mpsc::Sender<String>,
}

/// The client has disconnected.
#[derive(Debug)]
pub(crate) struct ClientGone;

impl StreamedAnswer {
    /// Creates an empty answer and the receiver of its parts.
    pub(crate) fn begin() -> (StreamedAnswer, mpsc::Receiver<String>) {
        let (parts, receiver) = mpsc::channel(1);
        (StreamedAnswer { text: String::new(), parts }, receiver)
    }

    /// Sends the current part if it is long enough.
    async fn send_if_long(&mut self) -> Result<(), ClientGone> {
        if self.text.len() < PART_LENGTH {
            return Ok(());
        }
        self.parts.send(std::mem::take(&mut self.text)).await.map_err(|_| ClientGone)
    }

    /// Sends the last part.
    pub(super) async fn finish(self) {
        // An error means that the client has disconnected.
        let _ = self.parts.send(self.text).await;
    }
}

/// Lists the clients for `stat`.
pub(super) async fn clients(
    shared: &SharedState,
    asking: &Connection,
    out: &mut StreamedAnswer,
) -> Result<(), ClientGone> {
    line!(out.text, "Clients:");
    for connection in &shared.connections.all() {
        line!(out.text, "{}", short_line(connection, asking));
        out.send_if_long().await?;
    }
    line!(out.text, "");
    Ok(())
}

/// Answers `cons`.
pub(super) async fn connections(
    shared: &SharedState,
    asking: &Connection,
    out: &mut StreamedAnswer,
) -> Result<(), ClientGone> {
    for connection in &shared.connections.all() {
        let short = short_line(connection, asking);
        let details = {
            let outbox = connection.outbox();
            let is_established = outbox.phase == Phase::Established;
            is_established.then(|| long_part(connection, &outbox))
        };
        match details {
            Some(details) => line!(out.text, "{},{details})", short.trim_end_matches(')')),
            None => line!(out.text, "{short}"),
        }
        out.send_if_long().await?;
    }
    line!(out.text, "");
    Ok(())
}

/// Answers `dump`. Sessions may change in the meantime.
pub(super) async fn dump(shared: &SharedState, out: &mut StreamedAnswer) -> Result<(), ClientGone> {
    let role = shared.status.borrow().role;
    line!(out.text, "SessionTracker dump:");
    match role {
        ReplicaRole::Follower | ReplicaRole::Observer => {
            if shared.config.local_sessions {
                out.text.push_str("Local ");
                tracked_sessions(shared, out).await?;
            }
            known_sessions(shared, out).await?;
        }
        _ => tracked_sessions(shared, out).await?,
    }
    line!(out.text, "ephemeral nodes dump:");
    let tree = &shared.database.tree;
    let mut sessions: Vec<SessionId> = tree.read().sessions_with_ephemerals().collect();
    sessions.sort();
    line!(out.text, "Sessions with Ephemerals ({}):", sessions.len());
    for session_id in sessions {
        line!(out.text, "{session_id}:");
        let mut next = Some(0);
        while let Some(first) = next.take() {
            for (place, path) in tree.read().ephemerals_from(session_id, first).take(AT_ONCE) {
                line!(out.text, "\t{}", escape::whole(&path));
                next = Some(place + 1);
                // A path may be long.
                if out.text.len() >= PART_LENGTH {
                    break;
                }
            }
            out.send_if_long().await?;
        }
    }
    let connections = shared.connections.all();
    line!(out.text, "Connections dump:");
    let sets = usize::from(!connections.is_empty());
    line!(out.text, "Connections Sets ({sets})/({}):", connections.len());
    for connection in &connections {
        let session_id = connection.outbox().session_id;
        line!(out.text, "\tip: /{} sessionId: {session_id}", connection.peer);
        out.send_if_long().await?;
    }
    Ok(())
}

/// Returns the sessions with the times until they expire: all on the leader, otherwise the local
/// ones.
pub(crate) async fn expiring_sessions(shared: &SharedState) -> SessionBuckets {
    let (sender, receiver) = oneshot::channel();
    shared.mailbox.push(CoreEvent::DumpSessions(sender));
    receiver.await.unwrap_or_default()
}

async fn tracked_sessions(
    shared: &SharedState,
    out: &mut StreamedAnswer,
) -> Result<(), ClientGone> {
    let buckets = expiring_sessions(shared).await;
    let now_ms = shared.clock.wall_ms();
    let count: usize = buckets.iter().map(|(_, sessions)| sessions.len()).sum();
    line!(out.text, "Session Sets ({})/({count}):", buckets.len());
    for (due_in_ms, sessions) in &buckets {
        let due = java_date(now_ms + *due_in_ms as i64);
        line!(out.text, "{} expire at {due}:", sessions.len());
        for session_id in sessions {
            line!(out.text, "\t{session_id}");
            out.send_if_long().await?;
        }
    }
    Ok(())
}

/// Adds the sessions with their timeouts.
async fn known_sessions(shared: &SharedState, out: &mut StreamedAnswer) -> Result<(), ClientGone> {
    let sessions: Vec<_> = shared.database.tree.read().sessions().collect();
    line!(out.text, "Global Sessions({}):", sessions.len());
    for session in sessions {
        line!(out.text, "{}\t{}ms", session.session_id, session.timeout_ms);
        out.send_if_long().await?;
    }
    Ok(())
}

/// How to group watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchGrouping {
    /// `wchp`.
    Path,
    /// `wchc`.
    Session,
}

/// Reserves shared buffer memory for a list of all watches with `length` bytes each. Returns the
/// error message for the client if there is not enough.
pub(crate) fn memory_for_watches(
    shared: &SharedState,
    length: usize,
) -> Result<BufferShare, String> {
    let count = shared.database.watches.lock().summary().watches;
    memory_for_list(shared, count * length, &format!("{count} watches"))
}

/// Reserves shared buffer memory for a list of `what` with `length` bytes.
pub(crate) fn memory_for_list(
    shared: &SharedState,
    length: usize,
    what: &str,
) -> Result<BufferShare, String> {
    let buffers = shared.limits.buffers.for_address();
    let memory = buffers.try_take(buffers.units_for(length));
    memory.ok_or_else(|| format!("not enough buffer memory to list {what} (maxClientBufferBytes)"))
}

/// Answers `wchp` or `wchc`.
pub(super) async fn watches(
    shared: &SharedState,
    by: WatchGrouping,
    out: &mut StreamedAnswer,
) -> Result<(), ClientGone> {
    match memory_for_watches(shared, size_of::<DataWatch>()) {
        Ok(_memory) => list_watches(shared, by, out).await,
        Err(error) => {
            line!(out.text, "{error}");
            Ok(())
        }
    }
}

/// Lists the data watches, which may change in the meantime.
async fn list_watches(
    shared: &SharedState,
    by: WatchGrouping,
    out: &mut StreamedAnswer,
) -> Result<(), ClientGone> {
    let mut all: Vec<DataWatch> = Vec::new();
    for first in (0..).step_by(AT_ONCE) {
        let watches = shared.database.watches.lock();
        let Some(part) = watches.data_watches(first, AT_ONCE) else { break };
        all.extend(part);
    }
    match by {
        WatchGrouping::Path => all.sort_unstable_by_key(|watch| (watch.path, watch.connection)),
        WatchGrouping::Session => all.sort_unstable_by_key(|watch| (watch.connection, watch.path)),
    }
    let connections = shared.connections.all();
    let session = connections.iter().map(|one| (one.id.0, one.outbox().session_id));
    let sessions: HashMap<u64, SessionId> = session.collect();
    let (mut last, mut rest) = (None, all.iter());
    while !rest.as_slice().is_empty() {
        put_watches(shared, by, &sessions, &mut last, &mut rest, &mut out.text);
        out.send_if_long().await?;
    }
    line!(out.text, "");
    Ok(())
}

/// Appends some watches, at most one part. `last` is the group of the preceding watch.
fn put_watches(
    shared: &SharedState,
    by: WatchGrouping,
    sessions: &HashMap<u64, SessionId>,
    last: &mut Option<u64>,
    rest: &mut std::slice::Iter<'_, DataWatch>,
    out: &mut String,
) {
    let watches = shared.database.watches.lock();
    for watch in rest.by_ref().take(AT_ONCE) {
        let Some(path) = watches.path_of(watch).map(escape::whole) else { continue };
        let Some(session_id) = sessions.get(&watch.connection) else { continue };
        let group = match by {
            WatchGrouping::Path => u64::from(watch.path),
            WatchGrouping::Session => watch.connection,
        };
        let is_new = last.replace(group) != Some(group);
        match by {
            WatchGrouping::Path if is_new => line!(out, "{path}\n\t{session_id}"),
            WatchGrouping::Path => line!(out, "\t{session_id}"),
            WatchGrouping::Session if is_new => line!(out, "{session_id}\n\t{path}"),
            WatchGrouping::Session => line!(out, "\t{path}"),
        }
        // Paths can be long.
        if out.len() >= PART_LENGTH {
            return;
        }
    }
}

/// Returns the whole list. The caller must have reserved the memory.
pub(crate) async fn watches_text(shared: &SharedState, by: WatchGrouping) -> String {
    let (mut out, mut parts) = StreamedAnswer::begin();
    let write = async move {
        if list_watches(shared, by, &mut out).await.is_ok() {
            out.finish().await;
        }
    };
    let read = async {
        let mut text = String::new();
        while let Some(part) = parts.recv().await {
            text.push_str(&part);
        }
        text
    };
    tokio::join!(write, read).1
}
