//! Starts and stops a whole replica: recovery, log, core thread, client port and admin server. Used
//! by `znoded`, the replica embedded in `znode-mount`, and tests.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};
use znodefs_common::program::descriptors;

use crate::base::address;
use crate::base::environment::Environment;
use crate::config::ServerConfig;
use crate::config::client_tls::PortSecurity;
use crate::data_dir::location::Location;
use crate::ensemble::{self, CoreResult, RecoveredMember};
use crate::error::{FatalError, StartError};
use crate::monitoring::admin::{self, HttpRoutes};
use crate::monitoring::{certificates, trends};
use crate::net;
use crate::persistence::files::outvoted;
use crate::persistence::history::visible_since_ms;
use crate::persistence::{Disk, Disks, StorageError, directories};
use crate::security::revoked::RevokedKeys;
use crate::security::sasl::ReloadedUsers;
use crate::security::tls::QuorumTls;
use crate::security::tls::clients::ClientPortTls;
use crate::shared::SharedState;
use crate::shared::audit::{AuditLog, AuditResult};
use crate::shared::clients::ClientLog;
use crate::shared::connection::Phase;
use crate::shared::core_event::CoreEvent;
use crate::tools::check_zookeeper_writes;

/// Time limit for answering pending requests at shutdown, which should end within two seconds.
const CONNECTIONS_STOP_LIMIT: Duration = Duration::from_millis(1_600);

/// A running replica. Dropping it shuts the replica down without waiting.
pub struct Server {
    address: SocketAddr,
    shared: Arc<SharedState>,
    tasks: Vec<JoinHandle<()>>,
    core: Mutex<Option<std::thread::JoinHandle<()>>>,
    ended: watch::Receiver<Option<CoreResult>>,
}

impl Server {
    /// Starts a replica with its configured directories. Returns once it accepts clients. Must be
    /// called inside a tokio runtime, which then runs the connections.
    pub async fn start(mut config: ServerConfig) -> Result<Server, StartError> {
        config.client_sockets_max = descriptors::for_clients();
        let opening = config.clone();
        let disks = blocking(move || open_disks(&opening)).await??;
        Server::start_on(config, disks, Environment::system()).await
    }

    /// Starts a replica with the given disks, clock and random source.
    pub async fn start_on(
        config: ServerConfig,
        disks: Disks,
        environment: Environment,
    ) -> Result<Server, StartError> {
        let audit = config.audit.as_ref().map(|target| {
            let audit = AuditLog::open(target, Arc::clone(&environment.clock)).map(Arc::new);
            audit.map_err(|source| StartError::AuditLog { target: target.clone(), source })
        });
        let audit = audit.transpose()?;
        let started = Server::start_audited(config, disks, environment, audit.clone()).await;
        if let Some(audit) = audit {
            let result = if started.is_ok() { AuditResult::Success } else { AuditResult::Failure };
            audit.write_lifecycle("serverStart", result);
        }
        started
    }

