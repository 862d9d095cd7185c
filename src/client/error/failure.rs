//! Why a connection has ended, or could not be opened. No I/O.

use std::borrow::Cow;

/// Why a connection to a server has ended, or is not open yet. It displays the reason, with a fix
/// if there is one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ConnectionFailure {
    kind: FailureKind,
    reason: Cow<'static, str>,
}

/// The kinds of [`ConnectionFailure`] on which a diagnosis can depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The server has accepted the connection, and then closed it without a reason.
    Closed,
    /// The same during the TLS handshake.
    ClosedInHandshake,
    /// The client has left a running server because a quorum was lost or regained.
    Quorum,
    /// The server refuses sessions because its disk is full.
    DiskFull,
    /// The servers have another tree than the one that the client has seen.
    UnrelatedTree,
    /// The server has rejected the client's certificate as expired or not valid yet.
    Expired,
    /// The server has rejected the client's certificate as revoked.
    Revoked,
    /// Either side has rejected the certificate of the other for another reason, or misses it.
    Rejected,
    /// TLS has failed otherwise, or only one side uses it.
    Tls,
    /// Anything else, such as a refused connection or an attempt in progress.
    Other,
}

impl FailureKind {
    /// Returns whether either side has rejected the certificate of the other, or misses it.
    pub fn is_rejection(self) -> bool {
        matches!(self, FailureKind::Expired | FailureKind::Revoked | FailureKind::Rejected)
    }

    /// Returns whether the server has accepted the connection, and then closed it.
    pub fn is_closed(self) -> bool {
        matches!(self, FailureKind::Closed | FailureKind::ClosedInHandshake)
    }
}

impl ConnectionFailure {
    pub(crate) const CLOSED: Self =
        Self::fixed(FailureKind::Closed, "server closed the connection");
    pub(crate) const CLOSED_BY_PEER: Self =
        Self::fixed(FailureKind::Closed, "the peer closed the connection");
    pub(crate) const CLOSED_IN_HANDSHAKE: Self = Self::fixed(
        FailureKind::ClosedInHandshake,
        "the server closed the connection during the TLS handshake: use its secureClientPort, or \
         connect without tls-ca; or it has reached maxClientCnxns or maxCnxns",
    );
    pub(crate) const READ_ONLY: Self =
        Self::fixed(FailureKind::Quorum, "server is read-only: no quorum");
    pub(crate) const QUORUM_IS_BACK: Self =
        Self::fixed(FailureKind::Quorum, "the server has a quorum again");
    pub(crate) const SWITCHING_TO_QUORUM: Self =
        Self::fixed(FailureKind::Quorum, "switching to a server with a quorum");
    pub(crate) const NEW_TIMEOUT: Self =
        Self::fixed(FailureKind::Other, "reconnecting to shorten the session timeout");
    pub(crate) const DISK_FULL: Self =
        Self::fixed(FailureKind::DiskFull, "the server's disk is full: free some space there");
    pub(crate) const UNRELATED_TREE: Self = Self::fixed(
        FailureKind::UnrelatedTree,
        "the servers have a new tree, unrelated to the one that this client has seen (restore a \
         backup on each replica with 'znode ensemble join --restore'; or restart this program or \
         mount to accept the new tree)",
    );
    pub(crate) const REQUIRES_TLS: Self = Self::fixed(
        FailureKind::Tls,
        "the server requires TLS on this port: use its clientPort, or name its authority (tls-ca)",
    );

    // The steps of an attempt that has neither failed nor succeeded.
    pub(crate) const RESOLVING: Self = Self::fixed(FailureKind::Other, "still resolving host name");
    pub(crate) const CONNECTING: Self = Self::fixed(FailureKind::Other, "still connecting");
    /// The hellos are the first large packets, above all with the post-quantum key exchange.
    pub(crate) const HANDSHAKE_STALLED: Self = Self::fixed(
        FailureKind::Tls,
        "TLS handshake unanswered (the server hangs, or the path drops large packets: check the MTU)",
    );

    const fn fixed(kind: FailureKind, reason: &'static str) -> ConnectionFailure {
        ConnectionFailure { kind, reason: Cow::Borrowed(reason) }
    }

    pub(crate) fn new(kind: FailureKind, reason: impl Into<String>) -> ConnectionFailure {
        ConnectionFailure { kind, reason: Cow::Owned(reason.into()) }
    }

    /// Returns its kind.
    pub fn kind(&self) -> FailureKind {
        self.kind
    }
}

/// A failure of the kind [`FailureKind::Other`].
impl<T: Into<String>> From<T> for ConnectionFailure {
    fn from(reason: T) -> ConnectionFailure {
        ConnectionFailure::new(FailureKind::Other, reason)
    }
}
