//! Handles the first bytes of a connection: the TLS handshake, then a four-letter word, a
//! ConnectRequest, or the beginning of a foreign protocol.

use std::io;

use znodefs_client::tls::Transport;

use crate::config::client_tls::PortSecurity;
use crate::link::foreign_protocol::Protocol;
use crate::monitoring::four_letter_word::{self, Query, WordStart};
use crate::net::client_connection::CloseReason;
use crate::net::connection_task::ConnectionTask;
use crate::security::tls::clients;
use crate::shared::SharedState;

/// The first byte of a TLS connection. A frame that begins with it would be longer than 352 MB.
const TLS_HANDSHAKE: u8 = 0x16;

/// The purpose of a connection.
pub(super) enum Handshake {
    /// The connection contains a four-letter word.
    Word(Query),
    /// The ConnectRequest was passed to the core.
    Connecting,
}

/// Reads the first bytes of a connection.
pub(super) async fn receive(task: &mut ConnectionTask) -> Result<Handshake, CloseReason> {
    if begins_with_tls(&task.stream, task.security).await? {
        start_tls(task).await?;
    }
    let mut is_recognised = false;
    loop {
        task.stream.readable().await?;
        match task.stream.try_read_buf(task.client.input()) {
            Ok(0) => return Err(CloseReason::ByClient),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error.into()),
        }
        if !is_recognised {
            match four_letter_word::find(&task.client.input, &task.client.shared) {
                WordStart::Incomplete => continue,
                WordStart::Word(query) => return Ok(Handshake::Word(query)),
                WordStart::Other => {}
            }
            match Protocol::of(&task.client.input) {
                None | Some(Protocol::Client) => is_recognised = true,
                Some(foreign) => return Err(CloseReason::Foreign(foreign)),
            }
            let shared = &task.client.shared;
            if !shared.limits.connections.take(shared.clock.monotonic_ms()) {
                return Err(throttled(shared, "connection_throttle_tokens"));
            }
        }
        if task.client.take_connect_request()? {
            return Ok(Handshake::Connecting);
        }
    }
}

/// Returns whether the client must or wants to use TLS.
async fn begins_with_tls(stream: &Transport, security: PortSecurity) -> Result<bool, CloseReason> {
    match security {
        PortSecurity::Plain => Ok(false),
        PortSecurity::Tls => Ok(true),
        PortSecurity::Either => {
            let mut first = [0];
            match stream.tcp().peek(&mut first).await? {
                0 => Err(CloseReason::ByClient),
                _ => Ok(first[0] == TLS_HANDSHAKE),
            }
        }
    }
}

/// Performs the TLS handshake and adds the identity in the client's certificate.
async fn start_tls(task: &mut ConnectionTask) -> Result<(), CloseReason> {
    let shared = &task.client.shared;
    // Ports with TLS are opened only if it is configured.
    let Some(tls) = &shared.client_tls else { return Err(CloseReason::ByReplica) };
    let permit = shared.limits.tls_handshakes.try_acquire().map_err(|_| {
        shared.metrics.tls_handshakes_exceeded.add(1);
        throttled(shared, "netty.server.outstandingHandshake.limit")
    })?;
    let session = tls.accept().map_err(|error| CloseReason::Tls(error.to_string()))?;
    if let Err(error) = task.stream.start_tls(session.into()).await {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Err(CloseReason::ByClient);
        }
        shared.metrics.failed_tls_handshakes.add(1);
        return Err(match clients::describe(&error) {
            Some(reason) => CloseReason::Tls(reason),
            None => CloseReason::Socket(error),
        });
    }
    drop(permit);
    task.client.uses_tls(task.stream.peer_certificates().first())
}

fn throttled(shared: &SharedState, key: &'static str) -> CloseReason {
    shared.metrics.connections_rejected.add(1);
    CloseReason::Throttled(key)
}
