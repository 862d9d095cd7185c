//! The interface between a member's core thread and the rest of the system: network, helper threads
//! and tasks. The simulator implements it too.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Handle;
use znodefs_core::tree::DataTree;
use znodefs_core::zab::{Effect, ServerId};

use super::log_read::LogReading;
use super::snapshot_transfer::SnapshotTransfer;
use crate::base::address;
use crate::base::runtime::OwnRuntime;
use crate::ensemble::storage_backend::Workers;
use crate::link::quorum_port::QuorumPort;
use crate::link::{LinkSet, Listening, Plane};
use crate::net;
use crate::persistence::{EnsembleId, LogThread, LogWorker};
use crate::replica::snapshot_task::SnapshotTask;
use crate::shared::SharedState;
use crate::shared::core_event::{CoreEvent, Lookup, MemberEvent};

/// How often a finished snapshot checks whether the log has caught up with it.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The addresses `HOST:PORT` of the other members.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// Addresses of the quorum ports.
    pub quorum: HashMap<ServerId, Vec<String>>,
    /// Addresses of the election ports.
    pub election: HashMap<ServerId, Vec<String>>,
}

/// I/O of a member. Nothing blocks; replies arrive as
/// [`MemberEvent`]s.
pub trait MemberIo: Workers {
    /// Sends an election notification, which may be lost.
    fn notify(&self, peer: ServerId, payload: &[u8]);
    /// Closes an election link after a protocol violation; it reconnects.
    fn break_link(&self, peer: ServerId, reason: &str);
    /// Connects to a member's quorum port.
    fn connect(&self, peer: ServerId);
    /// Queues a message on a quorum connection until [`flush`](Self::flush). A slow connection is
    /// closed with an event.
    fn send(&self, connection: u64, payload: &[u8]);
    /// Sends the queued messages.
    fn flush(&self) {}
    /// Returns the number of bytes that are queued on a quorum connection.
    fn unsent_bytes(&self, _connection: u64) -> usize {
        0
    }
    /// Closes a quorum connection after sending the queued messages, unless that takes long.
    fn disconnect(&self, connection: u64);
    /// Restricts connections to members of this ensemble.
    fn set_ensemble_id(&self, ensemble_id: EnsembleId);
    /// Sends a snapshot on a quorum connection; later messages follow it.
    fn send_snapshot(&self, transfer: SnapshotTransfer);
    /// Reads a part of the log for a learner once it has received most of the previous one.
    fn read_log(&self, reading: LogReading);
    /// Drops a replaced tree in the background.
    fn discard(&self, tree: DataTree);
    fn set_peers(&self, _peers: Peers) {}
    /// Resolves a new host name in this replica's server line.
    fn look_up(&self, _service: &Arc<SharedState>, _host: &str, _port: u16) {}
    /// Listens for replicas on another address after a change of this replica's server line.
    fn listen(&self, _plane: Plane, _address: SocketAddr) -> io::Result<()> {
        Ok(())
    }
    /// Stops listening for replicas on a port; keeps existing connections.
    fn end_listening(&self, _plane: Plane, _port: u16) -> bool {
        false
    }
    /// Stops listening for clients on a port; keeps existing connections.
    fn end_listening_for_clients(&self, _service: &SharedState, _port: u16) -> bool {
        false
    }
    /// Listens for clients on this address instead of others with the same port.
    fn listen_for_clients(
        &self,
        _service: &Arc<SharedState>,
        _address: SocketAddr,
    ) -> io::Result<()> {
        Ok(())
    }
    /// Called with each effect of the protocol before its execution, for checks in the simulator.
    fn observe(&self, _effect: &Effect) {}
}

/// The ports for other replicas.
pub(super) struct ReplicaPorts {
    pub links: LinkSet,
    pub port: Arc<QuorumPort>,
    /// Runs the links and the port's handshakes. The tasks of clients may occupy all other threads
    /// while they wait for the tree, or reconnect after an election.
    pub election: OwnRuntime,
}

/// The real network and threads.
pub(super) struct SystemIo {
    /// `None` for a replica without an ensemble.
    pub ports: Option<ReplicaPorts>,
    pub runtime: Handle,
}

