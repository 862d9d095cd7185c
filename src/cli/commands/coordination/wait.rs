//! `znode wait`: waits until a znode meets a condition.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use znodefs::client::{Client, Error, Operations, SessionState};
use znodefs::recipe::EventHub;

use crate::cli::arguments::{parse_path, parse_wait};
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::tree::if_exists;

/// Wait until a znode exists, is deleted or has a value
///
/// Returns at once if the condition is met already. Continues to wait through lost connections and
/// expired sessions.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode wait /app/ready --exists
  znode wait -w 30 /app/lock --gone || exit      give up after 30 s
  znode wait /app/state --value done
  znode wait /app/workers --children 3           wait for at least three workers
  znode wait /app/workers --childless            wait until all workers have left

Exit status: 0 if the condition is met; 1 if it is not met within SECS, or on failure; 2 on usage
errors.")]
pub struct WaitCommand {
    #[command(flatten)]
    condition: Condition,
    /// Give up after this time, by default in seconds; 0 checks once
    #[arg(short, long, value_name = "SECS", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Path of the znode
    #[arg(value_parser = parse_path)]
    path: String,
    /// Whether the command line has `--timeout`, which users take for `--wait`.
    #[arg(skip)]
    has_timeout: bool,
}

async fn point_to_wait(timeout: Duration) -> ! {
    tokio::time::sleep(timeout).await;
    let seconds = timeout.as_secs_f64();
    print_message(&format!(
        "still waiting: --timeout is the session timeout (to give up, use --wait {seconds})"
    ));
    std::future::pending().await
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct Condition {
    /// Wait until the znode exists
    #[arg(long)]
    exists: bool,
    /// Wait until the znode does not exist
    #[arg(long)]
    gone: bool,
    /// Wait until the znode exists with this data, with or without a final line break
    #[arg(long, value_name = "V")]
    value: Option<OsString>,
    /// Wait until the znode exists with at least N children
    #[arg(long, value_name = "N")]
    children: Option<u32>,
    /// Wait until the znode has no children or does not exist
    #[arg(long)]
    childless: bool,
}

impl WaitCommand {
    pub fn note_timeout(&mut self, matches: &ArgMatches) {
        self.has_timeout = matches.value_source("timeout") == Some(ValueSource::CommandLine);
    }

    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let hub = EventHub::new();
        let client = connector.open_without_chroot_check(hub.clone(), true).await?;
        let result = match self.wait {
            None => tokio::select! {
                result = self.wait_until_met(&client, &hub) => result,
                never = point_to_wait(connector.options.timeout), if self.has_timeout => match never {},
            },
            Some(Duration::ZERO) => match self.is_met(&client).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(Failure::failed(self.unmet_message())),
                Err(error) => Err(Failure::operation(&self.path, error, |_| None)),
            },
            Some(limit) => {
                let waiting = tokio::time::timeout(limit, self.wait_until_met(&client, &hub)).await;
                waiting.unwrap_or_else(|_| {
                    let seconds = limit.as_secs_f64();
                    Err(Failure::failed(format!("{} after {seconds} s", self.unmet_message())))
                })
            }
        };
        close(&client).await;
        result.map(|()| ExitCode::SUCCESS)
    }

    async fn wait_until_met(&self, client: &Client, hub: &EventHub) -> Result<(), Failure> {
        loop {
            let event = hub.next_event(&self.path);
            match self.is_met(client).await {
                Ok(true) => return Ok(()),
                // The event fails if the session ends. Check again in that case too.
                Ok(false) => _ = event.await,
                Err(error) if error.is_outage() => {
                    let path = &self.path;
                    tracing::info!(%path, %error, "cannot check the condition; retrying");
                    let mut states = client.state_changes();
                    // Cannot fail while the client exists.
                    let _ = states.wait_for(|state| *state == SessionState::Connected).await;
                }
                Err(error) => return Err(Failure::operation(&self.path, error, |_| None)),
            }
        }
    }

    /// Checks the condition and sets watches for changes that may affect it.
    async fn is_met(&self, client: &Client) -> Result<bool, Error> {
        let condition = &self.condition;
        // Set the watch before reading data or children, so that no change is missed.
        let stat = client.exists(&self.path, true);
        if let Some(value) = &condition.value {
            let data = client.get_data(&self.path, false);
            let exists = stat.await?.is_some();
            return Ok(exists
                && if_exists(data.await)?.is_some_and(|(data, _)| {
                    let rest = data.as_deref().unwrap_or_default().strip_prefix(value.as_bytes());
                    matches!(rest, Some(b"" | b"\n"))
                }));
        }
        if condition.children.is_some() || condition.childless {
            let children = client.get_children(&self.path, true);
            stat.await?;
            let count = if_exists(children.await)?.map(|(children, _)| children.len());
            return Ok(match condition.children {
                Some(wanted) => count.is_some_and(|count| count >= wanted as usize),
                None => count.is_none_or(|count| count == 0),
            });
        }
        Ok(stat.await?.is_some() == condition.exists)
    }

    /// Returns the message for an unmet condition.
    fn unmet_message(&self) -> String {
        let condition = &self.condition;
        let state = match &condition.value {
            Some(_) => "does not have the value".to_string(),
            None if condition.exists => "does not exist".to_string(),
            None if condition.gone => "still exists".to_string(),
            None => match condition.children {
                Some(wanted) => format!("does not have {wanted} children"),
                None => "still has children".to_string(),
            },
        };
        format!("{}: {state}", self.path)
    }
}
