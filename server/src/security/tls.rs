//! TLS between replicas, with certificates or a shared secret, and for clients ([`clients`]). Loads
//! and checks the files before the replica starts, and reloads changed certificates. `link` and
//! `net` make the connections.

pub(crate) mod clients;
pub(crate) mod errors;
pub(crate) mod health;
mod secret;
pub(crate) mod verify;

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, Error, ServerConfig};

use crate::config::tls::{QuorumCertificates, QuorumKeys, QuorumTlsConfig};
use crate::security::reload::{Reloaded, Watched};
use health::CertificateState;
pub(crate) use znodefs_client::tls::TlsError;
use znodefs_client::tls::certificate::expiry;
use znodefs_client::tls::store::credentials;
use znodefs_client::tls::{Side, Verifier, certified_key, describe_own as describe_unusable};

/// TLS between replicas with mutual authentication.
pub(crate) struct QuorumTls {
    /// Whether to dial other replicas with TLS.
    pub dials: bool,
    /// Whether to accept replicas without TLS.
    pub accepts_plaintext: bool,
    keys: QuorumKeys,
    configs: Arc<Reloaded<TlsConfigs>>,
    /// This replica's addresses, if its certificate is for one of them. Then a reloaded one must be.
    certified: Arc<Mutex<Vec<String>>>,
}

/// The configurations for both directions.
pub(crate) struct TlsConfigs {
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
    /// For outgoing connections.
    pub client: Arc<ClientConfig>,
    /// `None` with a secret.
    own: Option<OwnCertificate>,
}

struct OwnCertificate {
    /// `None` if replicas do not verify hosts.
    for_host: Option<CertificateDer<'static>>,
    /// In seconds since 1970.
    expiry: i64,
    /// Whether this replica's own trust store accepts it.
    is_trusted: bool,
}

impl OwnCertificate {
    /// Describes how it differs from this replica's addresses, each `HOST:PORT`.
    fn mismatch(&self, addresses: &[String]) -> Option<String> {
        let certificate = self.for_host.as_ref().filter(|_| !addresses.is_empty())?;
        let names = verify::is_for_any(certificate, addresses).err()?;
        let addresses = addresses.join(" or ");
        Some(format!(
            "is for {names}, not for the host of this replica's server line ({addresses})"
        ))
    }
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
        let certified = Arc::<Mutex<Vec<String>>>::default();
        let required = Arc::clone(&certified);
        let load = move || TlsConfigs::load(&keys, &required.lock());
        Ok(Arc::new(QuorumTls {
            dials: config.dials,
            accepts_plaintext: config.accepts_plaintext,
            keys: config.keys.clone(),
            configs: Reloaded::new(watched, load)?,
            certified,
        }))
    }

    /// Returns the state of the certificate of a replica with these addresses, each `HOST:PORT`.
    /// While it is for one of them, reloads keep it that way.
    pub(crate) fn check(&self, addresses: &[String]) -> Option<CertificateState> {
        let configs = self.configs();
        let own = configs.own.as_ref()?;
        let mismatch = own.mismatch(addresses);
        *self.certified.lock() = if mismatch.is_none() { addresses.to_vec() } else { Vec::new() };
        let untrusted = "is not signed by an authority in this replica's trust store";
        let defect = mismatch.or_else(|| (!own.is_trusted).then(|| untrusted.into()));
        Some(CertificateState {
            expiry: own.expiry,
            defect,
            reload_failure: self.configs.failure(),
        })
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
    /// A certificate must be for one of `addresses`, unless there are none.
    fn load(keys: &QuorumKeys, addresses: &[String]) -> Result<TlsConfigs, TlsError> {
        let files = match keys {
            QuorumKeys::Certificates(files) => files,
            QuorumKeys::Secret(file) => return secret::configs(file),
        };
        let configs = TlsConfigs::with_certificates(files)?;
        match configs.own.as_ref().and_then(|own| own.mismatch(addresses)) {
            Some(mismatch) => {
                Err(TlsError::new(&files.key_store, format!("the certificate {mismatch}")))
            }
            None => Ok(configs),
        }
    }

    /// Disables session resumption, so that reloaded keys apply to the next connection.
    fn new(mut server: ServerConfig, mut client: ClientConfig) -> TlsConfigs {
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        TlsConfigs { server: Arc::new(server), client: Arc::new(client), own: None }
    }

    fn with_certificates(files: &QuorumCertificates) -> Result<TlsConfigs, TlsError> {
        let provider = files.protocols.provider();
        let mut verifier = Verifier::load(&files.trust_store)?;
        verifier.checks_host = files.verify_hostname;
        let verifier = Arc::new(verifier);
        let unusable = |error: Error| TlsError::new(&files.key_store, describe_unusable(&error));
        let key = certified_key(credentials(&files.key_store)?).map_err(unusable)?;
        let own = OwnCertificate {
            for_host: key.cert.first().filter(|_| files.verify_hostname).cloned(),
            expiry: expiry(&key.cert).unwrap_or_default(),
            is_trusted: check_own(files, &key.cert, &verifier)?,
        };
        let key = Arc::new(SingleCertAndKey::from(key));
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(files.protocols.versions())
            .map_err(unusable)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(key.clone());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(files.protocols.versions())
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(key);
        Ok(TlsConfigs { own: Some(own), ..TlsConfigs::new(server, client) })
    }
}

/// Checks this replica's own certificate at startup, before every peer rejects it. Returns whether
/// its authority is trusted.
fn check_own(
    files: &QuorumCertificates,
    chain: &[CertificateDer<'static>],
    verifier: &Verifier,
) -> Result<bool, TlsError> {
    let (own, intermediates) = chain.split_first().ok_or_else(|| {
        TlsError::new(&files.key_store, "the file contains no certificate (BEGIN CERTIFICATE)")
    })?;
    for side in [Side::Client, Side::Server] {
        match verifier.check(own, intermediates, side, UnixTime::now()) {
            Ok(()) => {}
            // While an authority is being replaced, the other replicas may already trust the new
            // one.
            Err(CertificateError::UnknownIssuer) => {
                tracing::warn!(
                    setting = %files.key_store.named_by,
                    key_store = %files.key_store.path.display(),
                    trust_store = %files.trust_store.path.display(),
                    "the certificate is not signed by an authority in the trust store; replicas \
                     with the same trust store will reject this one"
                );
                return Ok(false);
            }
            Err(error) => return Err(TlsError::new(&files.key_store, describe_own(error))),
        }
    }
    Ok(true)
}

fn describe_own(error: CertificateError) -> String {
    match error {
        CertificateError::Expired => "the certificate has expired: renew it".into(),
        CertificateError::InvalidPurpose => {
            "the certificate needs the extended key usages serverAuth and clientAuth, since replicas \
             dial each other, and the key usage digitalSignature"
                .into()
        }
        other => describe_unusable(&other.into()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
