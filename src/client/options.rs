//! Options of a client. The folder reads them from the files of a host.

#[doc(hidden)]
pub mod config_file;
#[doc(hidden)]
pub mod credential;
mod host_config;

use std::time::Duration;

use bytes::Bytes;

use crate::tls::ClientTls;
use crate::wire::FRAME_LENGTH_MAX_DEFAULT;
pub use host_config::{ConnectError, HostConfig};

/// The environment variable for [`ClientOptions::frame_length_max`].
pub const JUTE_MAXBUFFER: &str = "JUTE_MAXBUFFER";

/// Options of a client. Start with the default:
///
/// ```
/// # use std::time::Duration;
/// let options = znodefs_client::ClientOptions::default()
///     .with_session_timeout(Duration::from_secs(30))
///     .with_auth("digest", "alice:secret");
/// ```
#[derive(Clone)]
pub struct ClientOptions {
    /// The requested session timeout; the server may grant a different one. Default 10 s.
    pub session_timeout: Duration,
    /// Credentials to present on every connection: scheme and credential, such as `digest` and
    /// `user:password`. The scheme `sasl` with `user:password` logs in with SASL DIGEST-MD5.
    pub auth: Vec<(String, Bytes)>,
    /// TLS; `None` to connect without it, the default.
    pub tls: Option<ClientTls>,
    /// Accept a read-only server, which has no quorum. Default false.
    pub read_only: bool,
    /// The maximum length of a request in bytes. Must not exceed the servers' `jute.maxbuffer`,
    /// since they close the connection on longer requests. Default: the environment variable
    /// [`JUTE_MAXBUFFER`], or 1,048,575.
    pub frame_length_max: usize,
    /// The maximum length of a reply in bytes, at least
    /// [`frame_length_max`](Self::frame_length_max). Servers do not limit the length of a list of
    /// children. Default 64 MiB.
    pub reply_length_max: usize,
    /// How long to wait for the first session; `None` for no limit. Default 10 s.
    pub connect_timeout: Option<Duration>,
    /// Send reads again if the connection is lost before the reply, instead of failing them like
    /// writes. Default true.
    pub retry_reads: bool,
    /// Open a new session after an expiry and set the persistent watches again. Default false: all
    /// requests fail after an expiry.
    pub renew_session: bool,
    /// Seed for the order of the servers and the jitter; `None` for a random one.
    pub random_seed: Option<u64>,
    /// The client only reads, and sets no watch. Each connection then has a session of its own, which
    /// costs `znoded` no transaction. Default false.
    #[doc(hidden)]
    pub only_reads: bool,
}

impl ClientOptions {
    /// Sets [`session_timeout`](Self::session_timeout).
    pub fn with_session_timeout(self, session_timeout: Duration) -> ClientOptions {
        ClientOptions { session_timeout, ..self }
    }

    /// Sets [`connect_timeout`](Self::connect_timeout).
    pub fn with_connect_timeout(self, connect_timeout: Option<Duration>) -> ClientOptions {
        ClientOptions { connect_timeout, ..self }
    }

    /// Adds a credential to [`auth`](Self::auth).
    pub fn with_auth(mut self, scheme: &str, credential: impl Into<Bytes>) -> ClientOptions {
        self.auth.push((scheme.into(), credential.into()));
        self
    }

    /// Sets [`tls`](Self::tls).
    pub fn with_tls(self, tls: ClientTls) -> ClientOptions {
        ClientOptions { tls: Some(tls), ..self }
    }
}

/// Shows only the schemes of the credentials.
impl std::fmt::Debug for ClientOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let schemes: Vec<_> = self.auth.iter().map(|(scheme, _)| scheme).collect();
        f.debug_struct("ClientOptions")
            .field("session_timeout", &self.session_timeout)
            .field("auth", &schemes)
            .field("tls", &self.tls)
            .field("read_only", &self.read_only)
            .field("frame_length_max", &self.frame_length_max)
            .field("reply_length_max", &self.reply_length_max)
            .field("connect_timeout", &self.connect_timeout)
            .field("retry_reads", &self.retry_reads)
            .field("renew_session", &self.renew_session)
            .finish_non_exhaustive()
    }
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            session_timeout: Duration::from_secs(10),
            auth: Vec::new(),
            tls: None,
            read_only: false,
            frame_length_max: std::env::var(JUTE_MAXBUFFER)
                .ok()
                .and_then(|value| value.parse().ok())
                .unwrap_or(FRAME_LENGTH_MAX_DEFAULT),
            reply_length_max: 64 << 20,
            connect_timeout: Some(Duration::from_secs(10)),
            retry_reads: true,
            renew_session: false,
            random_seed: None,
            only_reads: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_debug_output_has_no_password() {
        let shown = format!("{:?}", ClientOptions::default().with_auth("digest", "bob:hunter2"));
        assert!(shown.contains("digest") && !shown.contains("hunter2"), "{shown}");
    }
}
