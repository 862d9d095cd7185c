//! `znode create`: creates a znode.

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tokio::signal::unix::{Signal, SignalKind, signal};
use znodefs_client::{Client, Error, Operations, SessionState};
use znodefs_wire::{Acl, CreateMode, ErrorCode, path};

use crate::cli::arguments::{
    AclList, parse_acl, parse_duration, parse_path, parse_path_below_root, read_data,
};
use crate::cli::failure::Failure;
use crate::cli::output::{print_line, shell_word};
use crate::cli::tree::{ancestry, privacy, rules};

/// Create a znode and print its path
///
/// Without DATA, the znode has null data, and a mount shows it as a directory. With DATA, even if
/// it is the empty string, a mount shows it as a file.
///
/// In a private directory, the new znode is private too, unless --acl is given.
///
/// An ephemeral znode exists as long as the session that created it. With -e, the command keeps
/// running until it gets SIGINT, SIGTERM or SIGHUP, and then deletes the znode. Append & to
/// run it in the background.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode create /app                          create a znode with null data
  znode create -p /app/db/url 'db:5432'      create missing parents too
  znode create /app/flag ''                  create a znode with empty data
  znode create /app/conf - < conf.tar        read the data from standard input
  znode create -s /app/job- 'work'           append a counter: prints /app/job-0000000003
  znode create -t 1h /app/hint 'x'           delete the znode after an hour without changes
  znode create --acl world:anyone:r,auth::cdrwa --auth digest:me:pw /app/mine

  znode create -e /app/alive \"$HOSTNAME\" &   create an ephemeral znode in the background
  kill $!                                    and delete it")]
pub struct CreateCommand {
    /// Znode to create; may end with / if -s is given
    path: String,
    /// Data of the znode, or - to read standard input
    #[arg(allow_hyphen_values = true)]
    data: Option<OsString>,
    /// Read the data from a file
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    file: Option<PathBuf>,
    /// Create an ephemeral znode, which is deleted when this command exits
    #[arg(short, long)]
    ephemeral: bool,
    /// Create a sequential znode: append the parent's 10-digit counter to the name
    #[arg(short, long)]
    sequential: bool,
    /// Create a container znode, which the servers delete after its last child is deleted
    #[arg(short, long, conflicts_with_all = ["ephemeral", "sequential", "ttl"])]
    container: bool,
    /// Delete the znode after this time without changes and without children. A plain number counts
    /// seconds, not milliseconds as in zkCli
    #[arg(short, long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with = "ephemeral")]
    ttl: Option<Duration>,
    /// Access control list [default: world:anyone:cdrwa, or that of a private directory]
    #[arg(long, value_name = "SCHEME:ID:PERMISSIONS,…", value_parser = parse_acl)]
    acl: Option<AclList>,
    /// Create missing parents, with null data and the default ACL
    #[arg(short, long)]
    parents: bool,
}

impl CreateCommand {
    pub async fn run(mut self, client: &Client) -> Result<(), Failure> {
        self.clean_path()?;
        let data = read_data(self.data.as_ref(), self.file.as_ref(), client.request_length_max())?;
        // Catch signals before the znode exists, so that none can leave it behind.
        let signals = if self.ephemeral { Some(TerminationSignals::catch()?) } else { None };
        let default = match &self.acl {
            Some(_) if !self.parents => Vec::new(),
            _ => privacy::default_acl(client, &self.path)
                .await
                .map_err(|error| Failure::operation(&self.path, error, |_| None))?,
        };
        let acl = self.acl.as_ref().map_or(&default, |acl| &acl.0);
        let mut result = self.create(client, data.clone(), acl.clone()).await;
        if self.parents && matches!(&result, Err(error) if error.code() == Some(ErrorCode::NoNode))
        {
            self.create_parents(client, &default).await?;
            result = self.create(client, data, acl.clone()).await;
        }
        let of_rule = match &result {
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => {
                rules::hint(client, path::parent(&self.path).unwrap_or("/")).await
            }
            _ => None,
        };
        let hint = |code| of_rule.or_else(|| self.hint(code));
        let created = result.map_err(|error| Failure::operation(&self.path, error, hint))?;
        let mut out = std::io::stdout().lock();
        print_line(&mut out, &created)?;
        out.flush()?;
        drop(out);
        match signals {
            Some(signals) => signals.wait(client, &created).await,
            None => Ok(()),
        }
    }

