//! The state shared by all threads and tasks of a running replica: the tree, the connections,
//! limits, counters, the audit log, and the core thread's mailbox with its events.
//!
//! A type belongs here if at least two of `net`, `replica`, `ensemble` and `monitoring` use it.

pub(crate) mod audit;
pub(crate) mod clients;
pub(crate) mod connection;
pub(crate) mod core_event;
pub(crate) mod database;
pub(crate) mod deletions;
pub(crate) mod fan_out;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod listeners;
pub(crate) mod metrics;
pub(crate) mod registry;
pub(crate) mod status;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::TaskTracker;
use tracing::warn;
use znodefs_common::program::log::Limiter;
use znodefs_core::authentication::FailedAttempts;
use znodefs_core::session_id::PasswordKey;
use znodefs_core::zab::ServerId;
use znodefs_wire::membership::Member;

use crate::base::clock::Clock;
use crate::base::mailbox::Mailbox;
use crate::config::ServerConfig;
use crate::persistence::history::Extent;
use crate::security::gate::Gate;
use crate::security::sasl::ReloadedUsers;
use crate::security::tls::clients::ClientPortTls;
use crate::security::tls::health::CertificateHealth;
use audit::AuditLog;
use clients::ClientLog;
use core_event::CoreEvent;
use database::Database;
use lease::Leases;
use limits::Limits;
use listeners::Listeners;
use metrics::Metrics;
use registry::ConnectionRegistry;
use status::{Reachability, ReplicaStatus, Trends};

/// ZooKeeper's initial trace mask: client requests, server packets, sessions and warnings.
const DEFAULT_TRACE_MASK: i64 = 1 << 1 | 1 << 4 | 1 << 5 | 1 << 8;

/// The state shared by all parts of a running replica.
pub struct SharedState {
    pub config: ServerConfig,
    /// The replicated state.
    pub database: Arc<Database>,
    pub connections: ConnectionRegistry,
    /// Counts the connections that may still have replies to send.
    pub connection_tasks: TaskTracker,
    /// Counts the tasks beside the core that have the data directory open, and so keep it locked.
    pub(crate) disk_tasks: TaskTracker,
    /// Limits the number of client sockets. A closed connection keeps its permit until the client
    /// has received the last bytes.
    pub client_sockets: Arc<Semaphore>,
    /// The ports on which clients are accepted.
    pub listeners: Listeners,
    /// Keeps strangers from the ports that ask for no proof of identity.
    pub(crate) gate: Arc<Gate>,
    /// TLS for clients; `None` without it.
    pub client_tls: Option<ClientPortTls>,
    /// What the last check of this replica's certificates has found.
    pub(crate) certificates: Mutex<CertificateHealth>,
    /// What the last check of the other voters has found.
    pub(crate) reachability: Mutex<Reachability>,
    /// What the last check of the data directories has found.
    pub(crate) lost_files: Mutex<Option<String>>,
    pub(crate) trends: Mutex<Trends>,
    pub(crate) leases: Leases,
    /// The bytes that wait to be sent to the leader, or to each learner, at the last look.
    pub(crate) backlogs: Mutex<BTreeMap<ServerId, usize>>,
    /// The limits that all clients share.
    pub limits: Arc<Limits>,
    pub metrics: Arc<Metrics>,
    /// The users who may log in with SASL; `None` without SASL.
    pub sasl: Option<ReloadedUsers>,
    /// The audit log; `None` without it.
    pub audit: Option<Arc<AuditLog>>,
    /// Records who writes, for the history; `None` without one.
    pub clients: Option<ClientLog>,
    /// The directory of the snapshots, once the replica has data.
    pub snapshots: OnceLock<PathBuf>,
    /// The history on the disks, at the last look.
    pub(crate) history: parking_lot::Mutex<Extent>,
    /// Why this process has last removed history that is younger than `history.retainHours`.
    pub(crate) history_shortage: Mutex<Option<String>>,
    /// The time from which clients other than superusers see the history.
    pub(crate) history_since_ms: i64,
    /// Who has a query of the history running, and of which kind.
    pub(crate) history_queries: Mutex<Vec<(bool, String)>>,
    /// The key that all replicas share, once this one has it.
    pub(crate) password_key: Mutex<Option<PasswordKey>>,
    /// Counts wrong passwords.
    pub failed_attempts: FailedAttempts,
    pub clock: Arc<dyn Clock>,
    pub mailbox: Mailbox<CoreEvent>,
    /// The state that the core thread last published.
    pub status: watch::Sender<ReplicaStatus>,
    warnings: Mutex<Limiter<String>>,
    /// The trace mask that `stmk` sets and `gtmk` returns. It does not affect the log.
    pub trace_mask: AtomicI64,
    /// Monotonic time of the start in milliseconds.
    pub started_ms: u64,
}