    async fn start_audited(
        mut config: ServerConfig,
        disks: Disks,
        environment: Environment,
        audit: Option<Arc<AuditLog>>,
    ) -> Result<Server, StartError> {
        let data_disk = Arc::clone(&disks.data);
        let data_path = data_disk.path().to_owned();
        if outvoted::is_marked(&*data_disk).map_err(StorageError::from)? {
            return Err(StartError::Outvoted { path: data_path });
        }
        let quorum_tls = config.quorum_tls.as_ref().filter(|_| config.is_member());
        let quorum_tls = quorum_tls.map(QuorumTls::load).transpose()?;
        let sasl = match &config.sasl {
            Some(settings) => Some(ReloadedUsers::load(settings, environment.random_bytes()?)?),
            None => None,
        };
        let revoked = load_revoked_keys(&config)?;
        let load = |tls| ClientPortTls::load(tls, revoked.clone());
        let client_tls = config.client_tls.as_ref().map(load).transpose()?;
        let secure_socket = bind_secure_port(&config).await?;
        if let Some(host) = config.client_host.take()
            && let Some(found) = address::resolve(&host, config.client_address.port()).await.first()
        {
            config.client_address = *found;
        }
        let wanted = config.client_address;
        let listen_error = |source| cannot_listen(wanted, source);
        // Bind before the recovery to report a port in use immediately, but accept clients only
        // afterwards.
        let socket = address::bind(wanted).map_err(listen_error)?;
        let http_ports = bind_http(&config)?;
        let recovered = recover(config.clone(), disks, environment.clone(), revoked).await?;
        config.settle_wildcards(recovered.storage().identity().is_some())?;
        // Every port listens before any answers: one answer tells a probe that all are ready.
        let secure_port = secure_socket.map(|(address, socket)| {
            let listener = socket.listen(config.listen_backlog);
            listener.map(|listener| (address, listener)).map_err(|why| cannot_listen(address, why))
        });
        let secure_port = secure_port.transpose()?;
        let listener = socket.listen(config.listen_backlog).map_err(listen_error)?;
        // Report the configured address, since 0.0.0.0 is opened as `::`.
        config.client_address.set_port(listener.local_addr().map_err(listen_error)?.port());
        let address = config.client_address;

        let is_member = config.is_member();
        let (database, clock) = (Arc::clone(&recovered.database), Arc::clone(&environment.clock));
        let mut shared = SharedState::new(config, database, clock);
        shared.sasl = sasl;
        shared.audit = audit;
        open_history(&mut shared)?;
        shared.client_tls = client_tls;
        let shared = Arc::new(shared);
        let (on_end, ended) = core_end_channel(&shared, data_disk);
        let tls = quorum_tls.clone();
        let core = ensemble::start(&shared, recovered, &environment, tls, on_end).await?;
        let mut server = Server {
            address,
            shared: Arc::clone(&shared),
            tasks: Vec::from_iter(certificates::start(Arc::clone(&shared), quorum_tls)),
            core: Mutex::new(Some(core)),
            ended,
        };
        if !is_member && let Err(error) = server.wait_for_service().await {
            server.stop().await;
            return Err(error);
        }
        server.tasks.push(tokio::spawn(crate::shared::fan_out::run(Arc::clone(&shared))));
        server.tasks.push(tokio::spawn(trends::run(Arc::clone(&shared))));
        for (listener, offer) in http_ports {
            server.tasks.push(admin::start(listener, offer, Arc::clone(&shared)));
        }
        net::accept_clients(listener, shared.config.client_port_security(), &shared);
        if let Some((address, listener)) = secure_port {
            net::accept_clients(listener, PortSecurity::Tls, &shared);
            info!(%address, "listening for clients with TLS");
        }
        Ok(server)
    }

    /// Waits until a replica without an ensemble can serve clients.
    async fn wait_for_service(&self) -> Result<(), StartError> {
        let mut status = self.shared.status.subscribe();
        let begun = status.wait_for(|status| status.serving || status.disk_full);
        let failure = tokio::select! {
            // The service keeps the sender.
            Ok(status) = begun => {
                if status.serving {
                    return Ok(());
                }
                let path = self.shared.config.data_dir.display();
                format!("the disk of {path} is full: free some space")
            }
            reason = self.failed() => reason,
        };
        Err(StartError::System(io::Error::other(failure)))
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the replica's shared state.
    pub fn shared(&self) -> &Arc<SharedState> {
        &self.shared
    }

    /// Waits for a fatal error and describes it. Never returns after a clean shutdown.
    pub async fn failed(&self) -> String {
        let mut ended = self.ended.clone();
        // Fails if a panic dropped the sender.
        let _ = ended.changed().await;
        let reason = match &*ended.borrow() {
            Some(Ok(())) => None,
            Some(Err(error)) => Some(error.to_string()),
            None => Some("the core thread panicked; see the log above".into()),
        };
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// Returns whether a voter has failed because it has transactions that the others have lost.
    pub(crate) fn is_outvoted_voter(&self) -> bool {
        matches!(*self.ended.borrow(), Some(Err(FatalError::Outvoted { is_voter: true, .. })))
    }

    /// Shuts down cleanly: stops accepting clients and requests, answers the pending ones and
    /// closes the log.
    pub async fn stop(&self) {
        if let Some(audit) = &self.shared.audit {
            audit.write_lifecycle("serverStop", AuditResult::Invoked);
        }
        self.tasks.iter().for_each(JoinHandle::abort);
        self.shared.listeners.end_all();
        for connection in self.shared.connections.stop() {
            connection.finish();
        }
        self.shared.connection_tasks.close();
        let drained = self.shared.connection_tasks.wait();
        if tokio::time::timeout(CONNECTIONS_STOP_LIMIT, drained).await.is_err() {
            warn!("some clients did not receive their last replies before the shutdown");
        }
        self.end_core().await;
    }

    /// Closes all connections immediately and ends the core thread, for tests of crashes.
    pub async fn kill(&self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.shared.listeners.end_all();
        for connection in self.shared.connections.stop() {
            connection.outbox().phase = Phase::Closed;
            connection.wake();
        }
        self.end_core().await;
    }

    async fn end_core(&self) {
        self.shared.mailbox.push(CoreEvent::Stop);
        let Some(core) = self.core.lock().take() else { return };
        if !matches!(blocking(move || core.join()).await, Ok(Ok(()))) {
            warn!("core thread did not shut down cleanly");
        }
        self.shared.disk_tasks.close();
        self.shared.disk_tasks.wait().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.shared.listeners.end_all();
        for connection in self.shared.connections.stop() {
            connection.close();
        }
        self.shared.mailbox.push(CoreEvent::Stop);
    }
}

/// Starts to record who writes, and finds out how much of the history clients may see.
fn open_history(shared: &mut SharedState) -> std::io::Result<()> {
    let location = Location::of(&shared.config);
    if shared.config.purge.is_none() || !shared.config.history_time.is_zero() {
        shared.clients = Some(ClientLog::start(location.read_only())?);
    }
    shared.history_since_ms = visible_since_ms(&location.data_path(), shared.history_since_ms);
    Ok(())
}

/// Returns `None` without `ssl.roles`.
fn load_revoked_keys(config: &ServerConfig) -> io::Result<Option<RevokedKeys>> {
    let file = config.data_dir.join(znodefs_wire::role::revocation::FILE_NAME);
    let revoked = config.authentication.has_roles().then(|| RevokedKeys::load(&file));
    revoked.transpose().map_err(|error| {
        io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display()))
    })
}

