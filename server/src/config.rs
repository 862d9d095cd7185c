//! Configuration of a replica: values, defaults and errors. Reads the configuration file and
//! `myid`, and opens nothing else.
//!
//! `znodefs_common::properties` parses the syntax, `keys` lists and interprets the keys, and
//! `znodefs_wire::membership` parses the members of an ensemble.

pub(crate) mod audit;
pub(crate) mod client_tls;
pub mod keys;
pub(crate) mod limits;
pub(crate) mod network;
pub(crate) mod rewritten;
pub(crate) mod sasl;
pub(crate) mod tls;
mod tls_protocols;
pub(crate) mod words;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::Semaphore;
use tracing::{info, warn};
use znodefs_client::text_file;
use znodefs_common::properties::{self, FileLine, Property, SyntaxError};
use znodefs_wire::FRAME_LENGTH_MAX_DEFAULT;

use client_tls::{ClientAuth, ClientTlsConfig, PortSecurity};
use tls::QuorumTlsConfig;
use znodefs_core::authentication::AuthenticationSettings;
use znodefs_core::scheme::SchemeSet;
use znodefs_core::zab::ServerId;
use znodefs_wire::membership::{HostPort, Member, is_any_address};

use audit::AuditTarget;
use limits::LimitSettings;
use network::Network;
use rewritten::Wildcards;
use sasl::SaslConfig;

