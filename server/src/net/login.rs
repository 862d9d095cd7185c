//! Authentication of one connection: answers `auth` and `sasl` requests, and admits other requests
//! only from clients that are authenticated as the configuration requires. No I/O.

use std::sync::Arc;

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use tracing::{info, warn};
use znodefs_client::tls::{groups_of, issued_at, key_id, revocable, role_defect, role_of};
use znodefs_core::authentication::{self, Rejection};
use znodefs_core::rights::Rights;
use znodefs_core::txn::Identity;
use znodefs_wire::jute::put_buffer;
use znodefs_wire::role::Role;
use znodefs_wire::{
    Decoder, Encode, ErrorCode, OpCode, ReplyHeader, Request, RequestHeader, SessionId, Zxid,
};

use crate::config::ServerConfig;
use crate::security::sasl::SaslExchange;
use crate::security::tls::clients;
use crate::shared::SharedState;
use crate::shared::clients::{ClientRecord, RECORD_LIFETIME};
use crate::shared::connection::{Connection, Outbox, RawRequest};
use crate::shared::limits::{CREDENTIAL_LENGTH_MAX, IDENTITIES_MAX};
use crate::shared::metrics::Limit;

/// The authentication state of a connection.
pub(super) struct Login {
    rights: Arc<Rights>,
    /// The identities that the history knows, and the monotonic time in microseconds since when.
    recorded: Option<(Arc<Rights>, u64)>,
    /// The ID of the client's key, and when its certificate was issued, in milliseconds since 1970.
    pub key: Option<(String, i64)>,
    is_admitted: bool,
    sasl: SaslExchange,
}

impl Login {
    /// Creates the state of a new connection, with the identities that need no credential.
    pub(crate) fn new(config: &ServerConfig, connection: &Connection) -> Login {
        let address = authentication::ip_identity(connection.peer.ip());
        let mut identities = vec![address];
        identities.extend(config.skip_acl.then(Identity::superuser));
        let is_admitted = config.authentication.admits(&identities);
        let rights = Arc::new(Rights::from(identities));
        Login { rights, is_admitted, recorded: None, key: None, sasl: SaslExchange::default() }
    }

    /// Tells the history who the client is, at its first write, after each login, and from time
    /// to time.
    pub(crate) fn record_writer(
        &mut self,
        shared: &SharedState,
        connection: &Connection,
        session: SessionId,
        request: &RawRequest,
    ) {
        let Some(clients) = &shared.clients else { return };
        let is_known = self.recorded.as_ref().is_some_and(|(old, since_us)| {
            Arc::ptr_eq(old, &request.rights)
                && request.received_us < since_us + RECORD_LIFETIME.as_micros() as u64
        });
        let only_reads = [OpCode::Sync, OpCode::CloseSession].map(|op_code| op_code as i32);
        if is_known || only_reads.contains(&request.op_code) {
            return;
        }
        self.recorded = Some((Arc::clone(&request.rights), request.received_us));
        clients.add(ClientRecord {
            session,
            xid: request.xid,
            address: connection.peer.ip().to_canonical(),
            users: ClientRecord::users(request.rights.identities()),
            is_service: request.rights.service_name().is_some(),
        });
    }

    /// Returns the rights of requests that arrive now.
    pub(crate) fn rights(&self) -> Arc<Rights> {
        Arc::clone(&self.rights)
    }

    /// Returns whether an operation changes this state.
    pub(crate) fn handles(op_code: i32) -> bool {
        matches!(OpCode::from_code(op_code), Some(OpCode::Auth | OpCode::Sasl))
    }

    /// Returns whether a request is an attempt to guess a password: the superuser's, or that of a
    /// SASL user. These are delayed after failed ones.
    pub(crate) fn is_password_attempt(config: &ServerConfig, op_code: i32, body: &Bytes) -> bool {
        let Some(op_code @ (OpCode::Auth | OpCode::Sasl)) = OpCode::from_code(op_code) else {
            return false;
        };
        match Request::decode(op_code, &mut Decoder::new(body)) {
            Ok(Request::Auth { scheme: "digest", credential }) => {
                config.authentication.names_superuser(&credential)
            }
            // The first token is empty.
            Ok(Request::Sasl { token }) => !token.is_empty(),
            _ => false,
        }
    }

