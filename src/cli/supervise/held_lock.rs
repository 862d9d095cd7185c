//! Acquires a lock and runs a command while holding it: the common part of `znode lock` and `znode
//! elect`.
//!
//! The queue is [`LockQueue`]. While the command runs, [`HeldLock`] renews the lease of its
//! [`Watchdog`], which ends the command before the session can expire.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use znodefs::client::{Client, Error};
use znodefs::recipe::lock::{self, LockError};
use znodefs::recipe::{EventHub, LockMode, LockQueue};
use znodefs::{ErrorCode, Zxid};

use super::child::{ChildCommand, ChildExit, CommandLine};
use super::lease::Lease;
use super::signals::Signals;
use super::sleep_until;
use super::watchdog::{Escalation, Watchdog, boot_time};
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::tree::locks::place;

/// Extra time after the deadline for the last answer to arrive.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

pub struct LockAttempt<'a> {
    pub connector: &'a Connector<'a>,
    pub path: &'a str,
    pub mode: LockMode,
    pub limit: usize,
    /// Shown to users who ask who holds the lock.
    pub identifier: String,
    /// How long to wait; zero makes one attempt, `None` waits without limit.
    pub max_wait: Option<Duration>,
}

pub enum Acquisition {
    Acquired(Box<HeldLock>),
    /// The wait is over; the message says why the lock is not available.
    Unavailable(String),
    Interrupted(Signal),
}

/// A lock that is held as long as its session lives.
pub struct HeldLock {
    client: Client,
    hub: EventHub,
    path: String,
    /// Our znode in the lock's queue.
    contender: String,
    /// Increases from holder to holder, so that a resource can reject a former holder that has not
    /// yet noticed the loss of its lock.
    fencing_zxid: Zxid,
    /// The first lease; [`HeldLock::renew_until_lost`] renews it.
    lease: Lease,
}

pub struct CommandResult {
    pub exit: ChildExit,
    /// The command was ended because the lock was lost, or was about to be.
    pub lock_lost: bool,
}

impl LockAttempt<'_> {
    /// Waits for the lock. With `reacquire`, it was held before and lost in an outage, so this
    /// retries until a server answers.
    pub async fn acquire(
        &self,
        reacquire: bool,
        signals: &mut Signals,
    ) -> Result<Acquisition, Failure> {
        let deadline = self.max_wait.map(|max_wait| Instant::now() + max_wait);
        let give_up_at = deadline.map(|deadline| deadline + ANSWER_GRACE);
        let mut client = None;
        let acquisition = tokio::select! {
            acquisition = self.wait_in_queue(reacquire, deadline, &mut client) => acquisition,
            signal = signals.next_terminating() => Ok(Acquisition::Interrupted(signal)),
            () = sleep_until(give_up_at), if give_up_at.is_some() => {
                let waited = self.max_wait.unwrap_or_default().as_secs_f64();
                let message = format!("{}: no server answered within {waited} s", self.path);
                Ok(Acquisition::Unavailable(message))
            }
        };
        let is_acquired = matches!(acquisition, Ok(Acquisition::Acquired(_)));
        if let Some(client) = client.filter(|_| !is_acquired) {
            close(&client).await;
        }
        acquisition
    }

    /// Waits in the queue, and rejoins it after every lost session. `current_client` lets the
    /// caller close the session when it cancels this.
    async fn wait_in_queue(
        &self,
        mut reacquire: bool,
        deadline: Option<Instant>,
        current_client: &mut Option<Client>,
    ) -> Result<Acquisition, Failure> {
        loop {
            let hub = EventHub::new();
            if let Some(old) = current_client.take() {
                close(&old).await;
            }
            let client = match reacquire {
                false => self.connector.open(hub.clone(), false).await?,
                true => self.connector.reopen(hub.clone()).await?,
            };
            // The queue finds a contender whose creation was not confirmed.
            client.abandon_writes_on_slow_servers();
            reacquire = true;
            *current_client = Some(client.clone());
            let held = match place::objection(&client, self.path).await {
                Ok(None) => self.wait_in_session(client, hub, deadline).await,
                Ok(Some(objection)) => return Err(Failure::failed(objection)),
                Err(error) => Err(error.into()),
            };
            match held {
                Ok(held) => return Ok(Acquisition::Acquired(Box::new(held))),
                Err(LockError::Held { holder, .. }) => {
                    return Ok(Acquisition::Unavailable(format!(
                        "{}: held by {holder}",
                        self.path
                    )));
                }
                Err(LockError::Client(error)) => {
                    if !error.is_outage() || self.max_wait == Some(Duration::ZERO) {
                        return Err(Failure::operation(self.path, error, |_| None));
                    }
                    print_message(&format!(
                        "{}: lost place in queue: {error}; rejoining the queue",
                        self.path
                    ));
                }
                Err(error @ LockError::ContenderDeleted { .. }) => {
                    return Err(Failure::failed(error.to_string()));
                }
            }
        }
    }

    async fn wait_in_session(
        &self,
        client: Client,
        hub: EventHub,
        deadline: Option<Instant>,
    ) -> Result<HeldLock, LockError> {
        let (path, identifier) = (self.path.to_string(), self.identifier.clone());
        let queue = LockQueue::new(client.clone(), hub.clone(), path.clone(), identifier);
        let ticket = queue.with_limit(self.limit).acquire(self.mode, sleep_until(deadline)).await?;
        let confirmed_at = boot_time();
        let Some(stat) = lock::confirm(&client, &ticket.contender).await? else {
            return Err(LockError::ContenderDeleted { path });
        };
        let lease = Lease::new(confirmed_at, client.negotiated_timeout());
        let (contender, fencing_zxid) = (ticket.contender, stat.czxid);
        Ok(HeldLock { client, hub, path, contender, fencing_zxid, lease })
    }
}