impl SharedState {
    /// Creates the state at startup.
    pub fn new(
        config: ServerConfig,
        database: Arc<Database>,
        clock: Arc<dyn Clock>,
    ) -> SharedState {
        let (per_address_max, total_max) =
            (config.connections_per_address_max, config.connections_max);
        let metrics = Arc::new(Metrics::default());
        let mut settings = config.limits.clone();
        settings.multi_read.frame_length_max = config.frame_length_max;
        let limits = Arc::new(Limits::new(settings, Arc::clone(&metrics)));
        database.watches.lock().limit_per_address(config.limits.watches_per_address);
        SharedState {
            connections: ConnectionRegistry::new(per_address_max, total_max, Arc::clone(&limits)),
            limits,
            connection_tasks: TaskTracker::new(),
            disk_tasks: TaskTracker::new(),
            client_sockets: Arc::new(Semaphore::new(config.client_sockets_max)),
            listeners: Listeners::default(),
            gate: Arc::new(Gate::new(config.admitted_networks.clone())),
            client_tls: None,
            certificates: Mutex::default(),
            reachability: Mutex::default(),
            lost_files: Mutex::default(),
            trends: Mutex::default(),
            leases: Leases::default(),
            backlogs: Mutex::default(),
            database,
            status: watch::Sender::new(ReplicaStatus::default()),
            warnings: Mutex::new(Limiter::once_per_minute()),
            trace_mask: AtomicI64::new(DEFAULT_TRACE_MASK),
            metrics,
            sasl: None,
            snapshots: OnceLock::new(),
            history: Default::default(),
            history_shortage: Mutex::default(),
            history_since_ms: clock.wall_ms(),
            history_queries: Mutex::default(),
            password_key: Mutex::default(),
            audit: None,
            clients: None,
            failed_attempts: FailedAttempts::default(),
            mailbox: Mailbox::default(),
            started_ms: clock.monotonic_ms(),
            clock,
            config,
        }
    }

    /// Admits the addresses of these members, and of those in the configuration file.
    pub(crate) fn note_members<'a>(&'a self, members: impl IntoIterator<Item = &'a Member>) {
        let lines = members.into_iter().chain(&self.config.members);
        let hosts = lines.flat_map(|member| &member.addresses).map(|(host, ..)| host.clone());
        self.gate.set_members(hosts.collect());
    }

    /// Records a wrong password, which delays further attempts from the same address.
    pub fn note_failed_authentication(&self, peer: IpAddr) {
        self.failed_attempts.note(peer, self.clock.monotonic_ms());
        self.metrics.auth_failures.add(1);
    }

    /// Logs a warning about a client; repeats it at most once per minute.
    pub fn warn_limited(&self, warning: &str) {
        let now = Duration::from_millis(self.clock.monotonic_ms());
        match self.warnings.lock().admit_with_count(warning.into(), now) {
            None => {}
            Some(0) => warn!("{warning}"),
            Some(suppressed) => warn!(suppressed, "{warning}"),
        }
    }
}
