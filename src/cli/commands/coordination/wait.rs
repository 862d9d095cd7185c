//! `znode wait`: waits until a znode meets a condition.

use std::process::ExitCode;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use znodefs_client::recipe::EventHub;
use znodefs_client::{Client, Error, Operations, SessionState};

use crate::cli::arguments::parse_path;
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::tree::if_exists;
use crate::cli::watch::condition::{Found, Subject, WaitOptions};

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
    options: WaitOptions,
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

impl WaitCommand {
    pub fn note_timeout(&mut self, matches: &ArgMatches) {
        self.has_timeout = matches.value_source("timeout") == Some(ValueSource::CommandLine);
    }

    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let hub = EventHub::new();
        let client = connector.open_without_chroot_check(hub.clone(), true).await?;
        let result = match self.options.wait {
            None => tokio::select! {
                result = self.wait_until_met(&client, &hub) => result,
                never = point_to_wait(connector.options.timeout), if self.has_timeout => match never {},
            },
            Some(Duration::ZERO) => match self.is_met(&client).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(self.options.unmet(&self.path)),
                Err(error) => Err(Failure::operation(&self.path, error, |_| None)),
            },
            Some(limit) => {
                let waiting = tokio::time::timeout(limit, self.wait_until_met(&client, &hub)).await;
                waiting.unwrap_or_else(|_| Err(self.options.unmet(&self.path)))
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
        let condition = &self.options.condition;
        // Set the watch before reading data or children, so that no change is missed.
        let stat = client.exists(&self.path, true);
        let found = match condition.subject() {
            Subject::Existence => stat.await?.map(|_| Found::Present),
            Subject::Value => {
                let data = client.get_data(&self.path, false);
                let data = if stat.await?.is_some() { if_exists(data.await)? } else { None };
                data.map(|(data, _)| Found::Value(data.unwrap_or_default().into()))
            }
            Subject::Children => {
                let children = client.get_children(&self.path, true);
                stat.await?;
                if_exists(children.await)?.map(|(children, _)| Found::Children(children.len()))
            }
        };
        Ok(condition.is_met_by(&found.unwrap_or(Found::Missing)))
    }
}