    /// Removes redundant slashes. Keeps a trailing slash before a counter, since it separates the
    /// parent.
    fn clean_path(&mut self) -> Result<(), Failure> {
        let is_parent = self.sequential && self.path.ends_with('/');
        let parse = if self.sequential { parse_path } else { parse_path_below_root };
        self.path = parse(&self.path)
            .map_err(|reason| Failure::usage(format!("invalid path '{}': {reason}", self.path)))?;
        if is_parent && self.path != "/" {
            self.path.push('/');
        }
        Ok(())
    }

    async fn create(
        &self,
        client: &Client,
        data: Option<Bytes>,
        acl: Vec<Acl>,
    ) -> Result<String, Error> {
        let created = match self.ttl {
            Some(ttl) => client.create_ttl(&self.path, data, acl, self.mode(), ttl).await,
            None => client.create(&self.path, data, acl, self.mode()).await,
        };
        created.map(|(path, _)| path)
    }

    fn mode(&self) -> CreateMode {
        match (self.ephemeral, self.sequential, self.ttl.is_some()) {
            (false, false, true) => CreateMode::PersistentWithTtl,
            (false, true, true) => CreateMode::PersistentSequentialWithTtl,
            (true, false, _) => CreateMode::Ephemeral,
            (true, true, _) => CreateMode::EphemeralSequential,
            (false, true, false) => CreateMode::PersistentSequential,
            (false, false, false) if self.container => CreateMode::Container,
            (false, false, false) => CreateMode::Persistent,
        }
    }

    /// Creates the missing ancestors with pipelined requests.
    async fn create_parents(&self, client: &Client, acl: &[Acl]) -> Result<(), Failure> {
        let ancestors: Vec<_> =
            ancestry(&self.path).skip(1).take_while(|path| *path != "/").collect();
        let creations: Vec<_> = ancestors
            .iter()
            .rev()
            .map(|path| (path, client.create(path, None, acl.to_vec(), CreateMode::Persistent)))
            .collect();
        for (path, creation) in creations {
            match creation.await {
                Ok(_) => {}
                Err(error) if error.code() == Some(ErrorCode::NodeExists) => {}
                Err(error) => return Err(Failure::operation(path, error, |code| self.hint(code))),
            }
        }
        Ok(())
    }

    fn hint(&self, code: ErrorCode) -> Option<String> {
        let parent = path::parent(&self.path).unwrap_or("/");
        match code {
            ErrorCode::NoNode => {
                Some(format!("parent {parent} does not exist; use -p to create it"))
            }
            ErrorCode::NodeExists => {
                Some(format!("use 'znode set {}' to replace its data", shell_word(&self.path)))
            }
            ErrorCode::NoChildrenForEphemerals => Some(format!("{parent} is ephemeral")),
            ErrorCode::Unimplemented if self.ttl.is_some() => {
                Some("TTL znodes require extendedTypesEnabled=true on the servers".into())
            }
            _ => None,
        }
    }
}

/// The signals that delete an ephemeral znode.
struct TerminationSignals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
}

impl TerminationSignals {
    fn catch() -> Result<TerminationSignals, Failure> {
        let catch = |kind| {
            signal(kind).map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
        };
        Ok(TerminationSignals {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
            hang_up: catch(SignalKind::hangup())?,
        })
    }

    /// Waits for a signal. Fails if the session ends first, and the znode with it.
    async fn wait(mut self, client: &Client, path: &str) -> Result<(), Failure> {
        let mut states = client.state_changes();
        let ended = |state: &SessionState| {
            use SessionState::*;
            matches!(state, Expired | AuthFailed | Closed)
        };
        tokio::select! {
            _ = self.interrupt.recv() => Ok(()),
            _ = self.terminate.recv() => Ok(()),
            _ = self.hang_up.recv() => Ok(()),
            _ = states.wait_for(ended) => {
                Err(Failure::failed(format!("{path}: deleted because the session ended")))
            }
        }
    }
}
