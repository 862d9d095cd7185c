//! `znode elect`: runs a command while leading, or prints the current leader.

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use znodefs::client::{Client, Error, Operations};
use znodefs::path;
use znodefs::recipe::contender;
use znodefs::recipe::lock::{identifier, watch_if_exists};
use znodefs::recipe::{EventHub, LockMode};

use crate::cli::arguments::parse_path_below_root;
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::print_line;
use crate::cli::supervise::held_lock::{Acquisition, LockAttempt, default_identifier};
use crate::cli::supervise::signals::{self, Signals};
use crate::cli::tree::if_exists;

/// Run a command while leading, or print the current leader
///
/// All candidates use the same PATH. The first one in the queue leads; when its command exits, the
/// next one takes over. Signals and outages are handled as by znode lock, except that a candidate
/// whose session is lost rejoins the election and runs the command again when it leads again. When
/// the command exits by itself, the candidate leaves the election.
///
/// The Election recipe of kazoo uses the same queue.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode elect /services/scheduler scheduler --config /etc/scheduler
  znode elect --name \"$HOSTNAME\" /services/scheduler scheduler
  znode elect --observe /services/scheduler         print the leader now and after each change
  znode elect --observe --once /services/scheduler  print the leader and exit
  znode elect --observe /services/scheduler | while read -r leader; do echo \"now: $leader\"; done

With --observe, prints the leader's name, or an empty line if there is none. With --observe --once,
exits with 1 if there is no leader.

Environment of the command, as for znode lock: ZNODE_LOCK_PATH, ZNODE_LOCK_CONTENDER,
ZNODE_LOCK_ZXID (a fencing token that increases from leader to leader), ZNODE_SERVERS.

Exit status: that of the command, or 128 + N if signal N killed it; 69 if the command cannot be run;
1 on other failures; 2 on usage errors.")]
pub struct ElectCommand {
    /// Print the leader's name now and after each change, without being a candidate
    #[arg(long, conflicts_with_all = ["command", "name"])]
    observe: bool,
    /// With --observe: print the current leader and exit
    #[arg(long, requires = "observe", conflicts_with_all = ["command", "name"])]
    once: bool,
    /// Name shown to observers [default: HOST:PID:PROGRAM]
    #[arg(long)]
    name: Option<String>,
    /// Znode of the election
    #[arg(value_parser = parse_path_below_root)]
    path: String,
    /// Command and arguments, run without a shell
    #[arg(required_unless_present = "observe", trailing_var_arg = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl ElectCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        if self.observe {
            return self.observe(connector).await;
        }
        let mut signals = Signals::catch()?;
        let request = LockAttempt {
            connector,
            path: &self.path,
            mode: LockMode::Exclusive,
            limit: 1,
            identifier: self.name.clone().unwrap_or_else(|| default_identifier(&self.command)),
            max_wait: None,
        };
        let mut reacquire = false;
        loop {
            let lock = match request.acquire(reacquire, &mut signals).await? {
                Acquisition::Acquired(lock) => lock,
                Acquisition::Unavailable(message) => return Err(Failure::failed(message)),
                Acquisition::Interrupted(signal) => return Ok(signals::die_of(signal)),
            };
            let result = lock.run(connector, &self.command, false, &mut signals).await?;
            if !result.lock_lost {
                return Ok(result.exit.propagate());
            }
            reacquire = true;
            print_message(&format!("{}: lost leadership; rejoining the election", self.path));
        }
    }

    async fn observe(&self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let hub = EventHub::new();
        let client = connector.open(hub.clone(), true).await?;
        if self.once {
            let leader = self.leader(&client).await;
            close(&client).await;
            return match leader.map_err(|error| Failure::operation(&self.path, error, |_| None))? {
                Some(leader) => {
                    print_line(&mut std::io::stdout(), leader)?;
                    Ok(ExitCode::SUCCESS)
                }
                None => Err(Failure::failed(format!("{}: no leader", self.path))),
            };
        }
        let mut printed: Option<String> = None;
        let observing = async {
            loop {
                match self.observe_once(&client, &hub, &mut printed).await {
                    Err(ObserveError::Client(error)) if error.is_outage() => {
                        let path = &self.path;
                        tracing::info!(%path, %error, "cannot read the leader; retrying");
                    }
                    Err(ObserveError::Client(error)) => {
                        return Failure::operation(&self.path, error, |_| None);
                    }
                    Err(ObserveError::Output(error)) => return Failure::from(error),
                    Ok(()) => {}
                }
            }
        };
        let failure = tokio::select! {
            failure = observing => failure,
            () = crate::cli::output::reader_closed() => Failure::OutputClosed,
        };
        close(&client).await;
        Err(failure)
    }

    /// Returns the current leader's name after a sync with the leading server.
    async fn leader(&self, client: &Client) -> Result<Option<String>, Error> {
        client.sync(&self.path).await?;
        loop {
            let listed = if_exists(client.get_children(&self.path, false).await)?;
            let Some((children, _)) = listed else { return Ok(None) };
            let queue = contender::queue(children.iter().map(String::as_str));
            let Some(leader) = queue.first() else { return Ok(None) };
            // If the leader has left since, read the queue again.
            if client.exists(&path::join(&self.path, leader.name), false).await?.is_some() {
                return Ok(Some(identifier(client, &self.path, leader).await));
            }
        }
    }

    /// Prints the leader unless `printed` already has it, and waits until it may have changed.
    async fn observe_once(
        &self,
        client: &Client,
        hub: &EventHub,
        printed: &mut Option<String>,
    ) -> Result<(), ObserveError> {
        let queue_changed = hub.next_event(&self.path);
        let listed = if_exists(client.get_children(&self.path, false).await)?;
        let queue_exists = listed.is_some();
        let (children, _) = listed.unwrap_or_default();
        let queue = contender::queue(children.iter().map(String::as_str));
        let Some(leader) = queue.first() else {
            self.print(String::new(), printed)?;
            // The first candidate to join leads, so watch the whole queue.
            let unchanged = match queue_exists {
                true => if_exists(client.get_children(&self.path, true).await)?.is_some_and(
                    |(now, _)| contender::queue(now.iter().map(String::as_str)).is_empty(),
                ),
                false => client.exists(&self.path, true).await?.is_none(),
            };
            if unchanged {
                let _ = queue_changed.await;
            }
            return Ok(());
        };
        // Watching only the leader's znode avoids an event for every candidate that joins.
        let leader_path = path::join(&self.path, leader.name);
        let leader_changed = hub.next_event(&leader_path);
        if watch_if_exists(client, &leader_path).await?.is_some() {
            self.print(identifier(client, &self.path, leader).await, printed)?;
            let _ = leader_changed.await;
        }
        Ok(())
    }

    fn print(&self, leader: String, printed: &mut Option<String>) -> Result<(), ObserveError> {
        if printed.as_ref() == Some(&leader) {
            return Ok(());
        }
        let mut out = std::io::stdout().lock();
        print_line(&mut out, &leader)?;
        out.flush()?;
        *printed = Some(leader);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum ObserveError {
    #[error(transparent)]
    Client(#[from] Error),
    #[error(transparent)]
    Output(#[from] std::io::Error),
}
