//! TLS between replicas, with certificates or a shared secret, and for clients ([`clients`]). Loads
//! and checks the files before the replica starts, and reloads changed certificates. `link` and
//! `net` make the connections.

pub(crate) mod clients;
pub(crate) mod errors;
mod secret;
mod subject;
pub(crate) mod verify;
mod version_one;

use std::sync::Arc;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use crate::config::tls::{QuorumCertificates, QuorumKeys, QuorumTlsConfig};
use crate::security::reload::{Reloaded, Watched};
use verify::PeerVerifier;
pub(crate) use znodefs::tls::TlsError;
use znodefs::tls::describe_own as describe_unusable;
use znodefs::tls::store::{Credentials, authorities, credentials};

/// TLS between replicas with mutual authentication.
pub(crate) struct QuorumTls {
    /// Whether to dial other replicas with TLS.
    pub dials: bool,
    /// Whether to accept replicas without TLS.
    pub accepts_plaintext: bool,
    keys: QuorumKeys,
    configs: Arc<Reloaded<TlsConfigs>>,
}

/// The configurations for both directions.
pub(crate) struct TlsConfigs {
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
    /// For outgoing connections.
    pub client: Arc<ClientConfig>,
}

impl std::fmt::Debug for QuorumTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QuorumTls").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl QuorumTls {
    /// Loads the files, and watches them if configured. Must be called inside a tokio runtime.
    pub(crate) fn load(config: &QuorumTlsConfig) -> Result<Arc<QuorumTls>, TlsError> {
        let watched = match &config.keys {
            QuorumKeys::Certificates(files) if files.reload => Some(Watched {
                paths: vec![files.key_store.path.clone(), files.trust_store.path.clone()],
                what: "certificates",
                setting: "sslQuorumReloadCertFiles",
            }),
            _ => None,
        };
        let keys = config.keys.clone();
        Ok(Arc::new(QuorumTls {
            dials: config.dials,
            accepts_plaintext: config.accepts_plaintext,
            keys: config.keys.clone(),
            configs: Reloaded::new(watched, move || TlsConfigs::load(&keys))?,
        }))
    }

    /// Whether to dial a peer again without TLS if it rejects TLS: only while a secret is being
    /// introduced.
    pub(crate) fn falls_back_to_plaintext(&self) -> bool {
        self.accepts_plaintext && matches!(self.keys, QuorumKeys::Secret(_))
    }

    /// Whether to verify the certificate of an incoming connection against the host of the peer's
    /// `server.N` line. Impossible with a shared secret.
    pub(crate) fn verifies_dialler(&self) -> bool {
        matches!(&self.keys, QuorumKeys::Certificates(files) if files.verify_dialler)
    }

    /// Returns the configurations for new connections.
    pub(crate) fn configs(&self) -> Arc<TlsConfigs> {
        self.configs.current()
    }

    /// Reloads the files; keeps the current configurations if that fails.
    #[cfg(test)]
    pub(crate) fn reload(&self) -> Result<(), String> {
        self.configs.reload()
    }
}

impl TlsConfigs {
    fn load(keys: &QuorumKeys) -> Result<TlsConfigs, TlsError> {
        match keys {
            QuorumKeys::Certificates(files) => TlsConfigs::with_certificates(files),
            QuorumKeys::Secret(file) => secret::configs(file),
        }
    }

    /// Disables session resumption, so that reloaded keys apply to the next connection.
    fn new(mut server: ServerConfig, mut client: ClientConfig) -> TlsConfigs {
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        TlsConfigs { server: Arc::new(server), client: Arc::new(client) }
    }

    fn with_certificates(files: &QuorumCertificates) -> Result<TlsConfigs, TlsError> {
        let provider = files.protocols.provider();
        let roots = Arc::new(authorities(&files.trust_store)?);
        let credentials = credentials(&files.key_store)?;
        check_own(files, &credentials.chain, &roots, &provider)?;
        let unusable = |error: Error| TlsError::new(&files.key_store, describe_unusable(&error));
        let Credentials { chain, key } = credentials;
        let invalid_trust = |error: &dyn std::fmt::Display| {
            TlsError::new(&files.trust_store, format!("invalid trust store: {error}"))
        };
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| invalid_trust(&error))?;
        let signatures =
            WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(|error| invalid_trust(&error))?;
        let verifier = PeerVerifier {
            roots,
            algorithms: provider.signature_verification_algorithms,
            verify_hostname: files.verify_hostname,
            signatures,
        };
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(files.protocols.versions())
            .map_err(unusable)?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unusable)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(files.protocols.versions())
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(chain, key)
            .map_err(unusable)?;
        Ok(TlsConfigs::new(server, client))
    }
}

/// Checks this replica's own certificate at startup, before every peer rejects it.
fn check_own(
    files: &QuorumCertificates,
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<(), TlsError> {
    let (own, intermediates) = chain.split_first().ok_or_else(|| {
        TlsError::new(&files.key_store, "the file contains no certificate (BEGIN CERTIFICATE)")
    })?;
    let now = UnixTime::now();
    let as_client = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(|error| TlsError::new(&files.trust_store, format!("invalid trust store: {error}")))
        .map(|verifier| verifier.verify_client_cert(own, intermediates, now).map(|_| ()))?;
    let as_server = rustls::server::ParsedCertificate::try_from(own).and_then(|parsed| {
        let algorithms = provider.signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &parsed,
            roots,
            intermediates,
            now,
            algorithms,
        )
    });
    for checked in [as_client, as_server] {
        match checked {
            Ok(()) => {}
            // While an authority is being replaced, the other replicas may already trust the new
            // one.
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                tracing::warn!(
                    setting = %files.key_store.named_by,
                    key_store = %files.key_store.path.display(),
                    trust_store = %files.trust_store.path.display(),
                    "the certificate is not signed by an authority in the trust store; replicas \
                     with the same trust store will reject this one"
                );
                return Ok(());
            }
            Err(Error::InvalidCertificate(error)) => {
                return Err(TlsError::new(&files.key_store, describe_own(&error)));
            }
            Err(error) => {
                return Err(TlsError::new(
                    &files.key_store,
                    format!("invalid certificate: {error}"),
                ));
            }
        }
    }
    Ok(())
}

fn describe_own(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the certificate has expired: renew it".into()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the certificate is not valid yet: check this machine's clock".into()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the certificate needs the extended key usages serverAuth and clientAuth, since replicas \
             dial each other"
                .into()
        }
        other => format!("invalid certificate: {other}"),
    }
}

#[cfg(test)]
pub(crate) mod tests;
