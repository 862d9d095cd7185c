//! Logs in with SASL on a new connection, before any other request. No I/O.

use bytes::Bytes;

use crate::wire::digest_md5::{self, ServerProof};

/// The scheme of these credentials, `user:password`.
pub(super) const SCHEME: &str = "sasl";

/// One login.
#[derive(Debug)]
pub(super) struct SaslLogin {
    /// Contains the password, so it has no `Debug` output.
    credential: Secret,
    nonce: String,
    /// The expected last token of the server, once the client has answered the challenge.
    proof: Option<ServerProof>,
}

struct Secret(Bytes);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// The next step after a token of the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LoginStep {
    /// Send this token.
    Send(Bytes),
    /// The client is logged in.
    Done,
    /// The server rejected the client, does not support SASL, or does not know the password.
    Failed,
}

impl SaslLogin {
    /// Begins a login, whose first token is empty. `nonce` must be unpredictable.
    pub(crate) fn new(credential: Bytes, nonce: String) -> SaslLogin {
        SaslLogin { credential: Secret(credential), nonce, proof: None }
    }

    /// Handles a token of the server.
    pub(crate) fn handle_token(&mut self, token: &[u8]) -> LoginStep {
        if let Some(proof) = &self.proof {
            return if proof.is_given_by(token) { LoginStep::Done } else { LoginStep::Failed };
        }
        let credential = String::from_utf8_lossy(&self.credential.0);
        let (user, password) = credential.split_once(':').unwrap_or((&credential, ""));
        match digest_md5::respond(token, user, password, &self.nonce) {
            Ok((response, proof)) => {
                self.proof = Some(proof);
                LoginStep::Send(response.into())
            }
            Err(_) => LoginStep::Failed,
        }
    }
}