    /// Returns whether a client may send other requests now. Otherwise answers the request and
    /// closes the connection.
    pub(crate) fn admits(
        &self,
        connection: &Connection,
        request: &RawRequest,
        outbox: &mut Outbox,
    ) -> bool {
        if !self.is_admitted {
            warn!(
                client = %connection.peer,
                "closed connection: the client did not authenticate (enforce.auth.schemes)"
            );
            let error = ErrorCode::SessionClosedRequireSaslAuth;
            outbox.put_reply(request.xid, Zxid::ZERO, |_| Err(error));
            outbox.close();
        }
        self.is_admitted
    }

    /// Answers a request that [`handles`](Self::handles) accepts. Closes the connection after a
    /// failure.
    pub(crate) fn answer(
        &mut self,
        shared: &SharedState,
        connection: &Connection,
        header: RequestHeader,
        body: &Bytes,
        outbox: &mut Outbox,
    ) {
        let decoder = &mut Decoder::new(body);
        if header.op_code == OpCode::Sasl as i32 {
            match Request::decode(OpCode::Sasl, decoder) {
                Ok(Request::Sasl { token }) => {
                    self.answer_token(shared, connection, header.xid, &token, outbox)
                }
                _ => outbox.put_reply(header.xid, Zxid::ZERO, |_| Err(ErrorCode::MarshallingError)),
            }
            return;
        }
        let settings = &shared.config.authentication;
        let (scheme, proved) = match Request::decode(OpCode::Auth, decoder) {
            Ok(Request::Auth { scheme, credential })
                if credential.len() > CREDENTIAL_LENGTH_MAX =>
            {
                connection.limits().reached(Limit::Identities);
                (scheme, Err(Rejection::Failed(ErrorCode::AuthFailed)))
            }
            // As in ZooKeeper, it confirms the certificate of the connection.
            Ok(Request::Auth { scheme: scheme @ "x509", .. })
                if self.rights.subject().is_some() =>
            {
                (scheme, Ok(Vec::new()))
            }
            Ok(Request::Auth { scheme, credential }) => {
                let proved = settings.authenticate(scheme, &credential, connection.peer.ip());
                if scheme == "ensemble" && proved.is_ok() {
                    if credential.is_empty() || settings.ensemble_names.is_empty() {
                        shared.metrics.ensemble_names_skipped.add(1);
                    } else {
                        shared.metrics.ensemble_names_accepted.add(1);
                    }
                }
                (scheme, proved)
            }
            _ => ("", Err(Rejection::Failed(ErrorCode::MarshallingError))),
        };
        let is_password_attempt = Login::is_password_attempt(&shared.config, header.op_code, body);
        let is_super = |identities: &Vec<Identity>| identities.iter().any(Identity::is_superuser);
        let has_failed = matches!(proved, Err(Rejection::Failed(_)));
        if has_failed || (is_password_attempt && !proved.as_ref().is_ok_and(is_super)) {
            shared.note_failed_authentication(connection.peer.ip());
        }
        match proved.and_then(|proved| self.add(shared, connection, proved, outbox)) {
            Ok(()) => outbox.put_reply(header.xid, Zxid::ZERO, |_| Ok(())),
            Err(Rejection::Failed(_)) => {
                warn!(client = %connection.peer, %scheme, "authentication failed");
                outbox.put_reply(header.xid, Zxid::ZERO, |_| Err(ErrorCode::AuthFailed));
                outbox.close();
            }
            Err(Rejection::OtherEnsemble) => {
                shared.metrics.ensemble_names_rejected.add(1);
                shared.warn_limited(&format!(
                    "closed connection from {}: wrong ensemble name (ensembleAuthName)",
                    connection.peer.ip()
                ));
                outbox.close();
            }
        }
    }

