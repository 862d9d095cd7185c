//! Accepts and dials connections on a port for peers, with or without TLS, and performs the
//! handshake within a time limit. `LinkSet` and `QuorumPort` use the connections.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, ServerConnection};
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, SetOnce};
use tokio::task::JoinSet;
use tokio::time::Instant;
use znodefs_client::tls::{Revocations, Transport, revocable, role_of};
use znodefs_common::program::log::Limiter;
use znodefs_common::program::newcomers::{InUse, Newcomers};
use znodefs_wire::role::Role;
use znodefs_wire::role::revocation::Revocable;

use super::LinkOptions;
use super::handshake::{self, EnsembleId, HandshakeError, Hello, IncomingProtocol, ServerId};
use super::peer_connection::SendQueue;
use super::sightings::{Running, Sighting, Sightings};
use super::tcp::connect_tcp;
use crate::security::gate::{Gate, Port};
use crate::security::tls::{QuorumTls, verify};

/// Time limit for a connection and its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of handshakes in progress; another one replaces the oldest.
const HANDSHAKES_MAX: usize = 64;
/// Pause after an error of accept(2).
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// Limits for draining a rejected connection: closing it with unread bytes would discard the reason
/// sent to the peer.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: u64 = 64 << 10;

const REVOKED: &str = "the certificate was revoked";

/// The state of a port for peers.
pub(super) struct Endpoint {
    pub(super) options: LinkOptions,
    ensemble_id: Mutex<Option<EnsembleId>>,
    /// A port listens before its owner knows the members.
    knows_members: SetOnce<()>,
    warnings: Mutex<Limiter<String>>,
    sightings: Mutex<Sightings>,
    started: Instant,
}

/// The other members, each with its addresses `HOST:PORT`.
pub(super) type Members = HashMap<ServerId, Vec<String>>;

/// Owner of an [`Endpoint`], which uses its connections.
pub(super) trait Host: Send + Sync + 'static {
    fn endpoint(&self) -> &Endpoint;
    fn members(&self) -> Members;
    /// Returns a reason to reject an incoming connection, if any.
    fn rejection_reason(&self, hello: &Hello) -> Option<String>;
    /// Uses an incoming connection until it configs.
    fn run_accepted(
        self: Arc<Self>,
        peer: ServerId,
        stream: Transport,
    ) -> impl Future<Output = ()> + Send;
}

/// An error after trying all addresses of a peer.
pub(super) struct DialError {
    /// Each address with its error.
    pub(super) reason: String,
    /// Whether the peer was reached, so that retrying does not help.
    pub(super) is_rejection: bool,
}

