//! TLS for clients: the configuration of the ports, and the identity in a client's certificate.
//! `net` performs the handshakes.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, Error, ServerConfig, ServerConnection};
use tracing::warn;
use znodefs_client::tls::certificate::{check_dates, expiry};
use znodefs_client::tls::store::{self, TlsError};
use znodefs_client::tls::{StoreFile, Verifier, certified_key, describe_own, errors, subject_of};

use super::health::CertificateState;
use crate::config::client_tls::{ClientAuth, ClientTlsConfig};
use crate::security::reload::{Reloaded, Watched};
use crate::security::revoked::RevokedKeys;

pub struct ClientPortTls(Arc<Reloaded<Loaded>>);

struct Loaded {
    config: Arc<ServerConfig>,
    /// Of this replica's certificate, in seconds since 1970.
    expiry: i64,
}

impl ClientPortTls {
    /// Loads the files, and watches them if configured. Must be called inside a tokio runtime.
    pub(crate) fn load(
        config: &ClientTlsConfig,
        revoked: Option<RevokedKeys>,
    ) -> Result<ClientPortTls, TlsError> {
        let trust_store = trust_store(config);
        let watched = config.reload.then(|| Watched {
            paths: [Some(&config.key_store), trust_store]
                .into_iter()
                .flatten()
                .map(|file| file.path.clone())
                .collect(),
            what: "certificates",
            setting: "client.certReload",
        });
        let config = config.clone();
        Reloaded::new(watched, move || load(&config, revoked.clone())).map(ClientPortTls)
    }

    /// Creates the state of a new connection.
    pub fn accept(&self) -> Result<ServerConnection, Error> {
        ServerConnection::new(Arc::clone(&self.0.current().config))
    }

    /// Returns the state of the certificate. Its hosts and its authority are for clients to judge.
    pub(crate) fn check(&self) -> CertificateState {
        let expiry = self.0.current().expiry;
        CertificateState { expiry, defect: None, reload_failure: self.0.failure() }
    }
}

fn trust_store(config: &ClientTlsConfig) -> Option<&StoreFile> {
    match &config.client_auth {
        ClientAuth::Off => None,
        ClientAuth::Optional(file) | ClientAuth::Required(file) => Some(file),
    }
}

fn load(config: &ClientTlsConfig, revoked: Option<RevokedKeys>) -> Result<Loaded, TlsError> {
    let provider = config.protocols.provider();
    let failed = |error: Error| TlsError::new(&config.key_store, describe_own(&error));
    let verifier: Arc<dyn ClientCertVerifier> = match trust_store(config) {
        None => Arc::new(NoClientAuth),
        Some(file) => {
            let mut verifier = Verifier::load(file)?;
            verifier.requires_certificate = matches!(config.client_auth, ClientAuth::Required(_));
            if let Some(revoked) = revoked {
                verifier.reject(revoked);
            }
            Arc::new(verifier)
        }
    };
    let credentials = store::credentials(&config.key_store)?;
    warn_of_expiry(&config.key_store, &credentials.chain);
    let expiry = expiry(&credentials.chain).unwrap_or_default();
    let key = certified_key(credentials).map_err(failed)?;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(config.protocols.versions())
        .map_err(failed)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    // Every connection must show a certificate that is still valid.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Loaded { config: Arc::new(server), expiry })
}

/// Warns if clients will reject this replica's certificate. It starts anyway, since the ensemble
/// may need its vote.
fn warn_of_expiry(key_store: &StoreFile, chain: &[CertificateDer<'_>]) {
    if let Some(Err(error)) = chain.first().map(|own| check_dates(own, UnixTime::now())) {
        let reason = errors::describe_certificate("replica", &error);
        warn!("{}={}: {reason}", key_store.named_by, key_store.path.display());
    }
}

/// Returns the subject of a verified certificate, which is the client's identity; `None` without
/// one.
pub(crate) fn identity(certificate: &CertificateDer<'_>) -> Option<String> {
    subject_of(certificate).filter(|subject| !subject.is_empty())
}

/// Describes a failed handshake with a client; `None` if TLS did not cause it.
pub(crate) fn describe(error: &std::io::Error) -> Option<String> {
    Some(match errors::of(error)? {
        // Clients withhold a certificate that does not suit the request.
        Error::NoCertificatesPresented => {
            "the client sent no certificate: it has none, or none with a trusted issuer and a \
             supported key (ssl.clientAuth=none would admit it)"
                .into()
        }
        Error::InvalidCertificate(error) => describe_certificate(error),
        Error::AlertReceived(alert) => {
            let alert = errors::words(alert);
            format!("the client rejected this replica's certificate or TLS version: {alert}")
        }
        Error::InvalidMessage(_) => {
            "the client does not use TLS; it must use TLS here, or clientPort".into()
        }
        other => errors::describe("client", other),
    })
}

fn describe_certificate(error: &CertificateError) -> String {
    let reason = errors::describe_certificate("client", error);
    if errors::is_unknown_authority(error) {
        format!("{reason} (ssl.trustStore.location)")
    } else {
        reason
    }
}
