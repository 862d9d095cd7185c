//! Answers a client's [query](znodefs_common::history) from the files of the running replica. Each query has
//! a thread, which shares nothing with those that serve requests except lookups in the tree. It keeps
//! the normal priority: on a busy machine, writes would wait for a slow thread that holds the tree's lock.

use std::cell::Cell;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use znodefs_common::history::{
    Edge, End, Extent, Login, Moment, Point, Query, Record, Refusal, Selection, Ticket,
};
use znodefs_core::rights::Rights;
use znodefs_wire::{SessionId, Zxid, path};

use super::listing::{Listing, Stop};
use super::pipe::{Abandoned, Answer, Pipe};
use super::state::{Access, State};
use super::timeline::{Budget, Found, Timeline, is_future};
use super::viewer::Viewer;
use crate::data_dir::location::Location;
use crate::error::tool::ToolError;
use crate::shared::SharedState;
use crate::shared::clients::{self, ClientRecord};
use crate::shared::connection::Connection;

/// The queries of each kind that a replica answers at a time.
const QUERIES_MAX: usize = 4;
/// The bytes of the subtree that a query may keep in memory.
const MEMORY_MAX: u64 = 128 << 20;
/// The bytes of changes that it may keep besides.
const KEPT_LENGTH_MAX: usize = 32 << 20;
/// How often a client hears from a query that has nothing to report.
const PULSE_MS: u64 = 200;
/// How long the log may take to get what the tree has applied, and how often to look.
const LOG_WAIT: Duration = Duration::from_secs(10);
const LOG_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Asker {
    pub rights: Arc<Rights>,
    pub session_id: SessionId,
    /// The ID of its key, or else its address.
    pub name: String,
    /// When its certificate was issued, in milliseconds since 1970.
    pub issued_ms: Option<i64>,
}

/// A running query's place among the [`QUERIES_MAX`].
struct Slot {
    shared: Arc<SharedState>,
    /// Whether it asks for logins, which a client does during another query; and the asker's name.
    key: (bool, String),
}

impl Slot {
    fn take(shared: &Arc<SharedState>, asker: &Asker, query: &Query) -> Result<Slot, Refusal> {
        let key = (matches!(query, Query::Logins(_)), asker.name.clone());
        let mut running = shared.history_queries.lock();
        if running.contains(&key) {
            return Err(Refusal::Busy);
        }
        if running.iter().filter(|other| other.0 == key.0).count() >= QUERIES_MAX {
            return Err(Refusal::Overloaded);
        }
        running.push(key.clone());
        Ok(Slot { shared: Arc::clone(shared), key })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.shared.history_queries.lock().retain(|other| *other != self.key);
    }
}

/// Starts a query, and returns at once.
pub(crate) fn start(
    shared: &Arc<SharedState>,
    connection: &Arc<Connection>,
    asker: Asker,
    query: Query,
) -> Answer {
    let pipe = Pipe::new(connection);
    let run = Run { shared: Arc::clone(shared), pipe: Arc::clone(&pipe), asker };
    let started = run.admit(&query).and_then(|slot| {
        let work = move || {
            let end = run.answer(&query).unwrap_or_else(|error| run.explain(error));
            // The client may send its next query as soon as it has the end.
            drop(slot);
            finish(&run.pipe, end);
        };
        let thread = std::thread::Builder::new().name("znoded-history".into());
        thread.spawn(work).map_err(|_| Refusal::Overloaded)
    });
    if let Err(refusal) = started {
        finish(&pipe, End::Refused(refusal));
    }
    Answer(pipe)
}

fn finish(pipe: &Pipe, end: End) {
    let _ = pipe.send(&Record::End(end));
    pipe.close();
}

impl From<Abandoned> for ToolError {
    fn from(_: Abandoned) -> ToolError {
        ToolError::Failed("the client has gone".into())
    }
}

struct Run {
    shared: Arc<SharedState>,
    pipe: Arc<Pipe>,
    asker: Asker,
}

impl Run {
    fn sees_everything(&self) -> bool {
        self.asker.rights.may_inspect(self.shared.config.skip_acl)
    }

    fn admit(&self, query: &Query) -> Result<Slot, Refusal> {
        let SharedState { config, clients, database, .. } = &*self.shared;
        let is_closed = config.history_for_superusers_only == Some(true) || clients.is_none();
        if is_closed && !self.sees_everything() {
            return Err(Refusal::SuperusersOnly);
        }
        if let Query::Changes(Selection { top, .. }) | Query::State { top, .. } = query {
            // Even a refusal for its size would tell a service that another's directory exists.
            if path::validate(top).is_err()
                || !self.asker.rights.may_know(&database.tree.read(), self.asker.session_id, top)
            {
                return Err(Refusal::Hidden);
            }
        }
        Slot::take(&self.shared, &self.asker, query)
    }

