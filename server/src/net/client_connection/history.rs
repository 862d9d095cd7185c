//! Passes a client's [history queries](znodefs_common::history) to a worker thread, and returns the
//! answers. A request waits until that thread produces a part of the answer, which it does several
//! times a second.

use znodefs_common::history::{NEXT_PATH, PREFIX, Query};
use znodefs_wire::ErrorCode;

use super::{ClientConnection, reserved_path};
use crate::history::{self, Answer, Asker, Part};
use crate::shared::connection::RawRequest;

/// The last query of a connection.
#[derive(Default)]
pub(super) struct HistoryQuery {
    answer: Option<Answer>,
    /// Whether the next request waits for a part of the answer.
    pub is_awaited: bool,
}

/// Returns the path if the request starts or continues a query.
pub(super) fn path(request: &RawRequest) -> Option<&str> {
    reserved_path(request, PREFIX)
}

impl ClientConnection {
    /// Answers the next request if it is about the history, and the next part is ready.
    pub(super) fn answer_history(&mut self) {
        let outbox = self.connection.outbox();
        let next = outbox.front_local().filter(|(it, _)| outbox.has_room() && path(it).is_some());
        let Some(request) = next.map(|(request, _)| request.clone()) else { return };
        let session_id = outbox.session_id;
        drop(outbox);

        if let Some(path) = path(&request).filter(|it| *it != NEXT_PATH && !self.history.is_awaited)
        {
            let Some(query) = Query::parse(path) else {
                return self.answer_with(&request, Err(ErrorCode::BadArguments));
            };
            let (key, issued_ms) = self.login.key.clone().unzip();
            let asker = Asker {
                rights: request.rights.clone(),
                session_id,
                name: key.unwrap_or_else(|| self.connection.peer.ip().to_canonical().to_string()),
                issued_ms,
            };
            self.history.answer =
                Some(history::start(&self.shared, &self.connection, asker, query));
        }

        let part = self.history.answer.as_ref().map_or(Part::Ended, Answer::next_part);
        self.history.is_awaited = matches!(part, Part::Pending);
        match part {
            Part::Ready(bytes) => self.answer_with(&request, Ok(Some(bytes))),
            Part::Ended => self.answer_with(&request, Ok(None)),
            Part::Pending => {}
        }
    }
}