impl ReplicaPorts {
    fn listening(&self, plane: Plane) -> &Listening {
        match plane {
            Plane::Quorum => self.port.listening(),
            Plane::Election => self.links.listening(),
        }
    }
}

/// Runs each worker on its own thread.
impl Workers for SystemIo {
    fn start_log(&self, worker: LogWorker) -> io::Result<Option<LogThread>> {
        LogThread::run(worker).map(Some)
    }

    fn start_snapshot(&self, task: SnapshotTask) -> io::Result<Option<JoinHandle<()>>> {
        let name = "znoded-snapshot".into();
        let pause = || std::thread::sleep(LOG_POLL_INTERVAL);
        std::thread::Builder::new().name(name).spawn(move || task.run_with(pause)).map(Some)
    }

    fn start_saving(&self, save: Box<dyn FnOnce() + Send>) -> io::Result<Option<JoinHandle<()>>> {
        std::thread::Builder::new().name("znoded-save".into()).spawn(save).map(Some)
    }
}

impl MemberIo for SystemIo {
    fn notify(&self, peer: ServerId, payload: &[u8]) {
        if let Some(ports) = &self.ports {
            ports.links.send(peer, payload);
        }
    }

    fn break_link(&self, peer: ServerId, reason: &str) {
        if let Some(ports) = &self.ports {
            ports.links.disconnect(peer, reason);
        }
    }

    fn connect(&self, peer: ServerId) {
        if let Some(ports) = &self.ports {
            ports.port.connect(peer);
        }
    }

    fn send(&self, connection: u64, payload: &[u8]) {
        if let Some(ports) = &self.ports {
            ports.port.send(connection, payload);
        }
    }

    fn flush(&self) {
        if let Some(ports) = &self.ports {
            ports.port.flush();
        }
    }

    fn unsent_bytes(&self, connection: u64) -> usize {
        self.ports.as_ref().map_or(0, |ports| ports.port.unsent_bytes(connection))
    }

    fn disconnect(&self, connection: u64) {
        if let Some(ports) = &self.ports {
            ports.port.disconnect(connection);
        }
    }

    fn set_ensemble_id(&self, ensemble_id: EnsembleId) {
        if let Some(ports) = &self.ports {
            ports.links.set_ensemble_id(ensemble_id);
            ports.port.set_ensemble_id(ensemble_id);
        }
    }

    fn send_snapshot(&self, transfer: SnapshotTransfer) {
        let stream =
            self.ports.as_ref().and_then(|ports| ports.port.start_stream(transfer.connection().0));
        if let Some(stream) = stream {
            self.runtime.spawn(transfer.send(stream));
        }
    }

    fn read_log(&self, reading: LogReading) {
        if let Some(ports) = &self.ports {
            self.runtime.spawn(reading.read_when_drained(Arc::clone(&ports.port)));
        }
    }

    fn set_peers(&self, peers: Peers) {
        if let Some(ports) = &self.ports {
            ports.port.set_peers(peers.quorum);
            ports.links.set_peers(peers.election);
        }
    }

    fn look_up(&self, shared: &Arc<SharedState>, host: &str, port: u16) {
        let (shared, host) = (Arc::clone(shared), host.to_owned());
        self.runtime.spawn(async move {
            let found = address::look_up(&host, port).await.map_err(|error| error.to_string());
            let lookup = Lookup { host, port, found };
            shared.mailbox.push(CoreEvent::Member(MemberEvent::Lookup(lookup)));
        });
    }

    fn listen(&self, plane: Plane, address: SocketAddr) -> io::Result<()> {
        let ports = self.ports.as_ref();
        ports.map_or(Ok(()), |ports| ports.listening(plane).add(address).map(drop))
    }

    fn end_listening(&self, plane: Plane, port: u16) -> bool {
        self.ports.as_ref().is_some_and(|ports| ports.listening(plane).end(port))
    }

    fn end_listening_for_clients(&self, shared: &SharedState, port: u16) -> bool {
        shared.listeners.end(port)
    }

    fn listen_for_clients(&self, shared: &Arc<SharedState>, address: SocketAddr) -> io::Result<()> {
        let _inside = self.runtime.enter();
        net::move_client_port(address, shared)
    }

    fn discard(&self, tree: DataTree) {
        // Dropping a large tree takes a while.
        self.runtime.spawn_blocking(move || drop(tree));
    }
}
