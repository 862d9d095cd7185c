//! Sends history queries to the replicas. Each replica has its own history, which may have gaps,
//! and knows only its own clients. If one replica cannot answer a part of a query, the next one is
//! asked.

mod answer;
mod replicas;

use std::collections::{HashMap, HashSet};

use znodefs_client::Client;
use znodefs_common::history::{
    Change, Edge, End, Extent, Login, Moment, PastZnode, Point, Query, Record, Refusal, Selection,
};
use znodefs_wire::{SessionId, Zxid};

use super::connector::{self, Connector};
use super::failure::{Failure, key_note};
use answer::{Answer, Interruption};
use replicas::Replicas;

/// What every client but a superuser is told, whether or not anything is hidden from it.
const NOTICE: &str = "the list may be incomplete: it has only znodes that you could write then \
                          and can write now";

/// Replaces the [`NOTICE`] if the list has left out such a change.
const NOTICE_OF_OPEN_ZNODES: &str = "the list is incomplete: it leaves out the znodes that every \
    client could write (see history.superusersOnly), and those that you cannot write";

/// How often in a row a replica may drop a query that gets no further.
const INTERRUPTIONS_MAX: usize = 3;

pub struct History<'a> {
    connector: Connector<'a>,
    replicas: Replicas<'a>,
    /// The logins of the sessions in the last part of a list, by their replicas.
    logins: HashMap<(u8, SessionId), Vec<Login>>,
    /// Says what a list may lack.
    pub notice: Option<&'static str>,
}

/// An entry of the list of changes. Paths are the user's, below the chroot.
pub enum Entry<'a> {
    /// Without a login if its replica is down, or has lost the record.
    Change(&'a Change, Option<&'a Login>),
    /// No replica that answers has the changes between these points.
    Gap(Point, Point),
    /// No replica that answers has older changes.
    Beginning(Point),
}

/// A subtree of the past. Paths start at the real root.
#[derive(Default)]
pub struct Past {
    /// Parents first; empty if the top did not exist.
    pub znodes: Vec<PastZnode>,
    /// See [`Record::Locked`].
    pub locked: HashSet<String>,
}

/// What remains of a list.
struct Cursor {
    selection: Selection,
    /// The changes of the transaction `selection.through` that were listed, and that this answer has
    /// brought.
    listed: usize,
    received: usize,
    limit: usize,
}

impl Cursor {
    /// Returns whether a change is new, and then moves past it.
    fn advance(&mut self, zxid: Zxid) -> bool {
        if zxid < self.selection.through {
            self.jump(zxid);
        }
        self.received += 1;
        let is_new = self.received > self.listed && self.limit > 0;
        if is_new {
            self.listed += 1;
            self.limit -= 1;
        }
        is_new
    }

    fn jump(&mut self, through: Zxid) {
        (self.selection.through, self.listed, self.received) = (through, 0, 0);
    }
}

/// The replicas that have no answer to one question.
#[derive(Default)]
struct Misses {
    asked: Vec<u8>,
    edges: Vec<Edge>,
    reason: Option<String>,
}

impl Misses {
    /// Notes the end of an answer. Returns whether it is complete, and fails if no replica would
    /// answer differently.
    fn note(&mut self, replica: u8, end: End, path: &str) -> Result<bool, Failure> {
        self.asked.push(replica);
        match end {
            End::Complete => return Ok(true),
            End::Edge(edge) => self.edges.push(edge),
            End::Failed(reason) => self.reason = Some(reason),
            End::Refused(refusal @ Refusal::Overloaded) => self.reason = Some(refusal.to_string()),
            End::Refused(
                refusal @ (Refusal::SuperusersOnly | Refusal::Hidden | Refusal::BeforeKey),
            ) => {
                return Err(Failure::failed(format!("{path}: {refusal}{}", key_note())));
            }
            End::Refused(refusal) => return Err(Failure::failed(format!("{path}: {refusal}"))),
        }
        Ok(false)
    }

    /// Returns the part that none of them has.
    fn common_edge(&self, path: &str) -> Result<Edge, Failure> {
        let begins =
            self.edges.iter().map(|edge| edge.begins).min_by_key(|it| (it.zxid, it.time_ms));
        let earlier = self.edges.iter().filter_map(|edge| edge.earlier).max_by_key(|it| it.zxid);
        match (begins, &self.reason) {
            (Some(begins), None) => Ok(Edge { begins, earlier }),
            (_, reason) => {
                let reason = reason.as_deref().unwrap_or("no server answers");
                Err(Failure::failed(format!("{path}: cannot read the history: {reason}")))
            }
        }
    }
}