impl Endpoint {
    pub(super) fn new(options: LinkOptions, ensemble_id: Option<EnsembleId>) -> Endpoint {
        Endpoint {
            options,
            ensemble_id: Mutex::new(ensemble_id),
            knows_members: SetOnce::new(),
            warnings: Mutex::new(Limiter::once_per_minute()),
            sightings: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Restricts connections to replicas of this ensemble.
    pub(super) fn set_ensemble_id(&self, ensemble_id: EnsembleId) {
        *self.ensemble_id.lock() = Some(ensemble_id);
    }

    /// Lets the handshakes of incoming connections begin. Call it when [`Host::members`] is valid.
    pub(super) fn open(&self) {
        // Fails only if it is open already.
        let _ = self.knows_members.set(());
    }

    fn hello(&self) -> Hello {
        Hello {
            own_id: self.options.own_id,
            plane: self.options.plane,
            ensemble_id: *self.ensemble_id.lock(),
            instance: self.options.instance,
            meant: None,
        }
    }

    /// Logs a rejected connection; limits repetitions.
    pub(super) fn warn_limited(&self, warning: &str) {
        let plane = self.options.plane;
        match self.warnings.lock().admit_with_count(warning.into(), self.started.elapsed()) {
            None => {}
            Some(0) => tracing::warn!(%plane, "{warning}"),
            Some(suppressed) => tracing::warn!(%plane, suppressed, "{warning}"),
        }
    }

    fn note_sighting(&self, hello: &Hello, address: SocketAddr, is_admitted: bool) {
        let address = address.ip().to_canonical();
        let sighting = Sighting { instance: hello.instance, address, is_admitted };
        self.sightings.lock().add(hello.own_id, sighting, self.started.elapsed());
    }

    /// See [`Sightings::running`].
    pub(super) fn running(&self, peer: ServerId, is_linked: bool) -> Running {
        self.sightings.lock().running(peer, is_linked, self.started.elapsed())
    }

    /// Looks up the hosts of addresses `HOST:PORT` in the background.
    pub(super) fn refresh_addresses(&self, addresses: &[String]) {
        for (host, _) in addresses.iter().filter_map(|address| split(address).ok()) {
            self.options.resolver.refresh(host);
        }
    }

    /// Dials every address of a peer until one succeeds.
    pub(super) async fn dial(
        &self,
        peer: ServerId,
        addresses: &[String],
    ) -> Result<Transport, DialError> {
        let mut reasons = Vec::new();
        let mut is_rejection = false;
        for address in addresses {
            match with_timeout(self.dial_address(peer, address)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => {
                    is_rejection |= error.is_rejection();
                    reasons.push(format!("{address}: {error}"));
                }
            }
        }
        if reasons.is_empty() {
            reasons.push(HandshakeError::NoAddress.to_string());
        }
        Err(DialError { reason: reasons.join(", "), is_rejection })
    }

    async fn dial_address(
        &self,
        peer: ServerId,
        address: &str,
    ) -> Result<Transport, HandshakeError> {
        let hello = Hello { meant: Some(peer), ..self.hello() };
        let tls = self.options.tls.as_deref().filter(|tls| tls.dials);
        let (stream, theirs) = match connect(&self.options, address, tls, &hello).await {
            Err(HandshakeError::Tls(_)) if tls.is_some_and(QuorumTls::falls_back_to_plaintext) => {
                connect(&self.options, address, None, &hello).await
            }
            dialled => dialled,
        }?;
        if let Some(reason) = self.role_defect(&stream) {
            return Err(HandshakeError::Rejected(reason.into()));
        }
        if let Ok(address) = stream.tcp().peer_addr() {
            self.note_sighting(&theirs, address, true);
        }
        Ok(stream)
    }

    /// Returns the reason for which `ssl.roles` rejects the peer's certificate, if any.
    fn role_defect(&self, stream: &Transport) -> Option<&'static str> {
        let revoked = self.options.revoked.as_ref()?;
        match stream.peer_certificates().first() {
            Some(one) if role_of(one) == Some(Role::Replica) => {
                revoked.bars(one).then_some(REVOKED)
            }
            _ => Some("the certificate lacks the role 'replica' (ssl.roles)"),
        }
    }

    /// Returns the peer's key, if keys can be revoked.
    pub(super) fn revocable_key(&self, stream: &Transport) -> Option<Revocable> {
        self.options.revoked.as_ref()?;
        revocable(stream.peer_certificates().first()?)
    }

    /// Waits for the end of a connection, and closes its queue if `key` is revoked before that.
    pub(super) async fn close_if_revoked<T>(
        &self,
        key: Option<Revocable>,
        queue: &SendQueue,
        running: impl Future<Output = T>,
    ) -> T {
        let mut running = std::pin::pin!(running);
        if let Some((revoked, key)) = self.options.revoked.as_ref().zip(key) {
            tokio::select! {
                biased;
                () = revoked.wait_for(&key) => queue.close(REVOKED),
                ended = &mut running => return ended,
            }
        }
        running.await
    }

    /// Performs the handshake on an incoming connection.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        members: &Members,
        reject_if: impl Fn(&Hello) -> Option<String>,
    ) -> Result<(ServerId, Transport), HandshakeError> {
        stream.set_nodelay(true)?;
        let protocol = IncomingProtocol::detect(&stream).await?;
        let mut stream = Transport::new(stream);
        let result = match (protocol, &self.options.tls) {
            (IncomingProtocol::Tls, Some(tls)) => {
                self.accept_tls(tls, &mut stream, members, reject_if).await
            }
            (IncomingProtocol::Foreign(protocol), _) => Err(HandshakeError::Foreign(protocol)),
            (IncomingProtocol::Tls, None) => {
                handshake::reject(&mut stream, HandshakeError::UnexpectedTls).await
            }
            (IncomingProtocol::Plain, Some(tls)) if !tls.accepts_plaintext => {
                handshake::reject(&mut stream, HandshakeError::MissingTls).await
            }
            _ => handshake::accept(&mut stream, &self.hello(), reject_if).await,
        };
        match result {
            Ok(peer) => Ok((peer, stream)),
            Err(error) => {
                linger(stream).await;
                Err(error)
            }
        }
    }