#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Directory of snapshots, epochs and, without `data_log_dir`, the log (`dataDir`).
    pub data_dir: PathBuf,
    /// Separate directory of the log (`dataLogDir`).
    pub data_log_dir: Option<PathBuf>,
    /// Whether a standalone replica creates a missing `data_dir` (`datadir.autocreate`).
    pub create_data_dir: bool,
    /// Address for clients (`clientPortAddress`, `clientPort`). Port 0 picks a free port; `0.0.0.0`
    /// means all addresses, including IPv6.
    pub client_address: SocketAddr,
    /// The only user ID, besides root, that may connect; `None` admits everyone
    /// (`clientPortOwnerOnly`). Requires a loopback address of IPv4.
    pub only_user: Option<u32>,
    /// The addresses for clients that the configuration names, which no gate guards. Port 0 stands
    /// for every port but `secureClientPort`.
    pub written_client_addresses: Vec<HostPort>,
    /// Those that only ZooKeeper has written, until the replica starts.
    pub rewritten: Wildcards,
    /// Further networks that are no strangers (`admittedNetworks`).
    pub admitted_networks: Vec<Network>,
    /// Whether it names the address of `secureClientPort`.
    pub is_secure_address_written: bool,
    /// Whether it names the address for Prometheus.
    pub is_metrics_address_written: bool,
    /// Whether the admin server answers other machines only about its health
    /// (`admin.probesOnAllIPs`).
    pub admin_has_only_remote_probes: bool,
    /// Host name for `client_address`, resolved at startup; until then `client_address` holds
    /// loopback.
    pub client_host: Option<String>,
    /// ID of this replica (`myid`); 0 for a standalone replica.
    pub server_id: ServerId,
    /// Members of the ensemble (`server.N`); empty for a standalone replica.
    pub members: Vec<Member>,
    /// Whether to accept other replicas on all addresses rather than only on the address of this
    /// replica's `server.N` line (`quorumListenOnAllIPs`).
    pub quorum_listen_on_all_ips: bool,
    /// Retries when a port for replicas cannot be opened; `None` for no limit
    /// (`electionPortBindRetry`).
    pub bind_retries: Option<u32>,
    /// Whether the only member of an ensemble runs without elections (`standaloneEnabled`).
    pub standalone_enabled: bool,
    /// Whether a replica with an empty data directory may vote in a new ensemble (`--initialize`,
    /// or the file `initialize` next to `myid`).
    pub initialize: bool,
    /// The file `initialize`, if it exists; removed as soon as the replica has data.
    pub initialize_file: Option<PathBuf>,
    /// Unit of `init_limit` and `sync_limit` (`tickTime`).
    pub tick: Duration,
    /// Ticks that a follower has to connect and synchronize (`initLimit`).
    pub init_limit: u32,
    /// Ticks that a follower may be silent (`syncLimit`).
    pub sync_limit: u32,
    /// How long a leader and a learner may not hear from each other (`quorum.peerTimeout`). With
    /// `None`, only `sync_limit` applies.
    pub peer_timeout: Option<Duration>,
    /// Minimum session timeout (`minSessionTimeout`); 2 ticks by default.
    pub session_timeout_min: Duration,
    /// Maximum session timeout (`maxSessionTimeout`); 20 ticks by default.
    pub session_timeout_max: Duration,
    /// Time that a connection has to complete its first request (`nio.sessionlessCnxnTimeout`).
    pub handshake_timeout: Duration,
    /// Backlog of the client port's listening socket (`clientPortListenBacklog`).
    pub listen_backlog: u32,
    /// Maximum connections from one address; 0 for no limit (`maxClientCnxns`).
    pub connections_per_address_max: usize,
    /// Maximum connections in total; 0 for no limit (`maxCnxns`).
    pub connections_max: usize,
    /// Maximum open client sockets, derived from the limit on file descriptors.
    pub client_sockets_max: usize,
    /// Maximum length of a client's frame in bytes (`jute.maxbuffer`).
    pub frame_length_max: usize,
    /// Writes in progress above which connections that have some are not read
    /// (`globalOutstandingLimit`).
    pub outstanding_max: usize,
    /// Transactions between two snapshots, before randomization (`snapCount`); 0 for no limit.
    pub snapshot_txns: u64,
    /// Log bytes between two snapshots, before randomization (`snapSizeLimitInKb`); 0 for the size
    /// of the tree, `u64::MAX` for no limit.
    pub snapshot_log_bytes: u64,
    /// Preallocation step of log files in bytes (`preAllocSize`).
    pub log_preallocation: u64,
    /// Whether to sync transactions to disk before acknowledging them (`forceSync`).
    pub force_sync: bool,
    /// Policy for removing old snapshots and logs (`autopurge.*`).
    pub purge: Option<PurgePolicy>,
    /// Enabled four-letter words (`4lw.commands.whitelist`).
    pub four_letter_words: FourLetterWords,
    /// Whether to ignore access control lists (`skipACL`).
    pub skip_acl: bool,
    /// Whether clients may create TTL znodes (`extendedTypesEnabled`).
    pub extended_types: bool,
    /// Whether to enforce hard quotas (`enforceQuota`).
    pub enforce_quota: bool,
    /// Whether clients may reconfigure the ensemble (`reconfigEnabled`).
    pub reconfig_enabled: bool,
    /// Whether clients get session passwords that Apache ZooKeeper accepts.
    pub zookeeper_passwords: bool,
    /// Whether new sessions are local (`localSessionsEnabled`).
    pub local_sessions: bool,
    /// Whether a local session can create ephemeral znodes, and then becomes one of the ensemble
    /// (`localSessionsUpgradingEnabled`).
    pub local_session_upgrades: bool,
    /// Whether to serve reads without a quorum (`readonlymode.enabled`).
    pub read_only_mode: bool,
    /// How clients prove who they are.
    pub authentication: AuthenticationSettings,
    /// The users for SASL; `None` without it (`java.security.auth.login.config`).
    pub sasl: Option<SaslConfig>,
    /// TLS for clients; `None` without it (`secureClientPort`, `client.portUnification`).
    pub client_tls: Option<ClientTlsConfig>,
    /// TLS between replicas; `None` without it (`sslQuorum`, `ssl.quorum.*`).
    pub quorum_tls: Option<QuorumTlsConfig>,
    /// Address of the admin server; `None` disables it (`admin.enableServer`,
    /// `admin.serverAddress`, `admin.serverPort`).
    pub admin_address: Option<SocketAddr>,
    /// Address that serves metrics to Prometheus; `None` disables it (`metricsProvider.className`,
    /// `metricsProvider.httpHost`, `metricsProvider.httpPort`).
    pub metrics_address: Option<SocketAddr>,
    /// Where to write the audit log; `None` disables it (`audit.enable`, `audit.file`).
    pub audit: Option<AuditTarget>,
    /// Limits on the resources that clients use.
    pub limits: LimitSettings,
    /// Interval between checks for expired TTL znodes and empty containers
    /// (`znode.container.checkIntervalMs`).
    pub container_check_interval: Duration,
    /// Age in milliseconds at which a container that never had children is deleted; 0 for no limit
    /// (`znode.container.maxNeverUsedIntervalMs`).
    pub container_never_used_ms_max: i64,
    /// Whether the leader of an ensemble accepts clients (`leaderServes`).
    pub leader_serves: bool,
    /// Milliseconds that clients wait for a new leader (`quorum.holdClients`); 0 disconnects them
    /// at once.
    pub hold_clients_ms: u64,
    /// Whether the admin server serves backups (`admin.snapshot.enabled`).
    pub admin_backups: bool,
    /// How far back purged files are kept, and clients see the history (`history.retainHours`).
    pub history_time: Duration,
    /// Whether other clients are refused the history (`history.superusersOnly`). If it is not set,
    /// they are refused only that of the znodes which every client could write.
    pub history_for_superusers_only: Option<bool>,
    /// Whether the settings come from a `zoo.cfg`, so that a message can suggest a key.
    pub has_file: bool,
}

