//! The handshake of a connection between replicas. Both sides identify themselves, and reject a
//! peer of another ensemble or version, with the same ID, or not in the configuration. The rejected
//! side receives the reason.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use znodefs_core::codec::{self, CodecError};

use super::frame::{self, FrameError, HEADER_LENGTH, Header};
use crate::link::foreign_protocol::Protocol;
use crate::security::tls;

pub(crate) use crate::persistence::EnsembleId;
pub(crate) use znodefs_core::zab::ServerId;

/// One of the two ports of a replica for its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plane {
    /// For leader and learners.
    Quorum,
    Election,
}

impl fmt::Display for Plane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Plane::Quorum => "quorum",
            Plane::Election => "election",
        })
    }
}

/// Maximum length of a handshake message in bytes.
const HELLO_LENGTH_MAX: usize = 1024;

/// The identity that a replica claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// ID of the sender.
    pub own_id: ServerId,
    /// The port that the sender expects.
    pub plane: Plane,
    /// The ensemble; `None` while the data directory is empty.
    pub ensemble_id: Option<EnsembleId>,
    /// A random number of the sender's process.
    pub instance: u64,
    /// The replica that the sender expects, if it dialled.
    pub meant: Option<ServerId>,
}

/// The reply of the dialled replica.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HandshakeReply {
    Welcome(Hello),
    Refused(String),
}

/// An error that prevents a connection between replicas.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("rejected by the peer: {0}")]
    RejectedByPeer(String),
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("{}", .0.between_replicas())]
    Foreign(Protocol),
    #[error("malformed handshake: {0}")]
    Codec(#[from] CodecError),
    #[error(
        "the peer uses TLS, but this replica does not: set sslQuorum to the same value on both sides"
    )]
    UnexpectedTls,
    #[error(
        "the peer does not use TLS, which this replica requires: set sslQuorum to the same value \
         on both sides"
    )]
    MissingTls,
    #[error("{0}")]
    Tls(String),
    #[error("{}", describe(.0))]
    Io(io::Error),
    #[error("closed before its first byte")]
    NoData,
    #[error("timed out")]
    TimedOut,
    #[error("unknown address")]
    NoAddress,
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> HandshakeError {
        match tls::errors::describe(&error) {
            Some(reason) => HandshakeError::Tls(reason),
            None => HandshakeError::Io(error),
        }
    }
}

/// Describes an I/O error of a connection between replicas in the usual terms.
fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".into(),
        io::ErrorKind::TimedOut => "timed out".into(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            "the peer closed the connection: check that znoded listens there".into()
        }
        _ => {
            let text = error.to_string();
            // Remove the standard library's prefix.
            match text.strip_prefix("failed to lookup address information: ") {
                Some(reason) => format!("host not found: {reason}"),
                None => text,
            }
        }
    }
}

impl HandshakeError {
    /// Whether the peer was reached, so that retrying does not help.
    pub(crate) fn is_rejection(&self) -> bool {
        !matches!(
            self,
            HandshakeError::Io(_) | HandshakeError::TimedOut | HandshakeError::NoAddress
        )
    }
}

/// The protocol of an incoming connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IncomingProtocol {
    /// Frames without TLS.
    Plain,
    Tls,
    /// A known protocol that does not belong on this port.
    Foreign(Protocol),
    Unknown,
}

impl IncomingProtocol {
    /// Detects the protocol from the first bytes without consuming them.
    pub(super) async fn detect(stream: &TcpStream) -> Result<IncomingProtocol, HandshakeError> {
        let mut first = [0; 4];
        let length = stream.peek(&mut first).await?;
        if length == 0 {
            return Err(HandshakeError::NoData);
        }
        // One byte suffices to distinguish TLS from a frame; the rest may arrive later.
        Ok(match (first[0], Protocol::of(&first[..length])) {
            (frame::FIRST_BYTE, _) => IncomingProtocol::Plain,
            // A TLS handshake record.
            (0x16, _) => IncomingProtocol::Tls,
            (_, Some(protocol)) => IncomingProtocol::Foreign(protocol),
            _ => IncomingProtocol::Unknown,
        })
    }
}

/// Rejects an incoming connection with a frame without TLS. A peer that uses TLS cannot read it,
/// but reports an invalid TLS message.
pub(super) async fn reject(
    stream: &mut (impl AsyncWrite + Unpin),
    error: HandshakeError,
) -> Result<ServerId, HandshakeError> {
    let reason = match &error {
        HandshakeError::MissingTls => {
            "TLS is required: set sslQuorum to the same value on both sides".to_string()
        }
        other => other.to_string(),
    };
    send(stream, &HandshakeReply::Refused(reason)).await?;
    Err(error)
}

