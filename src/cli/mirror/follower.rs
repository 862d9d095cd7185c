//! Drives the mirror: waits for a server, checks its tree, and runs one [`Plan`] after another.
//!
//! The mirror recovers from every problem by starting a new plan. That includes a lost connection,
//! a failed write, a missing znode, a new certificate, and servers that do not report changed ACLs.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use znodefs_client::Error;
use znodefs_wire::{ErrorCode, EventType, SessionId, WatchedEvent};

use super::copy::how_to_accept;
use super::disk::{Disk, Order, thread_ended};
use super::entry::Viewer;
use super::plan::{Halt, Plan};
use super::session::{Input, Session};
use super::source::Source;
use super::status::Status;
use crate::cli::failure::{Failure, key_note};
use crate::cli::supervise::sleep_until;

/// How long an outage lasts before it is reported, and how often its reason is updated.
const OUTAGE_CHECK: Duration = Duration::from_secs(1);
/// The time between attempts while the tree cannot be mirrored, or the disk refuses a step.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// The time between comparisons with servers that do not report changed ACLs.
const ACL_PAUSE: Duration = Duration::from_secs(60);
/// The time after a change at which such servers are asked for the ACL again: `cp -p` and `install`
/// set the mode after they have written.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// A pause lasts at least this many times as long as the comparison before it.
const PAUSE_FACTOR: u32 = 20;
/// How long the disk may make no progress before the copy counts as behind.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many plans in a row that end during their comparison, the copy counts as behind.
const UNFINISHED_MAX: u32 = 3;

pub struct Settings {
    /// The mirrored znode from the real root, and whether it is the root of the connect string.
    pub top: String,
    pub is_root: bool,
    pub directory: PathBuf,
    /// Without identities, which the session has.
    pub viewer: Viewer,
    /// Whether to end after the first comparison.
    pub once: bool,
    /// How long to wait for the first server.
    pub connect_timeout: Option<Duration>,
    /// Whether the mirror may create znodes of its own.
    pub may_write: bool,
}

/// Why a plan has ended.
enum Stop {
    /// The time for the next comparison has come.
    Due,
    /// The next plan starts as soon as a server answers.
    Again,
    /// The tree cannot be mirrored for this reason.
    Blocked(String),
    /// The comparison of `--once` is published, except for these problems.
    Done(Vec<String>),
    Fatal(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        match error.code() {
            None if error.is_outage() || matches!(error, Error::AuthFailed { .. }) => Stop::Again,
            None => Stop::Blocked(error.to_string()),
            Some(code) => Halt::Failed(code).into(),
        }
    }
}

impl From<Halt> for Stop {
    fn from(halt: Halt) -> Stop {
        Stop::Blocked(match halt {
            Halt::Replaced | Halt::Failed(ErrorCode::SessionExpired | ErrorCode::SessionMoved) => {
                return Stop::Again;
            }
            Halt::Missing => "the znode does not exist".into(),
            Halt::Denied => {
                format!("this host may not read the znode (see 'znode access'){}", key_note())
            }
            Halt::Link => "the znode is a symbolic link (mirror its directory)".into(),
            Halt::Failed(ErrorCode::Unimplemented) => {
                "'znode mirror' requires ZooKeeper 3.6 or newer".into()
            }
            Halt::Failed(code) => format!("the server rejected a request: {code}"),
        })
    }
}

/// A plan with its requests and times.
struct Run {
    plan: Plan,
    /// The IDs of the requests in flight.
    requests: VecDeque<u64>,
    reports_acls: bool,
    /// The changed znodes whose ACL is read again, each with its time.
    rechecks: VecDeque<(Instant, String)>,
    started: Instant,
    /// The progress of the disk at which the comparison is published.
    published_at: Option<u64>,
    /// When it was published, and how long that took.
    compared: Option<(Instant, Duration)>,
    /// Since when the disk has had problems, and since when it has had work without progress.
    failing_since: Option<Instant>,
    busy_since: Option<Instant>,
}

impl Run {
    fn event(&mut self, event: WatchedEvent) {
        self.plan.event(&event);
        if !self.reports_acls && event.event_type != EventType::NodeDeleted {
            self.rechecks.push_back((Instant::now() + RECHECK_PAUSE, event.path));
        }
    }

    fn recheck(&mut self) {
        let now = Instant::now();
        while let Some((_, znode)) = self.rechecks.pop_front_if(|(time, _)| *time <= now) {
            self.plan.recheck(&znode);
        }
    }

