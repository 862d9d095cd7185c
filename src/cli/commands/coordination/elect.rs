//! `znode elect`: runs a command while leading, or prints the current leader.

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use znodefs_client::recipe::LockMode;
use znodefs_client::{Client, Delivery};

use crate::cli::arguments::parse_path_below_root;
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::print_line;
use crate::cli::supervise::held_lock::{Acquisition, LockAttempt, default_identifier};
use crate::cli::supervise::protocol::Extent;
use crate::cli::supervise::signals::{self, Signals};

/// Run a command while leading, or print the current leader
///
/// All candidates use the same PATH. The first one in the queue leads; when its command exits, the
/// next one takes over. Signals and outages are handled as by znode lock, except that a candidate
/// whose session is lost rejoins the election and runs the command again when it leads again. The
/// candidate leaves the election when the command exits by itself, and after INT or TERM.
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
1 on other failures; 2 on usage errors. If the lock is lost after INT or TERM, a status of 0
becomes 75.")]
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
            is_container: false,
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
            let exit = lock.run(connector, &self.command, Extent::All, &mut signals).await?;
            if !exit.is_lock_lost || exit.was_asked_to_exit() {
                return Ok(exit.propagate());
            }
            reacquire = true;
            print_message(&format!("{}: lost leadership; rejoining the election", self.path));
        }
    }

    async fn observe(&self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let client = connector.open(|_: Delivery<'_>| {}, true).await?;
        if self.once {
            let leader = client.leader(&self.path).await;
            close(&client).await;
            return match leader.map_err(|error| Failure::operation(&self.path, error, |_| None))? {
                Some(leader) => {
                    print_line(&mut std::io::stdout(), leader)?;
                    Ok(ExitCode::SUCCESS)
                }
                None => Err(Failure::failed(format!("{}: no leader", self.path))),
            };
        }

        let result = tokio::select! {
            result = self.print_leaders(&client) => result,
            () = crate::cli::output::reader_closed() => Err(Failure::OutputClosed),
        };
        close(&client).await;
        result.map(|()| ExitCode::SUCCESS)
    }

    async fn print_leaders(&self, client: &Client) -> Result<(), Failure> {
        let mut leaders = client.watch_leader(&self.path);
        while let Some(leader) = leaders.next().await {
            let leader = leader.map_err(|error| Failure::operation(&self.path, error, |_| None))?;
            let mut out = std::io::stdout().lock();
            print_line(&mut out, leader.unwrap_or_default())?;
            out.flush()?;
        }
        Ok(())
    }
}
