//! Starts a member: recovers its state from disk, opens the ports for peers and spawns the core
//! thread. [`recover`] comes first, and [`start`] takes its result.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use tokio::runtime::{Builder, Handle};
use tracing::{info, warn};
use znodefs_client::format_address;
use znodefs_core::Zab;
use znodefs_core::codec;
use znodefs_core::session_id::PasswordKey;
use znodefs_core::tree::{CONFIG_PATH, DataTree};
use znodefs_core::txn::{Txn, TxnBody, TxnOrigin};
use znodefs_core::zab::{Ensemble, QuorumVerifier, Recovered, ZabIdentity, ZabSettings};
use znodefs_wire::membership::Member;
use znodefs_wire::{Epoch, Zxid};

use super::core::Core;
use super::disk::MemberDisk;
use super::driver::{Driver, DriverParts};
use super::heartbeat::{self, LastTurn};
use super::member_io::{MemberIo, ReplicaPorts, SystemIo};
use super::membership::{self, PortOf, RecoveredMembership};
use super::read_only::ReadOnlyMode;
use super::running_time::{RunningTime, turn_interval_ms};
use crate::base::address::resolve_to_listen;
use crate::base::clock;
use crate::base::environment::Environment;
use crate::base::runtime::OwnRuntime;
use crate::config::ServerConfig;
use crate::ensemble::storage_backend::Workers;
use crate::ensemble::{CoreResult, recovery};
use crate::error::StartError;
use crate::link::message::{ElectionMessage, FRAME_LENGTH_MAX};
use crate::link::quorum_port::QuorumPort;
use crate::link::{LinkOptions, LinkSet, Plane};
use crate::monitoring::reachability;
use crate::persistence::files::optional::{IMPORTED_SESSIONS, WRITE_TIMES};
use crate::persistence::{Disks, EnsembleId, Storage};
use crate::replica::snapshot_task::trim_history;
use crate::replica::{Now, Replica, ReplicaParts};
use crate::security::tls::QuorumTls;
use crate::shared::SharedState;
use crate::shared::core_event::{CoreEvent, MemberEvent};
use crate::shared::database::{Database, restore_tree};

/// Maximum unsent bytes for another member; a slower one is disconnected.
const UNSENT_BYTES_MAX: usize = 128 << 20;
const UNSENT_NOTIFICATION_BYTES_MAX: usize = 1 << 20;

/// The state of a replica recovered from its disks.
pub struct RecoveredMember {
    /// The tree of the newest snapshot. Later transactions in the log are applied once they are
    /// known to be committed.
    pub database: Arc<Database>,
    storage: Storage,
    key: Option<PasswordKey>,
    zab: Recovered,
    membership: RecoveredMembership,
    disks: Disks,
    /// Whether the tree reflects a single transaction.
    tree_is_consistent: bool,
}