impl<'a> History<'a> {
    pub fn new(connector: &Connector<'a>) -> History<'a> {
        let replicas = Replicas::new(connector);
        History { connector: *connector, replicas, logins: HashMap::new(), notice: None }
    }

    /// Visits up to `limit` changes at and below `path` that are later than `since`, newest first.
    pub async fn changes(
        &mut self,
        path: &str,
        since: Option<Moment>,
        has_contents: bool,
        limit: usize,
        mut visit: impl FnMut(&[Entry<'_>]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let top = self.connector.path_from_root(path);
        let selection = Selection { top, through: Zxid(i64::MAX), since, has_contents };
        let mut cursor = Cursor { selection, listed: 0, received: 0, limit };
        let mut misses = Misses::default();
        let mut interruptions = 0;
        loop {
            let Some((replica, client)) = self.replicas.next(&misses.asked).await? else {
                let Edge { begins, earlier } = misses.common_edge(path)?;
                let Some(earlier) = earlier else { return visit(&[Entry::Beginning(begins)]) };
                visit(&[Entry::Gap(earlier, begins)])?;
                cursor.jump(earlier.zxid);
                misses = Misses::default();
                continue;
            };

            let limit = cursor.limit;
            let end = self.list(&client, &mut cursor, &mut visit).await;
            connector::close(&client).await;
            interruptions = if cursor.limit < limit { 0 } else { interruptions + 1 };
            let end = match end? {
                Ok(end) => end,
                Err(Interruption::Dropped) if interruptions < INTERRUPTIONS_MAX => continue,
                Err(interruption) => End::Failed(interruption.to_string()),
            };
            if let End::Edge(Edge { begins, .. }) = end {
                if since.is_some_and(|since| since.includes(begins.zxid, begins.time_ms)) {
                    return Ok(());
                }
                if begins.zxid < cursor.selection.through {
                    cursor.jump(begins.zxid);
                    misses = Misses::default();
                }
            }
            if misses.note(replica, end, path)? {
                return Ok(());
            }
            interruptions = 0;
        }
    }

    /// Lists what one replica has.
    async fn list(
        &mut self,
        client: &Client,
        cursor: &mut Cursor,
        visit: &mut impl FnMut(&[Entry<'_>]) -> Result<(), Failure>,
    ) -> Result<Result<End, Interruption>, Failure> {
        let mut answer = Answer::new(client, &Query::Changes(cursor.selection.clone()));
        cursor.received = 0;
        let mut is_restricted = false;
        loop {
            let records = match answer.next_records().await {
                Ok(records) => records,
                Err(interruption) => return Ok(Err(interruption)),
            };
            let (mut changes, mut end) = (Vec::new(), None);
            for record in records {
                match record {
                    Record::Restricted if is_restricted => {
                        self.notice = Some(NOTICE_OF_OPEN_ZNODES)
                    }
                    Record::Restricted => {
                        is_restricted = true;
                        self.notice.get_or_insert(NOTICE);
                    }
                    Record::Change(mut change) if cursor.advance(change.point.zxid) => {
                        change.path = self.connector.path_in_chroot(&change.path).into();
                        changes.push(*change);
                    }
                    Record::End(last) => end = Some(last),
                    _ => {}
                }
            }

            if !changes.is_empty() {
                self.find_logins(&changes).await;
                let entries = changes.iter().map(|change| {
                    let logins =
                        self.logins.get(&(change.sender.server, change.sender.ticket.session));
                    Entry::Change(change, logins.and_then(|logins| change.sender.login(logins)))
                });
                visit(&entries.collect::<Vec<_>>())?;
            }
            if let Some(end) = (cursor.limit == 0).then_some(End::Complete).or(end) {
                return Ok(Ok(end));
            }
        }
    }

    /// Asks the replicas through which the changes have come who has sent them.
    async fn find_logins(&mut self, changes: &[Change]) {
        let mut earlier = std::mem::take(&mut self.logins);
        let mut tickets = HashMap::<u8, Vec<_>>::new();
        for sender in changes.iter().map(|change| &change.sender) {
            let key = (sender.server, sender.ticket.session);
            self.logins.entry(key).or_insert_with(|| {
                earlier.remove(&key).unwrap_or_else(|| {
                    if key.1 != SessionId(0) {
                        tickets.entry(sender.server).or_default().push(sender.ticket);
                    }
                    Vec::new()
                })
            });
        }
        for (server, tickets) in tickets {
            for record in self.replicas.ask(server, &Query::Logins(tickets)).await {
                if let Record::Logins(session, logins) = record {
                    self.logins.insert((server, session), logins);
                }
            }
        }
    }

    /// Like [`state`](Self::state), but fails if the top did not exist. Paths are the user's.
    pub async fn existing(
        &mut self,
        path: &str,
        at: Moment,
        extent: Extent,
    ) -> Result<Vec<PastZnode>, Failure> {
        let mut znodes = self.state(path, at, extent).await?.znodes;
        if znodes.is_empty() {
            return Err(Failure::failed(format!("{path}: did not exist at {at}")));
        }
        for znode in &mut znodes {
            znode.path = self.connector.path_in_chroot(&znode.path).into();
        }
        Ok(znodes)
    }

    /// Returns a znode or a subtree as it was.
    pub async fn state(&mut self, path: &str, at: Moment, extent: Extent) -> Result<Past, Failure> {
        let query = Query::State { top: self.connector.path_from_root(path), at, extent };
        let mut misses = Misses::default();
        while let Some((replica, client)) = self.replicas.next(&misses.asked).await? {
            let answer = Answer::new(&client, &query).all().await;
            connector::close(&client).await;
            let (records, end) =
                answer.unwrap_or_else(|why| (Vec::new(), End::Failed(why.to_string())));
            if misses.note(replica, end, path)? {
                let mut past = Past::default();
                for record in records {
                    match record {
                        Record::Znode(znode) => past.znodes.push(znode),
                        Record::Locked(file) => drop(past.locked.insert(file)),
                        _ => {}
                    }
                }
                return Ok(past);
            }
        }

        Err(Failure::failed(match misses.common_edge(path)? {
            Edge { begins, earlier: Some(earlier) } => format!("{path}: {}", gap(earlier, begins)),
            Edge { begins, earlier: None } => {
                format!("{path}: {at} is before the history, which begins at {begins}")
            }
        }))
    }
}

pub fn gap(earlier: Point, later: Point) -> String {
    format!("gap: no server that answers has the history between {earlier}, and {later}")
}