    fn explain(&self, error: ToolError) -> End {
        match error {
            ToolError::TooLarge => End::Refused(Refusal::TooLarge { mebibytes: MEMORY_MAX >> 20 }),
            ToolError::DataDirectory(reason) if !self.sees_everything() => {
                self.shared.warn_limited(&format!("cannot read the history: {reason}"));
                End::Failed("its history is damaged, or was purged meanwhile".into())
            }
            other => End::Failed(other.to_string()),
        }
    }

    fn answer(&self, query: &Query) -> Result<End, ToolError> {
        if !self.sees_everything() {
            self.pipe.send(&Record::Restricted)?;
        }
        match query {
            Query::Changes(selection) => self.changes(selection),
            Query::State { top, at, extent } => self.state(top, *at, *extent),
            Query::Logins(tickets) => self.logins(tickets),
        }
    }

    fn viewer<'a>(&'a self, top: &'a str) -> Option<Viewer<'a>> {
        let SharedState { config, database, .. } = &*self.shared;
        (!self.sees_everything()).then(|| Viewer {
            rights: &self.asker.rights,
            top,
            database,
            // The clients of an owner-only port can read the replica's files anyway.
            sees_open_znodes: config.only_user.is_some()
                || config.history_for_superusers_only == Some(false),
            has_met_open_znode: Cell::new(false),
        })
    }

    /// Refuses the past of open znodes. This is not a [`Refusal`], since another replica may have
    /// other settings.
    fn refuse_open_znodes(&self) -> End {
        let remedy = if self.shared.config.has_file {
            "to show it to all clients, set history.superusersOnly=false in zoo.cfg"
        } else {
            "run 'znoded history' or 'znoded backup --to' on the replica's directory"
        };
        End::Failed(format!(
            "only superusers see the past of a znode that every client could write ({remedy})"
        ))
    }

    /// Returns the time from which the client sees changes, and whether that is because of its key.
    fn floor_ms(&self) -> Option<(i64, bool)> {
        let SharedState { config, clock, history_since_ms, .. } = &*self.shared;
        let of_key = self.asker.issued_ms.map(|issued_ms| (issued_ms, true));
        // A quiet replica keeps its log for much longer.
        let retained_ms = clock.wall_ms() - config.history_time.as_millis() as i64;
        let retained = config.only_user.is_none().then_some((retained_ms, false));
        let floor = of_key.max(retained).max(Some((*history_since_ms, false)));
        floor.filter(|_| !self.sees_everything())
    }

    fn pulse(&self) -> impl Fn() -> Result<(), ToolError> + use<> {
        let (pipe, clock) = (Arc::clone(&self.pipe), Arc::clone(&self.shared.clock));
        let last_ms = AtomicU64::new(clock.monotonic_ms());
        move || {
            let now_ms = clock.monotonic_ms();
            if now_ms >= last_ms.load(Ordering::Relaxed) + PULSE_MS {
                last_ms.store(now_ms, Ordering::Relaxed);
                pipe.flush()?;
            }
            Ok(())
        }
    }

    /// Returns the history up to the last transaction that the tree has applied, and that zxid.
    fn timeline(&self) -> Result<(Timeline, Zxid), ToolError> {
        let disks = Location::of(&self.shared.config).read_only();
        let applied = self.shared.database.tree.read().last_applied();
        let budget = Budget { memory_max: MEMORY_MAX, pulse: Arc::new(self.pulse()) };
        for _ in 0..LOG_WAIT.div_duration_f32(LOG_PAUSE) as u32 {
            if let Some(timeline) = Timeline::up_to(&disks, applied, &budget)? {
                return Ok((timeline, applied));
            }
            (budget.pulse)()?;
            std::thread::sleep(LOG_PAUSE);
        }
        Err(ToolError::Failed("its log is behind, since its disk is slow".into()))
    }