impl RecoveredMember {
    /// Returns the ensemble to which other replicas must belong. `None` for a member that has not
    /// adopted an epoch yet, since it may still join another ensemble.
    pub fn ensemble_id(&self) -> Option<EnsembleId> {
        let has_adopted = self.zab.current_epoch > Epoch(0) || self.zab.incomplete;
        let adopted = self.storage.identity().filter(|_| has_adopted);
        adopted.map(|identity| identity.ensemble_id)
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    /// Returns the ensemble recorded on disk.
    #[cfg(feature = "harness")]
    pub fn joined(&self) -> Option<EnsembleId> {
        self.storage.identity().map(|identity| identity.ensemble_id)
    }

    /// Passes every transaction after the snapshot to `each`.
    #[cfg(feature = "harness")]
    pub fn replay(
        &self,
        mut each: impl FnMut(Zxid, &[u8]),
    ) -> Result<Zxid, crate::persistence::StorageError> {
        self.storage.replay_after(self.zab.delivered, |zxid, payload| {
            each(zxid, payload);
            Ok(())
        })
    }

    /// Returns the recovered state of the protocol.
    #[cfg(feature = "harness")]
    pub fn history(&self) -> &Recovered {
        &self.zab
    }
}

/// Recovers a member from its disks.
pub fn recover(
    config: &ServerConfig,
    disks: Disks,
    environment: &Environment,
) -> Result<RecoveredMember, StartError> {
    // Opening the files may need the space of the history.
    let is_known_full = false;
    trim_history(config, &*disks.data, &*disks.log, &*environment.clock, is_known_full);
    recovery::adopt_directory(config, &disks)?;
    let options = recovery::storage_options(config);
    let mut storage = Storage::open(Arc::clone(&disks.data), Arc::clone(&disks.log), options)?;
    let incomplete = if config.is_member() {
        storage.distrust_if_incomplete()?
    } else {
        // No other replica could send the missing transactions.
        storage.check_committed().map(|()| false)?
    };
    if storage.identity().is_none() && !config.is_member() {
        let path = disks.data.path().display();
        info!(
            %path,
            "no data: starting with an empty tree (if this is unexpected, check the mount)"
        );
    }

    // The log after the snapshot may end with uncommitted transactions, so Zab delivers it once a
    // leader has decided.
    let hash_seed = environment.random_number()?;
    let (restored, mut tree) = restore_tree(&storage, hash_seed)?;
    // Reads without a quorum and the list of revoked keys need the tree before an election.
    let needs_tree = config.read_only_mode || config.authentication.has_roles();
    let TreePosition { delivered, is_consistent: tree_is_consistent } = if needs_tree && !incomplete
    {
        apply_committed(&storage, restored, &mut tree)?
    } else {
        TreePosition { delivered: restored, is_consistent: false }
    };

    // Use the tree: transactions just applied may have changed the members and are not delivered
    // again.
    let membership = membership::recover(config, &disks, &storage, &tree, delivered)?;
    set_config_znode(&membership.committed, &mut tree);

    let mut key = None;
    if let Some(identity) = storage.identity() {
        key = recovery::read_password_key(&disks, identity.ensemble_id)?;
    }
    let (accepted_epoch, current_epoch) = storage.epochs().unwrap_or_default();
    if current_epoch > Epoch(0) {
        config.remove_initialize_file();
    }
    storage.check_epochs()?;

    let last_logged = storage.last_zxid();
    // The tree lacks the transactions after `delivered` until a leader commits them, so its size is
    // logged when the replica serves.
    info!(%delivered, %last_logged, "recovered");
    let zab = Recovered {
        accepted_epoch,
        current_epoch,
        last_logged,
        delivered,
        incomplete,
        initialize: config.initialize,
    };
    let database = Arc::new(Database::new(tree, environment.random_number()?));
    Ok(RecoveredMember { database, storage, key, zab, membership, disks, tree_is_consistent })
}

/// How far a recovered tree has come.
struct TreePosition {
    delivered: Zxid,
    /// A fuzzy snapshot is consistent only after all transactions that it may contain.
    is_consistent: bool,
}

/// Applies the transactions known to be committed.
fn apply_committed(
    storage: &Storage,
    restored: Zxid,
    tree: &mut DataTree,
) -> Result<TreePosition, StartError> {
    let committed = storage.committed().zxid;
    if storage.last_zxid() == Zxid::ZERO && restored == Zxid::ZERO {
        // The tree of a new replica is empty.
        return Ok(TreePosition { delivered: restored, is_consistent: true });
    }
    let delivered = storage.replay_between(restored, committed, |_, payload| {
        tree.apply(&codec::decode::<Txn>(payload)?, &mut |_| {});
        Ok(())
    })?;
    let shown = storage.newest_contained(restored)?;
    Ok(TreePosition { delivered, is_consistent: committed > Zxid::ZERO && committed >= shown })
}

/// Sets `/zookeeper/config` in a new tree from the server lines, as every member does.
#[cfg(feature = "harness")]
pub fn show_server_lines(config: &ServerConfig, tree: &mut DataTree) {
    set_config_znode(&membership::of_server_lines(config), tree);
}

/// Sets `/zookeeper/config` unless a reconfiguration has done so.
fn set_config_znode(committed: &Ensemble, tree: &mut DataTree) {
    if committed.version > Zxid::ZERO || committed.description().is_empty() {
        // The tree contains that transaction, or receives it before serving clients.
        return;
    }
    if tree.node(CONFIG_PATH).is_some_and(|node| node.stat().data_length == 0) {
        // Restores by earlier releases have left it empty, with a zxid.
        tree.forget_members();
    }
    let members = committed.description().to_string();
    let data = Bytes::from(format!("{members}version=0"));
    let shown = Txn {
        zxid: Zxid::ZERO,
        session_id: znodefs_wire::SessionId(0),
        xid: 0,
        origin: TxnOrigin::default(),
        time_ms: 0,
        body: TxnBody::Reconfig { members, data },
    };
    tree.apply(&shown, &mut |_| {});
}

/// Opens the ports for other replicas, if there can be any, and starts the thread.
pub(crate) async fn start(
    shared: &Arc<SharedState>,
    recovered: RecoveredMember,
    environment: &Environment,
    tls: Option<Arc<QuorumTls>>,
    ended: impl FnOnce(CoreResult) + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let core = OwnRuntime::new(&mut Builder::new_current_thread())?;
    shared.note_members(&membership::members_of(&recovered.membership.committed));
    let ports = match own_member(&shared.config, &recovered.membership)? {
        Some(own) => {
            let options = PortOptions {
                ensemble_id: recovered.ensemble_id(),
                instance: environment.random_number()?,
                tls,
                core: core.handle().clone(),
            };
            Some(open_ports(shared, &own, options).await?)
        }
        None => None,
    };

    let connections = ports.as_ref().map(|ports| ports.port.tasks()).unwrap_or_default();
    let last_turn = LastTurn::default();
    if let Some(ports) = &ports {
        start_heartbeat(shared, ports, last_turn.clone())?;
    }

    let io = Arc::new(SystemIo { ports, runtime: Handle::current() });
    let driver = assemble(shared, recovered, environment, io)?;
    let running = Core::new(Arc::clone(shared), driver, last_turn).run(connections);
    let run = move || {
        // A task, since waking it costs less than waking the future of `block_on`.
        match core.block_on(core.spawn(running)) {
            Ok(result) => ended(result),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    };
    Ok(std::thread::Builder::new().name("znoded-core".into()).spawn(run)?)
}

/// Starts to send heartbeats whenever the core's next turn is overdue.
fn start_heartbeat(
    shared: &SharedState,
    ports: &ReplicaPorts,
    last_turn: LastTurn,
) -> io::Result<()> {
    let payload = ElectionMessage::Heartbeat.encode().map_err(io::Error::other)?;
    let send = ports.links.broadcaster(payload);
    let interval_ms = settings(&shared.config, shared.clock.wall_ms()).ping_interval_ms();
    ports.election.spawn(heartbeat::run(Arc::clone(&shared.clock), last_turn, interval_ms, send));
    Ok(())
}

/// Creates the driver of a recovered member.
pub fn assemble(
    shared: &Arc<SharedState>,
    recovered: RecoveredMember,
    environment: &Environment,
    io: Arc<dyn MemberIo>,
) -> Result<Driver, StartError> {
    let config = &shared.config;
    let RecoveredMember { database, storage, key, zab, membership, disks, tree_is_consistent } =
        recovered;
    let own = own_member(config, &membership)?;

    let clock = &environment.clock;
    let now = Now {
        monotonic_ms: clock.monotonic_ms(),
        monotonic_us: clock.monotonic_us(),
        wall_ms: clock.wall_ms(),
    };
    let ensemble_id = storage.identity().map(|identity| identity.ensemble_id);
    shared.password_key.lock().clone_from(&key);
    let parts = ReplicaParts {
        database,
        metrics: Arc::clone(&shared.metrics),
        config: config.clone(),
        epoch: zab.current_epoch,
        // An empty replica may have local sessions, whose passwords must be secret too.
        password_key: match &key {
            Some(key) => key.clone(),
            None => PasswordKey(environment.random_bytes()?),
        },
        seed: environment.random_number()?,
        write_times: ensemble_id.and_then(|id| WRITE_TIMES.read(&*disks.data, id)),
        imported_sessions: ensemble_id.and_then(|id| IMPORTED_SESSIONS.read(&*disks.data, id)),
        audit: shared.audit.clone(),
    };

    let workers: Arc<dyn Workers> = io.clone();
    let disk = MemberDisk::new(Arc::clone(shared), workers, disks, storage, key);
    let identity = ZabIdentity {
        id: config.server_id,
        ensemble: membership.committed.clone(),
        seed: environment.random_number()?,
    };

    let driver_parts = DriverParts {
        shared: Arc::clone(shared),
        environment: environment.clone(),
        replica: Replica::new(parts, now),
        configured: membership.committed.version,
        is_member: membership.committed.contains(identity.id),
        listening: listening(config, own.as_ref()),
        zab: Zab::new(identity, settings(config, now.wall_ms), &zab)
            .with_configurations(membership::read_configuration, membership.proposed),
        disk: disk?,
        io,
        running: running_time(config, now),
        read_only: ReadOnlyMode::new(
            config.read_only_mode,
            settings(config, now.wall_ms).tick_ms,
            tree_is_consistent,
        ),
    };
    Ok(Driver::new(driver_parts))
}

/// Returns this replica's server line; `None` without an ensemble.
fn own_member(
    config: &ServerConfig,
    membership: &RecoveredMembership,
) -> Result<Option<Member>, StartError> {
    if !config.is_member() {
        return Ok(None);
    }
    let committed = QuorumVerifier::Single(membership.committed.clone());
    membership::own_member(config, &committed).map(Some).ok_or_else(|| {
        let reason = format!("missing line server.{}", config.server_id);
        StartError::System(io::Error::other(reason))
    })
}

fn running_time(config: &ServerConfig, now: Now) -> RunningTime {
    let interval_ms = if config.is_member() {
        turn_interval_ms(settings(config, now.wall_ms).ping_interval_ms())
    } else {
        u64::MAX
    };
    RunningTime::new(interval_ms, now.monotonic_ms)
}

fn settings(config: &ServerConfig, wall_ms: i64) -> ZabSettings {
    ZabSettings {
        least_epoch: clock::epoch_at(wall_ms),
        tick_ms: config.tick.as_millis().max(1) as u64,
        init_limit: config.init_limit,
        sync_limit: config.sync_limit,
        peer_timeout_ms: config.peer_timeout.map(|timeout| timeout.as_millis() as u64),
        ..ZabSettings::default()
    }
}

/// Returns the addresses on which the replica listens from the start.
fn listening(config: &ServerConfig, own: Option<&Member>) -> HashSet<String> {
    let client = config.client_address;
    // The member's line may spell the same address differently.
    let mut names: HashSet<String> = own
        .iter()
        .filter_map(|own| own.client_address.as_ref())
        .filter(|own| own.port == client.port())
        .map(|own| format_address(&own.host, own.port))
        .collect();
    for (host, quorum, election) in own.iter().flat_map(|own| &own.addresses) {
        let host = config.quorum_host(host);
        names.extend([format_address(host, *quorum), format_address(host, *election)]);
    }
    names.insert(client.to_string());
    names
}

/// Options for the ports of a replica.
struct PortOptions {
    ensemble_id: Option<EnsembleId>,
    /// A random number of this process.
    instance: u64,
    tls: Option<Arc<QuorumTls>>,
    /// The runtime of the core thread.
    core: Handle,
}

/// Opens the ports for peers on every address of this replica's line.
async fn open_ports(
    shared: &Arc<SharedState>,
    own: &Member,
    port_options: PortOptions,
) -> Result<ReplicaPorts, StartError> {
    let PortOptions { ensemble_id, instance, tls, core } = port_options;
    let own_addresses: Vec<String> =
        own.addresses.iter().map(|(host, quorum, _)| format_address(host, *quorum)).collect();
    let asks_for_proof = tls.as_ref().is_some_and(|tls| !tls.accepts_plaintext);
    let is_guarded = !asks_for_proof && !shared.config.quorum_listen_on_all_ips;
    let options = |plane, unsent_bytes_max| LinkOptions {
        own_id: own.server_id,
        plane,
        unsent_bytes_max,
        frame_length_max: FRAME_LENGTH_MAX,
        instance,
        accepts_unknown: shared.config.reconfig_enabled,
        tls: tls.clone(),
        revoked: shared.database.revoked.get().cloned(),
        own_addresses: own_addresses.clone(),
        resolver: shared.gate.resolver.clone(),
        gate: is_guarded.then(|| Arc::clone(&shared.gate)),
    };
    let server_id = own.server_id;
    let error = |(address, source)| StartError::QuorumListen { address, server_id, source };

    let (first, others) =
        listen_addresses(&shared.config, own, |one| one.2).await.map_err(error)?;
    let sink_shared = Arc::clone(shared);
    let sink = Arc::new(move |event| {
        sink_shared.mailbox.push(CoreEvent::Member(MemberEvent::Link(event)));
    });
    if !first.ip().is_loopback()
        && let Some(risk) = risk_of_links(tls.as_deref())
    {
        warn!(
            address = %first.ip(), reason = %risk,
            "insecure connections between replicas (see docs/security.md)"
        );
    }
    let election_options = options(Plane::Election, UNSENT_NOTIFICATION_BYTES_MAX);
    let election = OwnRuntime::new(
        Builder::new_multi_thread().worker_threads(1).thread_name("znoded-election"),
    )?;
    let links = {
        let _inside = election.enter();
        LinkSet::start(first, election_options, ensemble_id, sink)
    };
    let links = links.map_err(|source| error((first, source)))?;
    for other in others {
        links.listening().add(other).map_err(|source| error((other, source)))?;
    }

    let (first, others) =
        listen_addresses(&shared.config, own, |one| one.1).await.map_err(error)?;
    let sink_shared = Arc::clone(shared);
    let sink = Arc::new(move |event| {
        sink_shared.mailbox.push(CoreEvent::Member(MemberEvent::Port(event)));
    });
    let _inside = election.enter();
    let port =
        QuorumPort::start(first, options(Plane::Quorum, UNSENT_BYTES_MAX), ensemble_id, core, sink)
            .map_err(|source| error((first, source)))?;
    let is_loopback = others.iter().chain([&first]).all(|one| one.ip().is_loopback());
    let loopback = is_loopback.then(|| first.ip());
    election.spawn(reachability::run(shared.clone(), port.probe(), links.link_check(), loopback));
    for other in others {
        port.listening().add(other).map_err(|source| error((other, source)))?;
    }
    Ok(ReplicaPorts { links, port: Arc::new(port), election })
}

/// Describes the risk of unauthenticated connections between replicas, if any.
fn risk_of_links(tls: Option<&QuorumTls>) -> Option<&'static str> {
    match tls {
        None => Some(
            "every process that can connect to the quorum or election port can read and change all \
             data; set quorum.secretFile or sslQuorum",
        ),
        Some(tls) if tls.accepts_plaintext => Some(
            "replicas without TLS are accepted, so every process that can connect to the quorum or \
             election port can read and change all data; set portUnification=false or \
             quorum.secretRequired=true",
        ),
        Some(_) => None,
    }
}

/// Waits until one port of this replica can be opened on all its addresses; returns the first and
/// the others.
async fn listen_addresses(
    config: &ServerConfig,
    own: &Member,
    port_of: PortOf,
) -> Result<(SocketAddr, Vec<SocketAddr>), (SocketAddr, io::Error)> {
    let mut addresses = Vec::new();
    for one in &own.addresses {
        let host = config.quorum_host(&one.0);
        for found in resolve_to_listen(host, port_of(one), config.bind_retries).await? {
            if !addresses.contains(&found) {
                addresses.push(found);
            }
        }
    }
    // There is at least one: a server line has an address, which has been resolved.
    let first = addresses.remove(0);
    Ok((first, addresses))
}