/// Returns the reason to reject `theirs`, if any.
fn rejection_reason(own: &Hello, theirs: &Hello) -> Option<String> {
    if own.plane != theirs.plane {
        return Some(format!(
            "expected the {1} port, reached the {0} port: the ports of a server line are swapped on \
             one side",
            own.plane, theirs.plane
        ));
    }
    if own.own_id == theirs.own_id {
        return Some(id_conflict(own.own_id));
    }
    if let Some(meant) = theirs.meant.filter(|meant| *meant != own.own_id) {
        return Some(format!(
            "reached replica {} instead of replica {}: check the server lines and myid",
            own.own_id.0, meant.0
        ));
    }
    if let Some(meant) = own.meant.filter(|meant| *meant != theirs.own_id) {
        return Some(format!(
            "replica {} replied instead of replica {}: check the server lines and myid",
            theirs.own_id.0, meant.0
        ));
    }
    match (own.ensemble_id, theirs.ensemble_id) {
        (Some(own), Some(theirs)) if own != theirs => Some(format!(
            "the replicas belong to different ensembles ({theirs} and {own}): one of them has the \
             wrong data directory or the wrong server lines, or was restored from another backup (to \
             replace a member, start it with an empty dataDir)"
        )),
        _ => None,
    }
}

async fn send<T: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    record: &T,
) -> Result<(), HandshakeError> {
    let mut payload = Vec::new();
    codec::encode_into(record, &mut payload)?;
    let mut bytes = Vec::new();
    frame::put_frame(&mut bytes, &payload);
    stream.write_all(&bytes).await?;
    Ok(stream.flush().await?)
}

async fn receive<T: for<'de> Deserialize<'de>>(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<T, HandshakeError> {
    let mut header = [0; HEADER_LENGTH];
    stream.read_exact(&mut header).await?;
    let header = Header::decode(&header, HELLO_LENGTH_MAX).map_err(|error| {
        match (error, Protocol::of(&header)) {
            (FrameError::NotAFrame, Some(protocol)) => HandshakeError::Foreign(protocol),
            _ => error.into(),
        }
    })?;
    let mut payload = vec![0; header.length];
    stream.read_exact(&mut payload).await?;
    header.check(&payload)?;
    Ok(codec::decode(&payload)?)
}

/// Performs the handshake on an outgoing connection. Returns the peer's identity.
pub(crate) async fn dial(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Hello,
) -> Result<Hello, HandshakeError> {
    send(stream, own).await?;
    let theirs = match receive(stream).await? {
        HandshakeReply::Welcome(theirs) => theirs,
        HandshakeReply::Refused(reason) => return Err(HandshakeError::RejectedByPeer(reason)),
    };
    match rejection_reason(own, &theirs) {
        Some(reason) => Err(HandshakeError::Rejected(reason)),
        None => Ok(theirs),
    }
}

/// Performs the handshake on an incoming connection. `reject_if` returns further reasons to reject
/// the peer.
pub(crate) async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Hello,
    reject_if: impl Fn(&Hello) -> Option<String>,
) -> Result<ServerId, HandshakeError> {
    let theirs: Hello = match receive(stream).await {
        Ok(theirs) => theirs,
        Err(HandshakeError::Frame(error)) => {
            // The peer may have another version: send the reason in case it can decode it.
            let _ = send(stream, &HandshakeReply::Refused(error.to_string())).await;
            return Err(error.into());
        }
        Err(error) => return Err(error),
    };
    if let Some(reason) = rejection_reason(own, &theirs).or_else(|| reject_if(&theirs)) {
        send(stream, &HandshakeReply::Refused(reason.clone())).await?;
        return Err(HandshakeError::Rejected(reason));
    }
    send(stream, &HandshakeReply::Welcome(*own)).await?;
    Ok(theirs.own_id)
}

/// Reason to reject a replica that is not configured.
pub(crate) fn not_configured(peer: ServerId) -> String {
    format!("replica {} is not in this replica's configuration", peer.0)
}

/// Reason to reject a second replica with the same ID.
pub(crate) fn id_conflict(id: ServerId) -> String {
    format!("two replicas have the ID {}: set a unique number in each myid", id.0)
}
