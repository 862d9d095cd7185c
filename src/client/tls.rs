//! TLS for clients: start with [`ClientTls`]. rustls runs the protocol. OpenSSL validates
//! certificates, and supplies the algorithms that rustls lacks. Servers share the hidden items.

#[doc(hidden)]
pub mod certificate;
mod crypto;
#[doc(hidden)]
pub mod errors;
mod fast_path;
mod holder;
mod restrictions;
mod signature;
#[doc(hidden)]
pub mod store;
mod subject;
mod transport;
mod verifier;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, Error, InconsistentKeys};
use tokio::net::TcpStream;

use crate::error::{ConnectionFailure, FailureKind};
#[doc(inline)]
pub use store::{KeyPassword, TlsError};
#[doc(hidden)]
pub use {
    crypto::provider,
    holder::{
        BACKDATING, groups_of, issued_at, issuer_of, key_id, revocable, role_defect, role_of,
    },
    signature::certified_key,
    store::StoreFile,
    subject::subject_of,
    transport::{SocketReady, Transport},
    verifier::{Revocations, Side, Verifier},
};

/// The files with which a client uses TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFiles {
    /// The certificates of the authorities that sign the servers' certificates.
    pub authorities: PathBuf,
    /// The certificate with which the client authenticates.
    pub certificate: Option<PathBuf>,
    /// Its private key; `None` if the file of the certificate contains it.
    pub key: Option<PathBuf>,
}

impl ClientFiles {
    /// Combines the values of three options, here `tls-ca`, `tls-cert` and `tls-key`. Returns
    /// `None` if all are missing.
    ///
    /// # Errors
    /// Names the missing option.
    pub fn new(
        authorities: &Option<PathBuf>,
        certificate: &Option<PathBuf>,
        key: &Option<PathBuf>,
    ) -> Result<Option<ClientFiles>, &'static str> {
        match (authorities.clone(), certificate.clone(), key.clone()) {
            (None, None, None) => Ok(None),
            (None, ..) => Err("tls-ca is missing: name the file with the servers' authority"),
            (_, None, Some(_)) => Err("tls-cert is missing: name the certificate of tls-key"),
            (Some(authorities), certificate, key) => {
                Ok(Some(ClientFiles { authorities, certificate, key }))
            }
        }
    }
}

/// TLS with verification of the servers' host names. Clones share their state.
#[derive(Clone, Debug)]
pub struct ClientTls {
    files: ClientFiles,
    /// The password of the private key.
    password: Option<KeyPassword>,
    current: Arc<Mutex<Loaded>>,
    origin_note: String,
}

/// The last valid configuration.
#[derive(Debug)]
struct Loaded {
    config: Arc<ClientConfig>,
    /// The [`fingerprint`] of its files.
    fingerprint: u64,
}

impl ClientTls {
    /// Loads the files.
    ///
    /// # Errors
    /// Names the file, the option and the reason.
    pub fn load(files: ClientFiles) -> Result<ClientTls, TlsError> {
        ClientTls::load_with_password(files, None)
    }

    /// Loads the files, with the password of an encrypted private key or of a key store.
    ///
    /// # Errors
    /// Names the file, the option and the reason.
    pub fn load_with_password(
        files: ClientFiles,
        password: Option<KeyPassword>,
    ) -> Result<ClientTls, TlsError> {
        let fingerprint = fingerprint(&files);
        let config = Arc::new(configuration(&files, &password)?);
        let current = Arc::new(Mutex::new(Loaded { config, fingerprint }));
        Ok(ClientTls { files, password, current, origin_note: String::new() })
    }

    pub(crate) fn with_origin_note(self, origin_note: String) -> ClientTls {
        ClientTls { origin_note, ..self }
    }

    /// Returns what to append to an error about the key or its rights: the `client.conf` that has named
    /// it. A user can have several.
    #[doc(hidden)]
    pub fn origin_note(&self) -> &str {
        &self.origin_note
    }