    fn changes(&self, selection: &Selection) -> Result<End, ToolError> {
        let (timeline, _) = self.timeline()?;
        let position = match timeline.find_changes(selection.through)? {
            Found::In(position, _) => position,
            Found::Missing(edge) => return Ok(End::Edge(edge)),
        };
        let viewer = self.viewer(&selection.top);
        let floor_ms = self.floor_ms();
        let floor = floor_ms.map(|(floor_ms, _)| Moment::Time(floor_ms - 1));
        let listing =
            Listing { selection, viewer: viewer.as_ref(), floor, kept_length_max: KEPT_LENGTH_MAX };
        let key = self.shared.password_key.lock().clone();
        let has_met_open_znode = || viewer.as_ref().is_some_and(|it| it.has_met_open_znode.get());
        let mut has_listed = selection.through != Zxid(i64::MAX);
        let stop = listing.run(&timeline.spans[position], |changes| {
            has_listed = true;
            if has_met_open_znode() {
                self.pipe.send(&Record::Restricted)?;
            }
            for mut change in changes {
                let sender = &mut change.sender;
                if let Some(key) = &key {
                    sender.ticket.proof = key.history_proof(sender.ticket.session);
                }
                sender.reported_host.take_if(|_| !self.asker.rights.may_see_hosts());
                self.pipe.send(&Record::Change(Box::new(change)))?;
            }
            Ok(self.pipe.flush()?)
        })?;

        if has_met_open_znode() {
            let is_last_span = stop.is_some() || position + 1 == timeline.spans.len();
            if !has_listed && is_last_span {
                return Ok(self.refuse_open_znodes());
            }
            self.pipe.send(&Record::Restricted)?;
        }
        Ok(match (stop, floor_ms) {
            // Another replica may have been upgraded earlier, or retain more.
            (Some(Stop::Floor(zxid)), Some((time_ms, false))) => {
                End::Edge(Edge { begins: Point { zxid, time_ms }, earlier: None })
            }
            (Some(_), _) => End::Complete,
            (None, _) if timeline.spans[position].start() == Zxid::ZERO => End::Complete,
            (None, _) => End::Edge(timeline.edge_before(position)?),
        })
    }

    fn state(&self, top: &str, at: Moment, extent: Extent) -> Result<End, ToolError> {
        let (timeline, applied) = self.timeline()?;
        if is_future(at, applied) {
            return Ok(End::Refused(Refusal::Future));
        }
        let (position, zxid) = match timeline.find(at)? {
            Found::In(position, zxid) => (position, zxid.min(applied)),
            Found::Missing(edge) => return Ok(End::Edge(edge)),
        };
        let span = &timeline.spans[position];
        if let Some((time_ms, is_of_key)) = self.floor_ms() {
            // The tree of a zxid has lasted until the next transaction.
            let at_ms = match at {
                Moment::Time(at_ms) => at_ms,
                Moment::Zxid(_) if zxid == applied => i64::MAX,
                Moment::Zxid(_) => span.first_after(zxid)?.map_or(i64::MIN, |next| next.time_ms),
            };
            if at_ms < time_ms && is_of_key {
                return Ok(End::Refused(Refusal::BeforeKey));
            } else if at_ms < time_ms && time_ms > self.shared.history_since_ms {
                let reason = "only superusers see further back than history.retainHours";
                return Ok(End::Failed(reason.into()));
            } else if at_ms < time_ms {
                return Ok(End::Edge(Edge { begins: Point { zxid, time_ms }, earlier: None }));
            }
        }

        let state = State::read(span, zxid, top, extent, &self.shared.database)?;
        let viewer = self.viewer(top);
        match viewer.as_ref().map_or(Ok(Access::Granted), |it| state.access(span, zxid, it))? {
            Access::Granted => {}
            Access::Hidden => return Ok(End::Refused(Refusal::Hidden)),
            Access::Open => return Ok(self.refuse_open_znodes()),
            Access::Unknown => return Ok(End::Edge(timeline.edge_before(position - 1)?)),
        }
        state
            .znodes(viewer.as_ref())
            .try_for_each(|znode| self.pipe.send(&Record::Znode(znode)))?;
        let is_shown = |file: &String| viewer.as_ref().is_none_or(|it| it.has_access_now(file));
        for file in state.locked.into_iter().filter(is_shown) {
            self.pipe.send(&Record::Locked(file))?;
        }
        Ok(End::Complete)
    }

    fn logins(&self, tickets: &[Ticket]) -> Result<End, ToolError> {
        let key = self.shared.password_key.lock().clone();
        let is_valid = |ticket: &&Ticket| {
            key.as_ref().is_some_and(|key| key.verify_history(ticket.session, &ticket.proof))
        };
        let sessions: HashSet<_> = tickets.iter().filter(is_valid).map(|it| it.session).collect();
        let directory = Location::of(&self.shared.config).data_path();
        for (session, records) in clients::find(&directory, &sessions, self.pulse())? {
            let logins = records.into_iter().map(|record| self.shown(record)).collect();
            self.pipe.send(&Record::Logins(session, logins))?;
        }
        Ok(End::Complete)
    }

    /// A service learns the names of other services that write to its directories, but nothing about
    /// hosts.
    fn shown(&self, record: ClientRecord) -> Login {
        let is_of_service = record.is_service;
        let mut login = Login::from(record);
        if !self.asker.rights.may_see_hosts() {
            login.address = None;
            login.users.retain(|_| is_of_service);
        }
        login
    }
}
