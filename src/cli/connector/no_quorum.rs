//! Explains why no session could be opened. Servers without a quorum close connections without
//! giving a reason, so this asks them for their state.

use std::time::Duration;

use znodefs_client::tls::ClientTls;
use znodefs_client::{ConnectionFailure, Error, FailureKind, answer};

use super::four_letter_word::four_letter_word;
use crate::cli::failure::Failure;

/// The state of a server without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerState {
    NotServing,
    ReadOnly,
}

/// Returns the error message for failed connection attempts, each an address with the reason of its
/// last failure.
pub(super) async fn explain(
    waited: Duration,
    attempts: Vec<(String, ConnectionFailure)>,
    tls: Option<&ClientTls>,
) -> Failure {
    let mut states = Vec::new();
    for (address, failure) in &attempts {
        // Asking is useless if the server does not accept connections.
        let is_up = failure.kind().is_closed() || failure.kind() == FailureKind::Quorum;
        states.push(if is_up { state(address, tls).await } else { None });
    }
    match describe(waited, &attempts, &states) {
        Some(message) => Failure::failed(message),
        None => Failure::connecting(Error::NoServer { waited, attempts }),
    }
}

async fn state(address: &str, tls: Option<&ClientTls>) -> Option<ServerState> {
    let text = four_letter_word(address, "srvr", tls).await.ok()?;
    if answer::is_not_serving(&text) {
        Some(ServerState::NotServing)
    } else if answer::is_read_only(&text) {
        Some(ServerState::ReadOnly)
    } else {
        None
    }
}

/// Returns the message; `None` if no server reports a lost quorum.
fn describe(
    waited: Duration,
    attempts: &[(String, ConnectionFailure)],
    states: &[Option<ServerState>],
) -> Option<String> {
    if states.iter().all(Option::is_none) {
        return None;
    }
    let servers = attempts.iter().zip(states).map(|((address, reason), state)| match state {
        Some(ServerState::NotServing) => format!("{address}: running, no quorum"),
        Some(ServerState::ReadOnly) => format!("{address}: running, no quorum, read-only"),
        None => format!("{address}: {reason}"),
    });
    let hint = if states.contains(&Some(ServerState::ReadOnly)) {
        "start more servers, or read possibly stale data with --read-only"
    } else {
        "start more servers"
    };
    Some(format!(
        "no quorum within {:.1} s: {} ({hint})",
        waited.as_secs_f64(),
        servers.collect::<Vec<_>>().join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_names_every_server_and_a_fix() {
        let attempts = [
            ("a:1".to_string(), "the server closed the connection".into()),
            ("b:2".to_string(), "connection refused".into()),
        ];
        let waited = Duration::from_secs(3);
        assert_eq!(describe(waited, &attempts, &[None, None]), None);
        let message = describe(waited, &attempts, &[Some(ServerState::NotServing), None]);
        assert_eq!(
            message.unwrap(),
            "no quorum within 3.0 s: a:1: running, no quorum; b:2: connection refused (start more servers)"
        );
        let message = describe(waited, &attempts, &[Some(ServerState::ReadOnly), None]).unwrap();
        assert!(message.contains("no quorum, read-only") && message.contains("--read-only"));
    }
}
