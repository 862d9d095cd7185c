//! Replaces what may differ between servers: zxids become relative to the start of the run,
//! sessions are numbered, times are checked against their transactions, unordered lists are sorted.

use std::collections::HashMap;

use bytes::Bytes;
use znodefs::wire::{MultiResult, Response, WatchedEvent};
use znodefs::{Acl, SessionId, Stat, Zxid};
use znodefs_tests::WireClient;

use super::step::Call;
use super::subject::version_of;

/// The znodes of a new tree. Their counters depend on earlier runs.
const BUILT_IN: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"];

/// The zxid of everything before the run.
const EARLIER: Zxid = Zxid(-2);

/// A watch event: its path, type and session state.
pub type Event = (String, i32, i32);

#[derive(Default)]
pub struct Normalizer {
    /// The directory of the run.
    pub directory: String,
    /// The last transaction before the run.
    pub start: Zxid,
    built_in: HashMap<&'static str, Stat>,
    sessions: Vec<SessionId>,
    times: HashMap<Zxid, i64>,
}

impl Normalizer {
    /// Starts a run in a directory that exists.
    pub fn new(directory: String, admin: &mut WireClient) -> Normalizer {
        let stat = |path| (path, admin.stat(path).expect("a built-in znode"));
        let built_in = BUILT_IN.map(stat).into_iter().collect();
        let start = admin.last_zxid;
        Normalizer { directory, start, built_in, ..Normalizer::default() }
    }

    pub fn zxid(&self, zxid: Zxid) -> Zxid {
        match zxid.0 - self.start.0 {
            _ if zxid.0 <= 0 => zxid,
            ..=0 => EARLIER,
            later => Zxid(later),
        }
    }

    /// Returns the number of a session in the run.
    pub fn session(&mut self, session: SessionId) -> SessionId {
        if session.0 == 0 {
            return session;
        }
        let known = self.sessions.iter().position(|known| *known == session);
        let number = known.unwrap_or_else(|| {
            self.sessions.push(session);
            self.sessions.len() - 1
        });
        SessionId(number as i64 + 1)
    }

    pub fn events(&self, events: Vec<WatchedEvent>) -> Vec<Event> {
        let event =
            |event: WatchedEvent| (self.text(&event.path), event.event_type.code(), event.state.0);
        events.into_iter().map(event).collect()
    }

    fn text(&self, text: &str) -> String {
        // Names in listings have no slash.
        text.replace(&self.directory[1..], "~")
    }

    fn names(&self, names: &[String]) -> Vec<String> {
        let mut names: Vec<_> = names.iter().map(|name| self.text(name)).collect();
        names.sort();
        names
    }

    /// Returns 0 for the time of no transaction, and 1 if all znodes show the same time for a
    /// transaction.
    fn time(&mut self, zxid: Zxid, time_ms: i64) -> i64 {
        match time_ms {
            0 => 0,
            _ => 1 + i64::from(*self.times.entry(zxid).or_insert(time_ms) != time_ms),
        }
    }

    fn stat(&mut self, path: Option<&str>, stat: Stat) -> Stat {
        let earlier = path.and_then(|path| self.built_in.get(path)).copied().unwrap_or_default();
        Stat {
            czxid: self.zxid(stat.czxid),
            mzxid: self.zxid(stat.mzxid),
            pzxid: self.zxid(stat.pzxid),
            ctime: self.time(stat.czxid, stat.ctime),
            mtime: self.time(stat.mzxid, stat.mtime),
            version: stat.version - earlier.version,
            cversion: stat.cversion - earlier.cversion,
            aversion: stat.aversion - earlier.aversion,
            num_children: stat.num_children - earlier.num_children,
            ephemeral_owner: self.session(stat.ephemeral_owner),
            data_length: stat.data_length - earlier.data_length,
        }
    }

    /// Returns data with the ports and the version of a configuration replaced.
    fn data(&self, data: Option<Bytes>) -> Option<Bytes> {
        let text = std::str::from_utf8(data.as_deref()?).unwrap_or_default();
        if !text.starts_with("server.1=") {
            return data;
        }
        let mut lines: Vec<String> = text.lines().map(str::to_string).collect();
        lines[0] = lines[0].split(':').map(|part| part.trim_matches(char::is_numeric)).collect();
        let version = format!("version={:?}", self.zxid(Zxid(version_of(text))));
        lines.iter_mut().filter(|line| line.starts_with("version=")).for_each(|line| {
            line.clone_from(&version);
        });
        Some(lines.join("\n").into())
    }

    pub fn response(&mut self, call: &Call, response: Response) -> Response {
        self.record(call.absolute_path(), response)
    }

    fn record(&mut self, path: Option<&str>, response: Response) -> Response {
        let sorted = |mut acl: Vec<Acl>| {
            // The order of a client's identities is not defined.
            acl.sort();
            acl
        };
        match response {
            Response::Path(path) => Response::Path(self.text(&path)),
            Response::Created { path, stat } => {
                Response::Created { path: self.text(&path), stat: self.stat(None, stat) }
            }
            Response::Stat(stat) => Response::Stat(self.stat(path, stat)),
            Response::Data { data, stat } => {
                let (normal, length) =
                    (self.data(data.clone()), data.as_deref().map_or(0, <[u8]>::len));
                let has_length = stat.data_length == length as i32;
                let stat = self.stat(path, stat);
                // Ports and versions have different lengths.
                let data_length = if normal == data { stat.data_length } else { has_length.into() };
                Response::Data { data: normal, stat: Stat { data_length, ..stat } }
            }
            Response::Acl { acl, stat } => {
                Response::Acl { acl: sorted(acl), stat: self.stat(path, stat) }
            }
            Response::Names(names) => Response::Names(self.names(&names)),
            Response::Children { names, stat } => {
                Response::Children { names: self.names(&names), stat: self.stat(path, stat) }
            }
            Response::Multi(results) => {
                let result = |result| match result {
                    MultiResult::Ok(op_code, record) => {
                        MultiResult::Ok(op_code, self.record(None, record))
                    }
                    error => error,
                };
                Response::Multi(results.into_iter().map(result).collect())
            }
            Response::WhoAmI(mut identities) => {
                identities.sort_by(|one, other| {
                    (&one.scheme, &one.user).cmp(&(&other.scheme, &other.user))
                });
                Response::WhoAmI(identities)
            }
            other => other,
        }
    }
}