impl HeldLock {
    fn environment(&self) -> [(&'static str, String); 3] {
        [
            ("ZNODE_LOCK_PATH", self.path.clone()),
            ("ZNODE_LOCK_CONTENDER", self.contender.clone()),
            ("ZNODE_LOCK_ZXID", self.fencing_zxid.0.to_string()),
        ]
    }

    /// Runs a command and releases the lock after the command and everything it started have
    /// exited; with `main_process_only`, as soon as the command itself has.
    pub async fn run(
        self,
        connector: &Connector<'_>,
        command: &[OsString],
        main_process_only: bool,
        signals: &mut Signals,
    ) -> Result<CommandResult, Failure> {
        let result = self.run_command(connector, command, main_process_only, signals).await;
        close(&self.client).await;
        result
    }

    async fn run_command(
        &self,
        connector: &Connector<'_>,
        command: &[OsString],
        main_process_only: bool,
        signals: &mut Signals,
    ) -> Result<CommandResult, Failure> {
        let mut environment = connector.environment();
        environment.extend(self.environment());
        let mut child = ChildCommand::start(&CommandLine {
            command,
            environment,
            death_signal: Signal::SIGKILL,
        })?;
        let watchdog = Watchdog::start(child.processes().clone(), self.lease)
            .map_err(|error| Failure::failed(format!("cannot start watchdog: {error}")))?;
        let watchdog = Arc::new(watchdog);
        child.set_watchdog(watchdog.clone());
        let (mut is_lost, mut reported) = (false, Escalation::None);
        let loss = self.renew_until_lost(&watchdog);
        tokio::pin!(loss);
        let exit = loop {
            tokio::select! {
                exit = child.wait(signals, main_process_only) => break exit,
                reason = &mut loss, if !is_lost => {
                    watchdog.kill();
                    is_lost = true;
                    let path = &self.path;
                    print_message(&format!("{path}: lock lost: {reason}; killing the command"));
                }
                () = watchdog.escalated() => self.report(&watchdog, &mut reported, is_lost),
            }
        };
        self.report(&watchdog, &mut reported, is_lost);
        let exit =
            exit.map_err(|error| Failure::failed(format!("cannot wait for the command: {error}")))?;
        Ok(CommandResult { exit, lock_lost: is_lost || reported != Escalation::None })
    }

    /// Renews the lease as long as the lock is held; returns the reason for its loss.
    async fn renew_until_lost(&self, watchdog: &Watchdog) -> String {
        let contender = self.contender.as_str();
        let mut states = self.client.state_changes();
        loop {
            let deletion = self.hub.next_event(contender);
            let confirmed_at = boot_time();
            let timeout = self.client.negotiated_timeout();
            let confirmation = tokio::select! {
                confirmation = lock::confirm(&self.client, contender) => confirmation,
                // The client may have reconnected: a request sent now gives a longer lease.
                _ = states.changed() => continue,
            };
            match confirmation {
                Ok(Some(_)) => watchdog.renew(Lease::new(confirmed_at, timeout)),
                Ok(None) => return format!("another client deleted {contender}"),
                Err(error @ (Error::SessionExpired | Error::Closed | Error::AuthFailed { .. })) => {
                    return error.to_string();
                }
                // The watchdog ends the command, unless the access returns within the lease.
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => {
                    let refusal = Failure::operation(&self.path, error, |_| None);
                    print_message(&format!("cannot renew the lock: {}", refusal.message()));
                }
                Err(error) => tracing::info!(path = %self.path, %error, "cannot renew lease"),
            }
            let pause = Lease::renewal_interval(timeout);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                _ = states.changed() => {}
                _ = deletion => {}
            }
        }
    }

    /// Reports each step of the watchdog once, unless the loss of the lock is already reported.
    fn report(&self, watchdog: &Watchdog, reported: &mut Escalation, is_lost: bool) {
        let escalation = watchdog.escalation();
        if is_lost || escalation == *reported {
            return;
        }
        *reported = escalation;
        let reason = format!("{}: no answer from the servers, the session may expire", self.path);
        match escalation {
            Escalation::Terminated => {
                let left = watchdog.lease().kill_at().saturating_sub(boot_time()).as_secs_f64();
                print_message(&format!(
                    "{reason}: sent SIGTERM to the command, SIGKILL follows in {left:.1} s"
                ));
            }
            Escalation::Killed => print_message(&format!("{reason}: killing the command")),
            Escalation::None => {}
        }
    }
}

/// Returns the default identifier `HOST:PID:PROGRAM`. It leaves out the arguments, since any client
/// can read it and they may contain passwords.
pub fn default_identifier(command: &[OsString]) -> String {
    let host = nix::sys::utsname::uname()
        .map_or_else(|_| "localhost".into(), |name| name.nodename().to_string_lossy().into_owned());
    let program = command.first().and_then(|program| Path::new(program).file_name());
    let program = program.unwrap_or_default().to_string_lossy();
    format!("{host}:{}:{program}", std::process::id())
}