    /// Returns the subject of the client's certificate, which is its identity in ACLs.
    pub fn subject(&self) -> Option<String> {
        subject_of(self.certificates().first()?)
    }

    /// Returns the certificates that the next connection presents, the client's own first.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        certificates_of(&self.current())
    }

    /// Returns the client's own certificate as it was last loaded, whatever the files now contain.
    pub(crate) fn loaded_certificate(&self) -> Option<CertificateDer<'static>> {
        let loaded = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        certificates_of(&loaded.config).into_iter().next()
    }

    /// Adds the likely cause to a connection that a server has closed without a reason, if the client's
    /// certificate shows one. The kind stays, since a server without roles accepts that certificate.
    /// Adds the [origin](Self::origin_note) of the certificate to that, and to a rejection.
    pub(crate) fn explain_closing(&self, failure: &ConnectionFailure) -> Option<ConnectionFailure> {
        let note = &self.origin_note;
        if failure.kind().is_rejection() {
            return Some(ConnectionFailure::new(failure.kind(), format!("{failure}{note}")));
        }
        if failure.kind() != FailureKind::Closed {
            return None;
        }
        let defect = role_defect(&self.loaded_certificate()?)?;
        Some(ConnectionFailure::new(
            failure.kind(),
            format!("{failure}, as it does with ssl.roles if {defect}{note}"),
        ))
    }

    /// Loads the files again if they have changed, since certificates are renewed while a client
    /// runs. Uses the former ones if that fails.
    fn current(&self) -> Arc<ClientConfig> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let fingerprint = fingerprint(&self.files);
        if fingerprint != current.fingerprint {
            match configuration(&self.files, &self.password) {
                Ok(config) => *current = Loaded { config: Arc::new(config), fingerprint },
                Err(error) => tracing::warn!(
                    %error, "cannot reload certificates, keeping the current ones"
                ),
            }
        }
        Arc::clone(&current.config)
    }

    /// Performs the handshake with the server at `host`. The error describes the reason.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<Transport, ConnectionFailure> {
        let failed = |reason| ConnectionFailure::new(FailureKind::Tls, reason);
        let name = server_name(host).ok_or_else(|| {
            failed(format!("invalid TLS host name '{host}': use another name of the server"))
        })?;
        let session = ClientConnection::new(self.current(), name);
        let session = session.map_err(|error| failed(errors::describe("server", &error)))?;
        let mut transport = Transport::new(stream);
        match transport.start_tls(session.into()).await {
            Ok(()) => Ok(transport),
            Err(error) if is_closed(&error) => Err(ConnectionFailure::CLOSED_IN_HANDSHAKE),
            Err(error) => {
                Err(ConnectionFailure::new(errors::kind(&error), self.describe_handshake(&error)))
            }
        }
    }

    fn describe_handshake(&self, error: &io::Error) -> String {
        match errors::of(error) {
            Some(Error::InvalidCertificate(error)) => {
                let reason = errors::describe_certificate("server", error);
                if errors::is_unknown_authority(error) {
                    format!("{reason} in {} (tls-ca)", self.files.authorities.display())
                } else {
                    reason
                }
            }
            Some(Error::InvalidMessage(_)) => {
                "the server does not use TLS on this port: use its secureClientPort, or connect \
                 without tls-ca"
                    .into()
            }
            Some(_) => errors::describe_to_client(error).unwrap_or_else(|| error.to_string()),
            None => error.to_string(),
        }
    }
}

fn certificates_of(config: &ClientConfig) -> Vec<CertificateDer<'static>> {
    let own = config.client_auth_cert_resolver.resolve(&[], &[]);
    own.map(|own| own.cert.clone()).unwrap_or_default()
}