/// When to remove old snapshots and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgePolicy {
    /// Snapshots to keep, at least 3 (`autopurge.snapRetainCount`).
    pub snapshots_kept: usize,
    /// Time between purges; zero purges after every snapshot (`autopurge.purgeInterval`).
    pub interval: Duration,
    /// The maximum size of the purged files that are kept as history, in bytes (`history.sizeLimitInMb`).
    pub history_bytes_max: u64,
}

impl PurgePolicy {
    const DEFAULT: PurgePolicy =
        PurgePolicy { snapshots_kept: 3, interval: Duration::ZERO, history_bytes_max: 10 << 30 };
}

/// The enabled four-letter words. `srvr` is always enabled because `zkServer.sh status` needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FourLetterWords {
    All,
    /// Those listed.
    Listed(Vec<String>),
}

impl FourLetterWords {
    pub(crate) fn allows(&self, word: &str) -> bool {
        match self {
            FourLetterWords::All => true,
            FourLetterWords::Listed(words) => {
                word == "srvr" || words.iter().any(|listed| listed == word)
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read configuration file {path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{place}: dynamicConfigFile={path}: cannot read the file: {source}")]
    DynamicUnreadable { place: FileLine, path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Syntax(SyntaxError),
    #[error("{place}: {key}={value}: {expected}")]
    BadValue { place: FileLine, key: String, value: String, expected: String },
    #[error("{file}: missing key {key}: {hint}")]
    Missing { file: String, key: String, hint: String },
    #[error("{path}: {reason}; write the N of this replica's server.N line to this file")]
    MyId { path: PathBuf, reason: String },
    #[error("cannot read {path}: {error}{}", permission_hint(error))]
    MyIdUnreadable { path: PathBuf, error: std::io::Error },
    #[error("{file}: {reason}")]
    Contradiction { file: String, reason: String },
}

fn permission_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => "; run this command as the owner of the directory",
        _ => "",
    }
}

impl ConfigError {
    fn my_id(path: &Path, reason: &str) -> ConfigError {
        ConfigError::MyId { path: path.into(), reason: reason.into() }
    }
}

/// A configuration with its warnings.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub config: ServerConfig,
    pub warnings: Vec<String>,
}

impl ServerConfig {
    /// Returns the configuration of a standalone replica with its data in `data_dir`. It enables
    /// TTL znodes, since no older server has to read them.
    pub fn standalone(data_dir: impl Into<PathBuf>, client_address: SocketAddr) -> ServerConfig {
        let tick = Duration::from_secs(2);
        ServerConfig {
            data_dir: data_dir.into(),
            client_address,
            written_client_addresses: vec![HostPort {
                host: client_address.ip().to_string(),
                port: 0,
            }],
            session_timeout_min: tick * 2,
            session_timeout_max: tick * 20,
            tick,
            extended_types: true,
            has_file: false,
            ..ServerConfig::zookeeper_defaults()
        }
    }

    /// Like [`ServerConfig::standalone`], on loopback, for programs of this user and root only.
    pub fn private(data_dir: impl Into<PathBuf>, port: u16) -> ServerConfig {
        ServerConfig {
            only_user: Some(nix::unistd::geteuid().as_raw()),
            ..ServerConfig::standalone(data_dir, (Ipv4Addr::LOCALHOST, port).into())
        }
    }

    /// Returns ZooKeeper's defaults, except that purging is on.
    fn zookeeper_defaults() -> ServerConfig {
        let tick = Duration::from_secs(3);
        ServerConfig {
            data_dir: PathBuf::new(),
            data_log_dir: None,
            create_data_dir: true,
            client_address: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
            only_user: None,
            written_client_addresses: Vec::new(),
            rewritten: Wildcards::default(),
            admitted_networks: Vec::new(),
            is_secure_address_written: false,
            is_metrics_address_written: false,
            admin_has_only_remote_probes: false,
            client_host: None,
            server_id: ServerId(0),
            members: Vec::new(),
            quorum_listen_on_all_ips: false,
            bind_retries: Some(3),
            standalone_enabled: true,
            initialize: false,
            initialize_file: None,
            tick,
            init_limit: 10,
            sync_limit: 5,
            peer_timeout: Some(Duration::from_secs(1)),
            session_timeout_min: tick * 2,
            session_timeout_max: tick * 20,
            handshake_timeout: Duration::from_secs(5),
            listen_backlog: 1024,
            connections_per_address_max: 60,
            connections_max: 0,
            client_sockets_max: Semaphore::MAX_PERMITS,
            frame_length_max: FRAME_LENGTH_MAX_DEFAULT,
            outstanding_max: 1000,
            snapshot_txns: 0,
            snapshot_log_bytes: 0,
            log_preallocation: 64 << 20,
            force_sync: true,
            purge: Some(PurgePolicy::DEFAULT),
            four_letter_words: FourLetterWords::Listed(vec!["srvr".into()]),
            skip_acl: false,
            extended_types: false,
            enforce_quota: false,
            reconfig_enabled: false,
            history_time: Duration::from_hours(24),
            history_for_superusers_only: None,
            has_file: true,
            zookeeper_passwords: false,
            local_sessions: false,
            local_session_upgrades: false,
            read_only_mode: false,
            authentication: AuthenticationSettings::default(),
            sasl: None,
            client_tls: None,
            quorum_tls: None,
            admin_address: None,
            metrics_address: None,
            audit: None,
            limits: LimitSettings::default(),
            container_check_interval: Duration::from_secs(60),
            container_never_used_ms_max: 0,
            leader_serves: true,
            hold_clients_ms: 2_000,
            admin_backups: true,
        }
    }

    /// Reads a configuration file, the dynamic file that it names, and `myid` if it lists members.
    pub fn load(path: &Path) -> Result<LoadedConfig, ConfigError> {
        let bytes = text_file::read(path)
            .map_err(|source| ConfigError::Unreadable { path: path.into(), source })?;
        let file = path.display().to_string();
        let mut properties = parse(&file, &bytes)?;
        let dynamic = properties.iter().rfind(|property| property.key == "dynamicConfigFile");
        if let Some(Property { place, value, .. }) = dynamic {
            let bytes = text_file::read(value).map_err(|source| {
                ConfigError::DynamicUnreadable { place: place.clone(), path: value.into(), source }
            })?;
            properties.extend(parse(value, &bytes)?);
        }
        let mut loaded = keys::interpret(&file, &properties)?;
        let initialize_file = loaded.config.data_dir.join("initialize");
        if initialize_file.exists() {
            loaded.config.initialize = true;
            loaded.config.initialize_file = Some(initialize_file);
        }
        Ok(loaded)
    }

    /// Removes the file `initialize` once the replica has data: without them it must not vote
    /// again.
    pub(crate) fn remove_initialize_file(&self) {
        let Some(path) = self.initialize_file.as_ref().filter(|path| path.exists()) else { return };
        match std::fs::remove_file(path) {
            Ok(()) => info!(path = %path.display(), "removed marker file: the replica has data"),
            Err(error) => warn!(
                path = %path.display(), %error,
                "cannot remove marker file; remove it manually, otherwise this replica votes even \
                 after losing its data"
            ),
        }
    }

    /// Sets the client address; a host name is resolved at startup.
    fn set_client_address(&mut self, address: &HostPort) {
        let ip = address.host.parse().ok();
        self.client_host = ip.is_none().then(|| address.host.clone());
        let ip = ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        self.client_address = SocketAddr::new(ip, address.port);
    }

    /// Returns whether the client port uses TLS.
    pub(crate) fn client_port_security(&self) -> PortSecurity {
        self.client_tls.as_ref().map(|tls| tls.client_port).unwrap_or_default()
    }

    /// Returns whether every client of a port must have a certificate, or log in as a known user.
    pub(crate) fn asks_clients_for_proof(&self, security: PortSecurity) -> bool {
        let client_auth = self.client_tls.as_ref().map(|tls| &tls.client_auth);
        let is_forged_easily = |schemes: SchemeSet| {
            ["world", "ip", "digest", "ensemble"].iter().any(|scheme| schemes.contains(scheme))
        };
        security == PortSecurity::Tls && matches!(client_auth, Some(ClientAuth::Required(_)))
            || self.authentication.required.is_some_and(|schemes| !is_forged_easily(schemes))
    }

    /// Returns whether the configuration says that a port for clients listens on `address`. A stored
    /// server line may have opened more than the file does.
    pub(crate) fn names_client_address(&self, address: SocketAddr, security: PortSecurity) -> bool {
        if security == PortSecurity::Tls {
            return self.is_secure_address_written;
        }
        self.written_client_addresses.iter().any(|HostPort { host, port }| {
            [0, address.port()].contains(port)
                && (is_any_address(host) || !address.ip().is_unspecified())
        })
    }

    /// Returns the ports without and with TLS as ZooKeeper shows them: -1 for none.
    pub(crate) fn client_ports(&self) -> (i32, i32) {
        let main = i32::from(self.client_address.port());
        let secure = self.client_tls.as_ref().and_then(|tls| tls.secure_address.as_ref());
        match self.client_port_security() {
            PortSecurity::Tls => (-1, main),
            _ => (main, secure.map_or(-1, |secure| i32::from(secure.port))),
        }
    }

    /// Whether this replica takes part in elections: the ensemble has several members, or
    /// `standaloneEnabled=false`.
    pub(crate) fn is_member(&self) -> bool {
        self.members.len() > 1 || (!self.members.is_empty() && !self.standalone_enabled)
    }

    /// Returns the host to listen on for other replicas; `host` is that of the server line.
    pub(crate) fn quorum_host<'a>(&self, host: &'a str) -> &'a str {
        if self.quorum_listen_on_all_ips { "0.0.0.0" } else { host }
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.members.iter().filter(|member| member.votes()).count()
    }
}

fn parse(file: &str, bytes: &[u8]) -> Result<Vec<Property>, ConfigError> {
    properties::parse(file, &properties::decode(bytes)).map_err(ConfigError::Syntax)
}

/// Reads `myid`; `None` if the file does not exist.
fn read_my_id(path: &Path) -> Result<Option<ServerId>, ConfigError> {
    let bytes = match text_file::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ConfigError::MyIdUnreadable { path: path.into(), error }),
    };
    let text = properties::decode(&bytes);
    // Like ZooKeeper, use the first line only.
    let number = text.lines().next().unwrap_or_default().trim();
    text_file::check(number).map_err(|error| ConfigError::my_id(path, &error.to_string()))?;
    number.parse().map(Some).map_err(|error: String| ConfigError::my_id(path, &error))
}

#[cfg(test)]
mod tests;
