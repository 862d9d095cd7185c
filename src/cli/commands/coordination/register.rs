//! `znode register`: keeps an ephemeral znode while a command runs.

use std::ffi::OsString;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use znodefs_client::recipe::{RecipeError, Registration, RegistrationNotice};
use znodefs_client::{Client, Delivery, Error, Operations};
use znodefs_wire::{Acl, path};

use crate::cli::arguments::{
    AclList, parse_acl, parse_path_below_root, parse_wait, read_data_argument,
};
use crate::cli::connector::{Connector, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::supervise::registered::{
    Change, Obstacle, Occasion, RegisteredJob, Registry, ServiceOptions, is_retried,
};
use crate::cli::supervise::signals::{self, Signals};
use crate::cli::tree::privacy;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Keep an ephemeral znode while a command runs
///
/// Creates PATH and missing parents, runs the command, and deletes PATH when the command exits.
/// Signals, the terminal and the exit status are handled as by znode lock, also when znode itself
/// is killed. If the session is lost, the command keeps running, and PATH is created again in a new
/// session.
///
/// If PATH belongs to another session, for example that of a previous instance which has not
/// expired yet, znode waits until PATH is deleted before it runs the command (see -w). If another
/// client deletes PATH while the command runs, PATH is not created again.
///
/// If another session takes PATH during an outage, the command keeps running, and znode waits to
/// get PATH back. If only one instance may run at a time, use znode lock or znode elect instead.
///
/// With --check, the command starts first, and PATH exists only while the check passes. If PATH then
/// cannot be created for a reason other than an outage, znode stops the command and exits with 1.
/// Once PATH has existed, znode instead keeps trying, for example while a quota is full.
///
/// --drain works only if the signal goes to znode alone, so set KillMode=mixed in a systemd unit.
/// Otherwise systemd signals the command directly. In that case znode removes PATH, sends no second
/// SIGTERM, and exits when the command does.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode register /services/web/$HOSTNAME --data \"$ADDRESS:8080\" nginx -g 'daemon off;'
  znode register --sequential /workers/worker- worker     append a counter to the path
  znode register --check 'curl -fs localhost/health' --drain 5s /services/web/$HOSTNAME run-server
  znode watch --recursive --initial /services/web         list the registered services, then changes

Environment of the command:
  ZNODE_REGISTERED_PATH   PATH. With --sequential, it includes the counter of the first
                          registration. It is not set with --check
  ZNODE_SERVERS           the servers in use

Exit status: that of the command, or 128 + N if signal N killed it; 69 if the command cannot be run;
1 if PATH is taken, or on other failures; 2 on usage errors.")]
pub struct RegisterCommand {
    /// Data of the znode, or - to read standard input
    #[arg(short, long, value_name = "D", allow_hyphen_values = true)]
    data: Option<OsString>,
    /// Append the parent's 10-digit counter to PATH
    #[arg(short, long)]
    sequential: bool,
    /// How long to wait until another session's PATH is deleted, by default in seconds [default:
    /// three session timeouts]
    #[arg(short, long, value_name = "SECS", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Access control list [default: world:anyone:cdrwa, or that of a private directory]
    #[arg(long, value_name = "SCHEME:ID:PERMISSIONS,…", value_parser = parse_acl)]
    acl: Option<AclList>,
    #[command(flatten)]
    service: ServiceOptions,
    /// Path of the znode
    #[arg(value_parser = parse_path_below_root)]
    path: String,
    /// Command and arguments, run without a shell
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl RegisterCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let mut signals = Signals::catch()?;
        signals.catch_stop_signal(self.service.stop_signal)?;
        let length_max = connector.client_options()?.frame_length_max;
        let data = self.data.as_deref().map(|data| read_data_argument(data, length_max));
        let data = data.transpose()?;
        let client = tokio::select! {
            client = connector.open(|_: Delivery<'_>| {}, true) => client?,
            signal = signals.next_terminating() => return Ok(signals::die_of(signal)),
        };

        let job = RegisteredJob {
            command: &self.command,
            options: &self.service,
            name: &self.path,
            environment: connector.environment(),
            is_on_mount: false,
        };
        // The registration outlives the session, whose end deletes the znode without a request.
        let mut znode = OwnZnode {
            command: &self,
            client: &client,
            data,
            state: State::Absent,
            last_refusal: None,
        };
        let ending = job.run(&mut znode, &mut signals).await;
        close(&client).await;
        Ok(ending?.apply())
    }

    async fn register(
        &self,
        client: &Client,
        data: Option<Bytes>,
        occasion: Occasion,
    ) -> Result<Registration, RecipeError> {
        let default = privacy::default_acl(client, &self.path).await?;
        if default != Acl::open() {
            // The recipe would create open ones.
            client.create_all(path::parent(&self.path).unwrap_or("/"), default.clone()).await?;
        }
        let acl = self.acl.as_ref().map_or(default, |acl| acl.0.clone());
        let mut request = client.register(&self.path, data).with_acl(acl).on_notice(print_notice);
        if self.sequential {
            request = request.sequential();
        }
        if is_retried(occasion, Obstacle::Refusal) {
            request = request.with_max_wait(Duration::MAX);
        } else if let Some(wait) = self.wait {
            request = request.with_max_wait(wait);
        }
        request.await
    }

    fn failure(&self, error: RecipeError) -> Failure {
        match error {
            RecipeError::Held { path, holder } => {
                Failure::failed(format!("{path}: still owned by {holder}"))
            }
            RecipeError::Deleted { .. } => Failure::failed("another client deleted it"),
            RecipeError::Client(Error::Closed) => Failure::failed("session closed"),
            RecipeError::Client(error) => Failure::operation(&self.path, error, |_| None),
            error => Failure::failed(error.to_string()),
        }
    }
}

fn obstacle(error: &RecipeError) -> Obstacle {
    match error {
        RecipeError::Deleted { .. } => Obstacle::Deletion,
        RecipeError::Client(error) if error.is_outage() => Obstacle::Outage,
        _ => Obstacle::Refusal,
    }
}

struct OwnZnode<'a> {
    command: &'a RegisterCommand,
    client: &'a Client,
    data: Option<Bytes>,
    state: State<'a>,
    /// The message of the refusal that is being waited out.
    last_refusal: Option<String>,
}