/// Returns whether a server has answered a connection without TLS with a TLS alert. A frame does
/// not begin like this: its length would be 352 MB.
pub(crate) fn is_tls_alert(input: &[u8], stream: &Transport) -> bool {
    !stream.is_encrypted() && input.starts_with(&[0x15, 0x03])
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Parses a host as the name in a certificate, without an IPv6 zone or a final dot.
#[doc(hidden)]
pub fn server_name(host: &str) -> Option<ServerName<'static>> {
    let address = host.split_once('%').map_or(host, |(address, _zone)| address);
    match address.parse::<IpAddr>() {
        Ok(address) => Some(ServerName::from(address)),
        Err(_) => ServerName::try_from(host.trim_end_matches('.').to_string()).ok(),
    }
}

/// Hashes the contents of the files. Skips pipes, which can be read only once.
fn fingerprint(files: &ClientFiles) -> u64 {
    let mut hasher = DefaultHasher::new();
    let paths = [&files.authorities].into_iter().chain(&files.certificate).chain(&files.key);
    for path in paths.filter(|path| path.is_file()) {
        crate::text_file::read(path).ok().hash(&mut hasher);
    }
    hasher.finish()
}

fn configuration(
    files: &ClientFiles,
    password: &Option<KeyPassword>,
) -> Result<ClientConfig, TlsError> {
    let file = |option: &str, path: &Path, password: &Option<KeyPassword>| StoreFile {
        path: path.to_owned(),
        named_by: option.into(),
        password: password.clone(),
    };
    let authorities = file("tls-ca", &files.authorities, &None);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new(&authorities, describe_own(&error)))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::load(&authorities)?));
    let mut config = match &files.certificate {
        None => builder.with_no_client_auth(),
        Some(certificate) => {
            let certificate = file("tls-cert", certificate, password);
            let credentials = match files.key.as_ref().map(|key| file("tls-key", key, password)) {
                Some(key) => store::credentials_of_two(&certificate, &key)?,
                None => store::credentials(&certificate)?,
            };
            let key = certified_key(credentials)
                .map_err(|error| TlsError::new(&certificate, describe_own(&error)))?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
    };
    // Every connection must show a certificate that is still valid.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Describes why a private key and its certificate cannot be used.
#[doc(hidden)]
pub fn describe_own(error: &Error) -> String {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            "the private key does not match the first certificate".into()
        }
        Error::InvalidCertificate(error) => format!("the certificate {}", errors::predicate(error)),
        Error::General(reason) => reason.clone(),
        other => format!("invalid certificate or key: {}", errors::words(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_of_connect_strings_become_names_of_certificates() {
        for (host, name) in [
            ("zk1.example", "zk1.example"),
            ("zk1.example.", "zk1.example"),
            ("10.0.0.1", "10.0.0.1"),
            ("::1", "::1"),
            ("fe80::1%eth0", "fe80::1"),
        ] {
            assert_eq!(server_name(host).unwrap().to_str(), name, "{host}");
        }
        assert_eq!(server_name("a b"), None);
    }

    #[test]
    fn only_points_on_p521_give_a_secret() {
        let group = *provider().kx_groups.last().unwrap();
        let one = group.start().unwrap();
        let two = group.start().unwrap();
        let first = one.pub_key().to_vec();
        let secret = one.complete(two.pub_key()).unwrap();
        assert_eq!(secret.secret_bytes(), two.complete(&first).unwrap().secret_bytes());
        let mut beside = first.clone();
        beside[100] ^= 1;
        for invalid in [&[][..], &[0], &first[..67], &beside] {
            assert!(group.start().unwrap().complete(invalid).is_err());
        }
    }

    #[test]
    fn an_error_names_the_option_and_the_file() {
        let files =
            ClientFiles { authorities: "/nonexistent/ca.pem".into(), certificate: None, key: None };
        let error = ClientTls::load(files).unwrap_err().to_string();
        assert!(error.starts_with("tls-ca=/nonexistent/ca.pem: cannot read"), "{error}");
    }
}