    /// Returns when to begin the next comparison.
    fn end(&self) -> Option<Instant> {
        let (at, took) = self.compared?;
        let after = |start: Instant, pause: Duration| start + pause.max(took * PAUSE_FACTOR);
        let retry = self.failing_since.map(|since| after(since.max(at), RETRY_PAUSE));
        retry.into_iter().chain((!self.reports_acls).then(|| after(at, ACL_PAUSE))).min()
    }
}

pub struct Follower<'a> {
    pub settings: Settings,
    pub session: Session,
    pub disk: &'a Disk,
    pub status: Status,
    /// The tree that the copy shows.
    pub source: Option<Source>,
    /// The last session in which the tree was that one. No session moves to another tree.
    pub trusted: Option<SessionId>,
    /// The number of plans that have ended since a comparison was last published.
    pub ended_plans: u32,
}

impl Follower<'_> {
    /// Keeps the copy up to date. With `once`, returns the problems that remain after one
    /// comparison.
    pub async fn run(&mut self) -> Result<Vec<String>, Failure> {
        let mut has_missed_events = true;
        loop {
            if let Some(problem) = self.connect().await? {
                return Ok(vec![problem]);
            }
            self.status.note_connected(&self.session.client);
            let Err(stop) = self.follow(has_missed_events).await;
            has_missed_events = !matches!(stop, Stop::Due);
            match stop {
                Stop::Due => {}
                Stop::Again if self.ended_plans < UNFINISHED_MAX => self.ended_plans += 1,
                Stop::Again => {
                    let problem = "comparisons keep being interrupted".to_string();
                    self.status.set(&self.session.client, problem.into());
                }
                Stop::Blocked(problem) if self.settings.once => return Ok(vec![problem]),
                Stop::Blocked(problem) => {
                    self.status.set(&self.session.client, problem.into());
                    self.pause().await;
                }
                Stop::Done(problems) => return Ok(problems),
                Stop::Fatal(failure) => return Err(failure),
            }
            self.session.note_connected();
        }
    }

    /// Waits for a server. Returns the reason if the settings say to give up.
    async fn connect(&mut self) -> Result<Option<String>, Failure> {
        let deadline = self.settings.connect_timeout.take().map(|limit| Instant::now() + limit);
        loop {
            if self.session.identity.adopt() {
                self.session.replace_client()?;
                self.status
                    .set(&self.session.client, "the host has a new certificate".to_string().into());
            }
            let left = deadline.map_or(Duration::MAX, |deadline| deadline - Instant::now());
            let Some(outage) = self.session.connect(left.min(OUTAGE_CHECK)).await? else {
                return Ok(None);
            };
            if left <= OUTAGE_CHECK || self.settings.once && outage.is_rejection {
                return Ok(Some(outage.reason));
            }
            self.status.set(&self.session.client, outage.reason.into());
        }
    }

    /// Waits until the next attempt, or until the mirrored znode or the connection changes.
    async fn pause(&mut self) {
        let changed = async {
            while let Some(input) = self.session.inputs.recv().await {
                match input {
                    Input::Event(event) if event.path == self.settings.top => return,
                    Input::State => return,
                    Input::Event(_) | Input::Reply { .. } => {}
                }
            }
        };
        let _ = tokio::time::timeout(RETRY_PAUSE, changed).await;
    }

    /// Runs one plan.
    async fn follow(&mut self, has_missed_events: bool) -> Result<!, Stop> {
        let started = Instant::now();
        let reports_acls = self.session.watch(&self.settings.top).await?;
        let (reply, survey) = oneshot::channel();
        self.disk.send(Order::Survey(self.check_tree().await?, reply));
        let entries = survey.await.map_err(thread_ended).flatten().map_err(Stop::Fatal)?;
        // The client may have connected with a newer certificate, which decides the modes.
        if self.session.identity.is_outdated() {
            return Err(Stop::Again);
        }
        let Settings { top, is_root, viewer, .. } = &self.settings;
        let mut run = Run {
            plan: Plan::new(
                top,
                *is_root,
                Viewer { identities: self.session.identity.proved(), ..viewer.clone() },
                entries,
                has_missed_events,
            ),
            requests: VecDeque::new(),
            reports_acls,
            rechecks: VecDeque::new(),
            started,
            published_at: None,
            compared: None,
            failing_since: None,
            busy_since: None,
        };
        let mut progress = self.disk.progress.clone();
        loop {
            self.send_all(&mut run);
            let stalled_at = run.busy_since.map(|since| since + DISK_TIMEOUT);
            tokio::select! {
                input = self.session.inputs.recv() => {
                    self.handle(&mut run, input.ok_or(Stop::Again)?)?;
                    while let Ok(input) = self.session.inputs.try_recv() {
                        self.handle(&mut run, input)?;
                    }
                }
                changed = progress.changed() => {
                    changed.map_err(thread_ended).map_err(Stop::Fatal)?;
                    self.note_progress(&mut run)?;
                }
                () = sleep_until(run.rechecks.front().map(|(time, _)| *time)) => run.recheck(),
                () = self.session.identity.outdated() => return Err(Stop::Again),
                () = sleep_until(run.end()) => return Err(Stop::Due),
                () = sleep_until(stalled_at) => {
                    run.busy_since = None;
                    self.status.set(&self.session.client, "the disk does not answer".to_string().into());
                }
            }
        }
    }

    /// Returns the source to store, if the servers have the tree of the copy.
    async fn check_tree(&mut self) -> Result<Source, Stop> {
        let top = &self.settings.top;
        let session = self.session.client.session_id();
        let (mut witnesses, is_marked) = self.session.witnesses(top).await?;
        let is_same = self.source.as_ref().is_none_or(|source| source.accepts(&witnesses));
        let exists = self.session.exists(top).await?;
        if !is_same && self.trusted != Some(session) {
            let remedy = how_to_accept(&self.settings.directory);
            let missing = if exists { "" } else { "the znode does not exist, and " };
            return Err(Stop::Blocked(format!(
                "{missing}the servers have another tree than the one that was copied ({remedy})"
            )));
        }
        if !exists {
            return Err(Halt::Missing.into());
        }
        if !is_marked && self.settings.may_write && self.trusted != Some(session) {
            self.session.mark_tree().await?;
            (witnesses, _) = self.session.witnesses(top).await?;
        }
        // The client may have connected to other servers between two requests.
        if self.session.client.session_id() != session {
            return Err(Stop::Again);
        }
        self.trusted = Some(session);
        Ok(self.source.insert(Source { path: top.clone(), witnesses }).clone())
    }

    fn handle(&mut self, run: &mut Run, input: Input) -> Result<(), Stop> {
        match input {
            Input::Event(event) => run.event(event),
            // Nothing is removed because an outdated certificate lacks access.
            Input::Reply { result: Err(ErrorCode::NoAuth), .. }
                if self.session.identity.is_outdated() =>
            {
                return Err(Stop::Again);
            }
            Input::Reply { request_id, zxid, result } => {
                if run.requests.pop_front_if(|id| *id == request_id).is_some() {
                    run.plan.reply(zxid, result)?;
                }
            }
            Input::State => return Err(Stop::Again),
        }
        Ok(())
    }

    /// Passes the output of the plan to the disk and to the server.
    fn send_all(&self, run: &mut Run) {
        if self.settings.once && run.published_at.is_some() {
            return;
        }
        for staging in run.plan.take_staging() {
            self.disk.send(Order::Stage(staging));
        }
        let steps = run.plan.take_steps();
        if !steps.is_empty() {
            self.disk.send(Order::Publish(steps));
        }
        if run.published_at.is_none() && run.plan.is_compared() {
            run.published_at = Some(self.disk.send(Order::NoteCompared));
        }
        if self.disk.backlog() > 0 {
            run.busy_since.get_or_insert_with(Instant::now);
        }
        let room = self.disk.room();
        while let Some(request) = run.plan.next_request(room) {
            // The reply arrives as an input, in order with the events.
            run.requests.push_back(self.session.client.submit(&request).request_id());
        }
    }

    fn note_progress(&mut self, run: &mut Run) -> Result<(), Stop> {
        run.busy_since = None;
        let (done, problems) = {
            let progress = self.disk.progress.borrow();
            (progress.done, progress.problems.clone())
        };
        if run.published_at.is_none_or(|published_at| done < published_at) {
            return Ok(());
        }
        self.ended_plans = 0;
        if self.settings.once {
            return Err(if problems.has_skipped {
                Stop::Again
            } else {
                Stop::Done(problems.lines)
            });
        }
        let now = Instant::now();
        run.compared.get_or_insert((now, now - run.started));
        run.failing_since = problems.summary.is_some().then(|| run.failing_since.unwrap_or(now));
        self.status.set(&self.session.client, problems);
        if self.disk.is_complete() {
            self.status.note_complete();
        }
        Ok(())
    }
}