    async fn accept_tls(
        &self,
        tls: &QuorumTls,
        stream: &mut Transport,
        members: &Members,
        reject_if: impl Fn(&Hello) -> Option<String>,
    ) -> Result<ServerId, HandshakeError> {
        let session = ServerConnection::new(Arc::clone(&tls.configs().server));
        stream.start_tls(session.map_err(io::Error::other)?.into()).await?;
        let certificate =
            stream.peer_certificates().first().filter(|_| tls.verifies_dialler()).cloned();
        let role_defect = self.role_defect(stream);
        let reject_if = |hello: &Hello| {
            let mismatch = certificate.as_ref().and_then(|one| self.mismatch(one, hello, members));
            role_defect.map(String::from).or(mismatch).or_else(|| reject_if(hello))
        };
        handshake::accept(stream, &self.hello(), reject_if).await
    }

    /// Returns a reason to reject the peer's certificate, if any. It must be for the host of the
    /// claimed member's server line. A replica that is not a member yet has no line, so its
    /// certificate must be for the host of any member, as which it could also have connected.
    fn mismatch(
        &self,
        certificate: &CertificateDer<'_>,
        hello: &Hello,
        members: &Members,
    ) -> Option<String> {
        let id = hello.own_id;
        let claimed = members.get(&id).filter(|addresses| !addresses.is_empty());
        let Some(addresses) = claimed else {
            if self.options.revoked.is_some() {
                // Its role shows that the authority meant it to be a replica.
                return None;
            }
            let own = &self.options.own_addresses;
            let all: Vec<String> = members.values().flatten().chain(own).cloned().collect();
            let names = verify::is_for_any(certificate, &all).err()?;
            return Some(format!(
                "server.{id} is not a member, and its certificate is for {names}, not for a member's \
                 host: first add it as an observer with `znode reconfig --wait 0 --add`"
            ));
        };
        let names = verify::is_for_any(certificate, addresses).err()?;
        Some(format!(
            "the certificate of server.{id} is for {names}, not for the host of its server line \
             ({})",
            addresses.join(" or ")
        ))
    }
}

async fn connect(
    options: &LinkOptions,
    address: &str,
    tls: Option<&QuorumTls>,
    hello: &Hello,
) -> Result<(Transport, Hello), HandshakeError> {
    let stream = connect_tcp(options, address).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_keepalive(true)?;
    let mut stream = Transport::new(stream);
    if let Some(tls) = tls {
        let session =
            ClientConnection::new(Arc::clone(&tls.configs().client), server_name(address)?);
        stream.start_tls(session.map_err(io::Error::other)?.into()).await?;
    }
    let theirs = handshake::dial(&mut stream, hello).await?;
    Ok((stream, theirs))
}

/// Lets the peer read the reason before closing the connection.
async fn linger(mut stream: Transport) {
    // The peer is rejected even if this fails.
    let _ = stream.finish().await;
    let mut sink = tokio::io::sink();
    let mut rest = (&mut stream).take(LINGER_BYTES_MAX);
    let _ = tokio::time::timeout(LINGER, tokio::io::copy(&mut rest, &mut sink)).await;
}

