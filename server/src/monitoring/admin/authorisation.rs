//! Authorises the admin server's protected commands: only the configured superuser may use them.
//! Authorisation never rests on znodes or their ACLs, which ordinary clients can write.

use std::net::SocketAddr;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode};

use super::{Body, failure};
use crate::shared::SharedState;

/// Checks the credentials of a request; the error is the answer that rejects it. After failed
/// attempts from the same address it waits first.
pub(super) async fn require_superuser(
    shared: &SharedState,
    request: &Request<Incoming>,
    peer: SocketAddr,
    command: &str,
) -> Result<(), Box<Response<Body>>> {
    let header = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
    let Some(credential) = header.and_then(|header| header.strip_prefix(b"digest ")) else {
        let reason = "missing credentials: send Authorization: digest USER:PASSWORD";
        let mut rejected = failure(StatusCode::UNAUTHORIZED, command, reason);
        rejected.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("digest"));
        return Err(Box::new(rejected));
    };
    let delay_ms = shared.failed_attempts.delay_ms(peer.ip(), shared.clock.monotonic_ms());
    if delay_ms > 0 {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
    if shared.config.authentication.is_superuser(credential) {
        return Ok(());
    }
    shared.note_failed_authentication(peer.ip());
    shared.warn_limited(&format!(
        "admin server: rejected {command} for {}: wrong credentials",
        peer.ip()
    ));
    let reason = "only the superuser may do this (DigestAuthenticationProvider.superDigest)";
    Err(Box::new(failure(StatusCode::FORBIDDEN, command, reason)))
}