async fn recover(
    config: ServerConfig,
    disks: Disks,
    environment: Environment,
    revoked: Option<RevokedKeys>,
) -> Result<RecoveredMember, StartError> {
    let recovered = blocking(move || {
        let recovered = ensemble::recover(&config, disks, &environment)?;
        check_zookeeper_writes(&config, recovered.storage(), &recovered.database.tree.read())?;
        Ok::<_, StartError>(recovered)
    });
    let recovered = recovered.await??;
    if let Some(revoked) = revoked {
        recovered.database.revoked.get_or_init(|| revoked);
        recovered.database.copy_revoked_keys(None);
    }
    Ok(recovered)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StartError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| StartError::System(io::Error::other(error)))
}

fn cannot_listen(address: SocketAddr, source: io::Error) -> StartError {
    match source.kind() {
        io::ErrorKind::AddrInUse => StartError::PortInUse { address },
        _ => StartError::Listen { address, source },
    }
}

/// Opens the ports of the admin server and for Prometheus.
fn bind_http(config: &ServerConfig) -> Result<Vec<(TcpListener, HttpRoutes)>, StartError> {
    let mut ports = Vec::new();
    if let Some(address) = config.admin_address {
        let listener = admin::bind(address);
        let listener =
            listener.map_err(|(address, source)| StartError::AdminListen { address, source })?;
        ports.push((listener, HttpRoutes::Everything));
    }
    if let Some(address) = config.metrics_address {
        let listener = admin::bind(address);
        let listener =
            listener.map_err(|(address, source)| StartError::MetricsListen { address, source })?;
        ports.push((listener, HttpRoutes::Metrics));
    }
    Ok(ports)
}

/// Binds `secureClientPort`, if it is not the only client port.
async fn bind_secure_port(
    config: &ServerConfig,
) -> Result<Option<(SocketAddr, TcpSocket)>, StartError> {
    let secure = config.client_tls.as_ref().and_then(|tls| tls.secure_address.as_ref());
    let Some(secure) = secure else { return Ok(None) };
    let found = address::resolve(&secure.host, secure.port).await;
    let Some(address) = found.first().copied() else { return Ok(None) };
    let socket = address::bind(address).map_err(|source| cannot_listen(address, source))?;
    Ok(Some((address, socket)))
}

/// Opens the configured directories. Creates missing ones for a standalone replica.
fn open_disks(config: &ServerConfig) -> Result<Disks, StartError> {
    let create = !config.is_member() && config.create_data_dir;
    Ok(directories::open(&config.data_dir, config.data_log_dir.as_deref(), create)?)
}

/// Closes all connections when the core thread ends, even by a panic, so that clients connect to
/// other replicas.
struct CloseConnections(Arc<SharedState>);

impl Drop for CloseConnections {
    fn drop(&mut self) {
        for connection in self.0.connections.stop() {
            connection.close();
        }
    }
}

/// Returns the callback for the end of the core thread and a receiver for its result.
fn core_end_channel(
    shared: &Arc<SharedState>,
    data_disk: Arc<dyn Disk>,
) -> (impl FnOnce(CoreResult) + Send + use<>, watch::Receiver<Option<CoreResult>>) {
    let (sender, ended) = watch::channel(None);
    let closing = CloseConnections(Arc::clone(shared));
    let on_end = move |result: CoreResult| {
        drop(closing);
        if matches!(result, Err(FatalError::Outvoted { is_voter: true, .. }))
            && let Err(error) = outvoted::mark(&*data_disk)
        {
            warn!(%error, "cannot record that this voter was outvoted: do not start it again");
        }
        // It keeps the directory locked.
        drop(data_disk);
        debug!("core thread ended");
        sender.send_replace(Some(result));
    };
    (on_end, ended)
}

#[cfg(test)]
mod tests;
