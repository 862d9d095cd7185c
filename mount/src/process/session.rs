//! Opens the mount's session with the options of the command line.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use znodefs_client::credential::Credential;
use znodefs_client::{
    Client, ClientOptions, ConnectString, Delivery, Error, FailureKind, Operations, SessionState,
    SessionTicket, Sink,
};
use znodefs_wire::{AddWatchMode, ErrorCode};

use crate::fuse::problems::causes_of_closing;
use crate::fuse::session::{ClientService, EventStream, RootEvents};
use crate::inotify::supervisor::WatchRefusal;
use crate::process::plan::MountPlan;

/// The time between attempts when no server answers.
const PAUSE: Duration = Duration::from_millis(100);

const UNREADABLE_ROOT: &str = "cannot read the root znode";

#[derive(Clone)]
struct MountSink {
    outside: RootEvents,
    events: Arc<EventStream>,
}

impl MountSink {
    fn new(servers: &ConnectString, events: Arc<EventStream>) -> MountSink {
        let outside = RootEvents::new(servers.chroot.as_deref().unwrap_or_default());
        MountSink { outside, events }
    }

    /// Returns the service of the client that delivers to this sink.
    fn into_service(self, client: Client) -> ClientService {
        ClientService::new(client, self.outside, self.events)
    }
}

impl Sink for MountSink {
    fn deliver(&mut self, delivery: Delivery<'_>) {
        self.outside.take(delivery);
        self.events.deliver(delivery);
    }
}

pub(super) fn client_options(plan: &MountPlan) -> ClientOptions {
    let options = &plan.invocation.options;
    let defaults = ClientOptions::default();
    ClientOptions {
        frame_length_max: options.request_length_max.unwrap_or(defaults.frame_length_max),
        session_timeout: options.session_timeout(),
        connect_timeout: Some(options.connect_timeout()),
        auth: plan.credentials.iter().map(Credential::to_auth).collect(),
        tls: plan.tls.clone(),
        renew_session: true,
        // With `-o ro` or `-o stale`, a read-only server without a quorum is acceptable.
        read_only: options.mount.read_only || options.mount.stale.is_some(),
        ..defaults
    }
}

/// Opens the session, sends its replies and events to `events`, and checks that the chroot exists.
///
/// # Errors
///
/// No server answered within the connect timeout, a credential was rejected, or the chroot does not
/// exist.
pub(crate) async fn open(
    servers: &ConnectString,
    plan: &MountPlan,
    events: Arc<EventStream>,
) -> Result<ClientService> {
    let sink = MountSink::new(servers, events);
    let mut options = client_options(plan);
    // With `-o early`, the caller applies its own timeout.
    if plan.invocation.options.early {
        options.connect_timeout = None;
    }
    let client =
        Client::connect_with_sink(servers, options, sink.clone()).await.map_err(explain)?;
    // Leaving a slow server with writes in flight is safe: markers reveal their outcome.
    client.abandon_writes_on_slow_servers();
    if let Err(error) = check_root(&client, servers).await {
        // Ignore a failed close: the error about the root is the one to report.
        let _ = client.close().await;
        return Err(error);
    }
    Ok(sink.into_service(client))
}

/// Adds the likely causes to the error of a mount that a server has refused without a reason.
fn explain(error: Error) -> anyhow::Error {
    match &error {
        Error::NoServer { attempts, .. }
            if attempts.iter().any(|(_, failure)| failure.kind() == FailureKind::Closed) =>
        {
            anyhow::anyhow!("{error} ({})", causes_of_closing())
        }
        _ => error.into(),
    }
}

/// Like [`open`], but returns at once. [`first_connection`] makes the checks.
pub(super) fn open_later(
    servers: &ConnectString,
    plan: &MountPlan,
    events: Arc<EventStream>,
) -> Result<ClientService> {
    let sink = MountSink::new(servers, events);
    let options = client_options(plan);
    let ticket = SessionTicket::without_session(options.session_timeout);
    let client = Client::resume(servers, options, &ticket, &[], sink.clone())?;
    client.abandon_writes_on_slow_servers();
    Ok(sink.into_service(client))
}

/// Waits for the first server of `-o early`, and sets the recursive watch. Fails like a normal
/// start, for example if the chroot is missing.
pub(super) async fn first_connection(client: &Client, servers: &ConnectString) -> Result<()> {
    loop {
        let _ = client.state_changes().wait_for(|state| *state != SessionState::Suspended).await;
        match check_root(client, servers).await {
            Err(error) if error.downcast_ref().is_some_and(Error::is_outage) => {
                tokio::time::sleep(PAUSE).await;
            }
            checked => break checked?,
        }
    }
    watch_everything(client).await.map_err(|refusal| requires_watch("early", refusal))
}

/// Returns the error for a mount option that does not work without the watch.
pub(super) fn requires_watch(option: &str, refusal: WatchRefusal) -> anyhow::Error {
    match refusal {
        WatchRefusal::Unsupported => anyhow::anyhow!(
            "mount option {option} requires servers with persistent watches (ZooKeeper 3.6 or newer)"
        ),
        _ => anyhow::anyhow!("mount option {option} requires a watch, but {refusal}"),
    }
}

/// Returns what the error of a request for a persistent watch means.
pub(super) fn refusal_of(error: &Error) -> WatchRefusal {
    match error.code() {
        Some(ErrorCode::QuotaExceeded) => WatchRefusal::Limit,
        _ => WatchRefusal::Unsupported,
    }
}

pub(super) fn unreadable_root(client: &Client, error: &Error) -> anyhow::Error {
    let is_denied = error.code() == Some(ErrorCode::NoAuth);
    let note = client.tls().filter(|_| is_denied).map_or("", |tls| tls.origin_note());
    anyhow::anyhow!("{UNREADABLE_ROOT}: {error}{note}")
}

/// Fails if the root of the mount is missing, or closed to the client.
pub(super) async fn check_root(client: &Client, servers: &ConnectString) -> Result<()> {
    client.exists("/", false).await.map_err(|error| unreadable_root(client, &error))?;
    Ok(client.check_chroot(servers).await?)
}

/// Watches the whole tree, with a filter if the server has one. The client renews both after every
/// reconnection and in every new session.
pub(crate) async fn watch_everything(client: &Client) -> Result<(), WatchRefusal> {
    loop {
        let error = match client.add_watch("/", AddWatchMode::PersistentRecursive).await {
            Ok(()) => match client.filter_watch().await {
                Err(error) if error.is_outage() => error,
                _ => return Ok(()),
            },
            Err(error) => error,
        };
        if !matches!(error, Error::Service { .. } | Error::Closed) {
            // A connection error does not tell whether the servers support persistent watches.
            tracing::info!(%error, "cannot watch the tree; retrying");
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        tracing::info!(%error, "cannot watch the tree");
        return Err(refusal_of(&error));
    }
}
