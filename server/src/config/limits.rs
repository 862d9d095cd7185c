//! The configured limits on what clients may use, with their defaults.

use znodefs_core::tree::read_request::MultiReadLimits;

/// The configured limits; 0 means no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitSettings {
    /// Bytes of requests and replies buffered for all connections (`maxClientBufferBytes`).
    pub buffer_bytes: usize,
    /// Watches of all connections from one address (`maxWatchesPerAddress`).
    pub watches_per_address: usize,
    /// Open sessions created here by clients at one address (`maxSessionsPerAddress`).
    pub sessions_per_address: usize,
    /// Ephemeral znodes of one session (`maxEphemeralsPerSession`).
    pub ephemerals_per_session: usize,
    /// Bytes of the whole tree (`maxTreeBytes`).
    pub tree_bytes: u64,
    /// TLS handshakes in progress (`netty.server.outstandingHandshake.limit`).
    pub tls_handshakes: usize,
    /// New connections of clients (`connection_throttle_*`).
    pub connections: Rate,
    /// Backups by the admin server (`admin.rateLimiterIntervalInMS`).
    pub backups: Rate,
    /// The limits of one `multiRead` (`multiRead.*`).
    pub multi_read: MultiReadLimits,
}

/// The settings of a token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The capacity; 0 for no limit.
    pub tokens: u64,
    /// Tokens added after each `fill_ms`.
    pub fill_count: u64,
    /// Milliseconds between two refills; 0 for no limit.
    pub fill_ms: u64,
}

impl Default for LimitSettings {
    fn default() -> LimitSettings {
        LimitSettings {
            buffer_bytes: 128 << 20,
            watches_per_address: 1_000_000,
            sessions_per_address: 10_000,
            ephemerals_per_session: 100_000,
            tree_bytes: 0,
            tls_handshakes: 0,
            connections: Rate { tokens: 0, fill_count: 1, fill_ms: 1 },
            backups: Rate { tokens: 1, fill_count: 1, fill_ms: 0 },
            multi_read: MultiReadLimits::default(),
        }
    }
}