/// Dropping a request or a registration deletes its znode.
enum State<'a> {
    Absent,
    Requested(Occasion, Pin<Box<dyn Future<Output = Result<Registration, RecipeError>> + 'a>>),
    Registered(Registration),
}

impl OwnZnode<'_> {
    fn request(&mut self, occasion: Occasion, pause: Option<Duration>) {
        let (command, client, data) = (self.command, self.client, self.data.clone());
        let request = async move {
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
            command.register(client, data, occasion).await
        };
        self.state = State::Requested(occasion, Box::pin(request));
    }

    fn report_refusal(&mut self, failure: &Failure) {
        if self.last_refusal.as_deref() != Some(failure.message()) {
            print_message(&format!("{}; waiting", failure.message()));
            self.last_refusal = Some(failure.message().into());
        }
    }
}

impl Registry for OwnZnode<'_> {
    fn add(&mut self, occasion: Occasion) {
        self.request(occasion, None);
    }

    fn remove(&mut self) {
        self.state = State::Absent;
        self.last_refusal = None;
    }

    async fn next(&mut self) -> Change {
        loop {
            let (occasion, error) = match &mut self.state {
                State::Absent => std::future::pending().await,
                State::Requested(occasion, request) => match request.await {
                    Ok(registration) => {
                        let path = registration.path();
                        self.state = State::Registered(registration);
                        if self.last_refusal.take().is_some() {
                            print_message(&format!("{path}: registered again"));
                        }
                        return Change::Added(path);
                    }
                    Err(error) => (*occasion, error),
                },
                State::Registered(registration) => (Occasion::Recovery, registration.lost().await),
            };

            let (obstacle, failure) = (obstacle(&error), self.command.failure(error));
            if self.client.has_ended() || !is_retried(occasion, obstacle) {
                self.remove();
                return Change::Failed(failure);
            }
            if obstacle == Obstacle::Refusal {
                self.report_refusal(&failure);
            }
            self.request(occasion, Some(RETRY_PAUSE));
        }
    }
}

fn print_notice(notice: RegistrationNotice<'_>) {
    match notice {
        RegistrationNotice::Waiting { path, owner } => {
            print_message(&format!(
                "{path}: owned by session {owner}; waiting until it is deleted"
            ));
        }
        RegistrationNotice::Renewed { path } => {
            print_message(&format!("{path}: registered again in a new session"));
        }
        _ => {}
    }
}