    /// Answers a SASL token, before the replies to earlier requests like ZooKeeper.
    fn answer_token(
        &mut self,
        shared: &SharedState,
        connection: &Connection,
        xid: i32,
        token: &[u8],
        outbox: &mut Outbox,
    ) {
        // Without SASL, the Java client reports AuthFailed after a reply without a token. After an
        // error it would reconnect endlessly.
        let Some(users) = &shared.sasl else { return put_token(outbox, xid, None, None) };
        let settings = &shared.config.authentication;
        let answer = self.sasl.take(&users.current(), connection.id.0, token);
        let accepted = answer.map_err(|rejection| rejection.to_string()).and_then(|answer| {
            if let Some(user) = answer.user {
                info!(client = %connection.peer, user, "logged in with SASL");
                self.add(shared, connection, settings.sasl_identities(user), outbox)
                    .map_err(|_| "too many identities".to_string())?;
            }
            Ok(answer.token)
        });
        match accepted {
            Ok(token) => put_token(outbox, xid, token.as_deref(), None),
            Err(reason) => {
                warn!(client = %connection.peer, %reason, "SASL login failed");
                shared.note_failed_authentication(connection.peer.ip());
                if settings.allow_failed_sasl && !settings.requires_sasl() {
                    return put_token(outbox, xid, None, None);
                }
                let error = if settings.requires_sasl() {
                    ErrorCode::SessionClosedRequireSaslAuth
                } else {
                    ErrorCode::AuthFailed
                };
                put_token(outbox, xid, None, Some(error));
                outbox.close();
            }
        }
    }

    /// Adds the subject of a verified certificate, and its role and groups if roles apply. Fails if
    /// this replica cannot enforce the role.
    pub(crate) fn add_certificate(
        &mut self,
        shared: &SharedState,
        connection: &Connection,
        certificate: &CertificateDer<'_>,
        outbox: &mut Outbox,
    ) -> Result<(), &'static str> {
        let settings = &shared.config.authentication;
        let subject = clients::identity(certificate);
        let issued_ms = issued_at(certificate).unwrap_or_default().saturating_mul(1000);
        self.key = key_id(certificate).map(|id| (id, issued_ms));
        let role = role_of(certificate).unwrap_or(Role::Reader);
        if settings.has_roles()
            && let Some(defect) = role_defect(certificate)
        {
            return Err(defect);
        }
        let mut proved = Vec::new();
        if role == Role::Service {
            let subject = subject.as_deref().filter(|_| settings.has_roles());
            let subject = subject.ok_or("a service needs a subject, and ssl.roles=true")?;
            let name = subject.strip_prefix("CN=").unwrap_or(subject);
            connection.set_service(name);
            proved.push(authentication::service_identity(name));
        }
        proved.extend(subject.map_or(Vec::new(), |one| settings.certificate_identities(one)));
        if settings.has_roles() {
            proved.extend(authentication::role_identities(role));
            proved.extend(groups_of(certificate).iter().map(authentication::group_identity));
            outbox.key = revocable(certificate);
        }
        // A new connection has few identities.
        let _ = self.add(shared, connection, proved, outbox);
        Ok(())
    }

    /// Adds identities, which apply to all later requests.
    fn add(
        &mut self,
        shared: &SharedState,
        connection: &Connection,
        proved: Vec<Identity>,
        outbox: &mut Outbox,
    ) -> Result<(), Rejection> {
        let mut all = self.rights.identities().to_vec();
        all.extend(proved.into_iter().filter(|one| !self.rights.identities().contains(one)));
        let rights = Rights::from(all);
        if rights.identities().len() > IDENTITIES_MAX {
            connection.limits().reached(Limit::Identities);
            return Err(Rejection::Failed(ErrorCode::AuthFailed));
        }
        self.is_admitted = shared.config.authentication.admits(rights.identities());
        self.rights = Arc::new(rights);
        outbox.rights = self.rights();
        Ok(())
    }
}

/// Appends the reply to a token. Clients expect a token, which may be null, after an error too.
fn put_token(outbox: &mut Outbox, xid: i32, token: Option<&[u8]>, error: Option<ErrorCode>) {
    let error = error.map_or(0, ErrorCode::code);
    outbox.put_frame(|out| {
        ReplyHeader { xid, zxid: Zxid::ZERO, error }.encode(out);
        put_buffer(out, token);
    });
}
