//! Acquires a lock and runs a command while holding it: the common part of `znode lock` and `znode
//! elect`.
//!
//! While the command runs, [`HeldLock`] passes each lease of its [`LockGuard`] to the job's keeper,
//! which ends the command before the session can expire.

use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::sync::Notify;
use tokio::time::Instant;
use znodefs_client::recipe::lease::Renewal;
use znodefs_client::recipe::{
    LockError, LockGuard, LockMode, LockRequest, RecipeError, holder_name,
};
use znodefs_client::{Client, Delivery, Sink};
use znodefs_wire::{ErrorCode, Response};

use super::channel;
use super::child::{ChildCommand, ChildExit, CommandLine, JobLock};
use super::protocol::{Extent, Notice};
use super::signals::Signals;
use super::sleep_until;
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::tree::locks::is_mixed;

/// Extra time after the deadline for the last answer to arrive.
const ANSWER_GRACE: Duration = Duration::from_secs(1);

pub struct LockAttempt<'a> {
    pub connector: &'a Connector<'a>,
    pub path: &'a str,
    pub mode: LockMode,
    pub limit: usize,
    /// Whether a missing znode of the lock is created as a container.
    pub is_container: bool,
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
    path: String,
    guard: LockGuard,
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
        let curator = Arc::new(Notify::new());
        let acquisition = tokio::select! {
            // A listing reaches the sink before it grants the lock.
            biased;
            () = curator.notified() => Err(Failure::failed(format!(
                "{}: Curator also uses this path, and its locks do not wait for those of znode \
                 (give each its own path)",
                self.path
            ))),
            acquisition = self.wait_in_queue(reacquire, deadline, &curator, &mut client) => acquisition,
            signal = signals.next_terminating() => Ok(Acquisition::Interrupted(signal)),
            () = sleep_until(give_up_at), if give_up_at.is_some() => Ok(self.no_answer()),
        };
        let is_acquired = matches!(acquisition, Ok(Acquisition::Acquired(_)));
        if !is_acquired && let Some(client) = client {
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
        curator: &Arc<Notify>,
        current_client: &mut Option<Client>,
    ) -> Result<Acquisition, Failure> {
        loop {
            if let Some(old) = current_client.take() {
                close(&old).await;
            }
            let client = if reacquire {
                self.connector.reopen(look_for_curator(curator.clone())).await?
            } else {
                self.connector.open(look_for_curator(curator.clone()), false).await?
            };
            // The queue finds a contender whose creation was not confirmed.
            client.abandon_writes_on_slow_servers();
            reacquire = true;
            *current_client = Some(client.clone());

            match self.request(&client, deadline).await {
                Ok(guard) => {
                    let held = HeldLock { client, path: self.path.into(), guard };
                    return Ok(Acquisition::Acquired(Box::new(held)));
                }
                Err(held @ RecipeError::Held { .. }) => {
                    return Ok(Acquisition::Unavailable(held.to_string()));
                }
                Err(RecipeError::NoAnswer { .. }) => return Ok(self.no_answer()),
                Err(RecipeError::Client(error)) => {
                    if !error.is_outage() || self.max_wait == Some(Duration::ZERO) {
                        return Err(Failure::operation(self.path, error, |_| None));
                    }
                    print_message(&format!(
                        "{}: lost place in queue: {error}; rejoining the queue",
                        self.path
                    ));
                }
                Err(RecipeError::Deleted { path }) => {
                    return Err(Failure::failed(LockError::ContenderDeleted { path }.to_string()));
                }
                Err(error) => return Err(Failure::failed(error.to_string())),
            }
        }
    }

    fn request(&self, client: &Client, deadline: Option<Instant>) -> LockRequest {
        let request = client.lock(self.path).with_name(&self.identifier);
        let request = match self.mode {
            LockMode::Exclusive => request.with_max_holders(self.limit),
            LockMode::Shared => request.shared(),
        };
        let request = if self.is_container { request.in_container() } else { request };
        match deadline {
            Some(deadline) => request.with_max_wait(deadline - Instant::now()),
            None => request,
        }
    }

    fn no_answer(&self) -> Acquisition {
        let waited = self.max_wait.unwrap_or_default().as_secs_f64();
        Acquisition::Unavailable(format!("{}: no server answered within {waited} s", self.path))
    }
}

/// Returns a sink that notifies `found` if Curator uses the same queue. It reads the listings that the
/// lock requests anyway, which are the only ones of the session.
fn look_for_curator(found: Arc<Notify>) -> impl Sink {
    move |delivery: Delivery<'_>| {
        if let Delivery::Reply { result: Ok(Response::Children { names, .. }), .. } = delivery
            && is_mixed(names.iter().map(String::as_str))
        {
            found.notify_one();
        }
    }
}

impl HeldLock {
    fn environment(&self) -> [(&'static str, String); 3] {
        [
            ("ZNODE_LOCK_PATH", self.path.clone()),
            ("ZNODE_LOCK_CONTENDER", self.guard.contender().into()),
            ("ZNODE_LOCK_ZXID", self.guard.fencing_token().to_string()),
        ]
    }

    /// Runs a job, and releases the lock after it has ended.
    pub async fn run(
        mut self,
        connector: &Connector<'_>,
        command: &[OsString],
        extent: Extent,
        signals: &mut Signals,
    ) -> Result<ChildExit, Failure> {
        let exit = match self.start(connector, command, extent) {
            Ok((mut child, keeper)) => tokio::select! {
                exit = child.wait(signals) => exit,
                never = self.renew(&keeper) => match never {},
            },
            Err(failure) => Err(failure),
        };
        close(&self.client).await;
        exit
    }

    /// Also returns the socket for the notices to the keeper.
    fn start(
        &self,
        connector: &Connector<'_>,
        command: &[OsString],
        extent: Extent,
    ) -> Result<(ChildCommand, OwnedFd), Failure> {
        let (keeper, notices) = channel::pair()
            .map_err(|error| Failure::failed(format!("cannot create a socket: {error}")))?;
        let mut environment = connector.environment();
        environment.extend(self.environment());
        let lock = Some(JobLock { name: self.path.clone(), notices: notices.as_fd(), file: None });
        let line = CommandLine::new(command, extent, Signal::SIGKILL);
        let mut child = ChildCommand::prepare(CommandLine { environment, lock, ..line })?;
        channel::offer(&keeper, &Notice::Confirmed(self.guard.lease().into()));
        child.begin(Vec::new());
        Ok((child, keeper))
    }

    /// Tells the keeper of each lease, and of the loss of the lock.
    async fn renew(&mut self, keeper: &OwnedFd) -> ! {
        let reason = loop {
            match self.guard.next_renewal().await {
                Renewal::Ended(RecipeError::Deleted { .. }) => {
                    break format!("another client deleted {}", self.guard.contender());
                }
                Renewal::Ended(reason) => break reason.to_string(),
                // The keeper ends the command, unless the access returns within the lease.
                Renewal::Failed(error) if error.code() == Some(ErrorCode::NoAuth) => {
                    let refusal = Failure::operation(&self.path, error, |_| None);
                    print_message(&format!("cannot renew the lock: {}", refusal.message()));
                }
                _ => {}
            }
            channel::offer(keeper, &Notice::Confirmed(self.guard.lease().into()));
        };
        channel::offer(keeper, &Notice::Lost(reason));
        std::future::pending().await
    }
}

/// Returns the default identifier `HOST:PID:PROGRAM`.
pub fn default_identifier(command: &[OsString]) -> String {
    holder_name(command.first().map(OsString::as_os_str).unwrap_or_default())
}