/// Splits `HOST:PORT`. Removes the brackets of an IPv6 address, since the resolver rejects them
/// together with a zone (`[fe80::1%eth0]`).
pub(super) fn split(address: &str) -> Result<(&str, u16), io::Error> {
    let parts = address.rsplit_once(':');
    let parts =
        parts.and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)));
    parts.ok_or_else(|| {
        let reason = format!("invalid address '{address}': expected HOST:PORT");
        io::Error::new(io::ErrorKind::InvalidInput, reason)
    })
}

/// Returns the host of `HOST:PORT` for the verification of the certificate.
fn server_name(address: &str) -> Result<ServerName<'static>, HandshakeError> {
    verify::host_of(address).ok_or_else(|| {
        let reason = format!("cannot verify a certificate for '{address}': invalid host name");
        HandshakeError::Io(io::Error::new(io::ErrorKind::InvalidInput, reason))
    })
}

async fn with_timeout<T>(
    attempt: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, attempt).await.unwrap_or(Err(HandshakeError::TimedOut))
}

/// Accepts connections until `end` is notified or the host is dropped; then runs the accepted ones
/// to completion.
pub(super) async fn accept_peers<H: Host>(listener: TcpListener, host: Weak<H>, end: Arc<Notify>) {
    let mut connections = JoinSet::new();
    let mut newcomers = Newcomers::new(HANDSHAKES_MAX);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = end.notified() => break,
        };
        while connections.try_join_next().is_some() {}
        let Some(host) = host.upgrade() else { return };
        match accepted {
            Ok((stream, address)) => {
                let established = InUse::default();
                let accepting = accept_peer(host, stream, address, Arc::clone(&established));
                newcomers.add(connections.spawn(accepting), established);
            }
            Err(error) => {
                // Usually out of file descriptors: do not spin.
                tracing::warn!(%error, "cannot accept a connection from a peer");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn accept_peer<H: Host>(
    host: Arc<H>,
    stream: TcpStream,
    address: SocketAddr,
    established: InUse,
) {
    let endpoint = host.endpoint();
    endpoint.knows_members.wait().await;
    if let Some(gate) = &endpoint.options.gate
        && !gate.admits(address.ip()).await
    {
        // Only the deadline can fail.
        let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, refuse(gate, stream, address)).await;
        return;
    }
    let members = host.members();
    let reject_if = |hello: &Hello| {
        let reason = host.rejection_reason(hello);
        if members.contains_key(&hello.own_id) {
            endpoint.note_sighting(hello, address, reason.is_none());
        }
        reason
    };
    match with_timeout(endpoint.accept(stream, &members, reject_if)).await {
        Ok((peer, stream)) => {
            established.store(true, Relaxed);
            Arc::clone(&host).run_accepted(peer, stream).await;
        }
        // A peer or a health check has probed the port.
        Err(HandshakeError::NoData) => {}
        // Omit the port, which differs every time, so that repetitions are recognized.
        Err(error) => {
            let address = address.ip().to_canonical();
            endpoint.warn_limited(&format!("rejected a connection from peer {address}: {error}"));
        }
    }
}

/// Tells a stranger why it is refused, unless it only probes the port.
async fn refuse(gate: &Gate, stream: TcpStream, address: SocketAddr) {
    if IncomingProtocol::detect(&stream).await.is_ok() {
        let reason = gate.refuse(Port::Peers, address.ip());
        let mut stream = Transport::new(stream);
        // Always an error, which the gate has logged.
        let _ = handshake::reject(&mut stream, HandshakeError::Rejected(reason)).await;
        linger(stream).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dialled_host_is_extracted_for_verification() {
        for (address, host) in [
            ("zoo1:2888", "zoo1"),
            ("10.0.0.1:2888", "10.0.0.1"),
            ("[fe80::1%eth0]:2888", "fe80::1"),
        ] {
            assert_eq!(server_name(address).unwrap().to_str(), host);
        }
        assert!(server_name("not a host:1").is_err());
    }
}
