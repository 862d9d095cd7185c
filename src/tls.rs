//! TLS for clients, and what servers share with them: connections ([`Transport`]), key stores
//! ([`store`]) and descriptions of errors ([`errors`]). Certificates are verified by rustls.

pub mod errors;
pub mod store;
mod transport;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Error, InconsistentKeys};
use tokio::net::TcpStream;

pub use store::{KeyPassword, StoreFile, TlsError};
pub use transport::{SocketReady, Transport};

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
    /// The last valid configuration.
    current: Arc<Mutex<Arc<ClientConfig>>>,
}

impl ClientTls {
    /// Loads the files.
    ///
    /// # Errors
    /// Names the file, the option and the reason.
    pub fn load(files: ClientFiles) -> Result<ClientTls, TlsError> {
        let current = Arc::new(Mutex::new(Arc::new(configuration(&files)?)));
        Ok(ClientTls { files, current })
    }

    /// Loads the files again, since certificates are renewed while a client runs. Uses the former
    /// ones if that fails.
    fn current(&self) -> Arc<ClientConfig> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        match configuration(&self.files) {
            Ok(config) => *current = Arc::new(config),
            Err(error) => tracing::warn!(
                %error, "cannot reload certificates, keeping the current ones"
            ),
        }
        Arc::clone(&current)
    }

    /// Performs the handshake with the server at `host`. The error describes the reason.
    pub(crate) async fn connect(&self, host: &str, stream: TcpStream) -> Result<Transport, String> {
        let name = server_name(host).ok_or_else(|| {
            format!("invalid TLS host name '{host}': use another name of the server")
        })?;
        let session = ClientConnection::new(self.current(), name);
        let session = session.map_err(|error| error.to_string())?;
        let mut transport = Transport::new(stream);
        match transport.start_tls(session.into()).await {
            Ok(()) => Ok(transport),
            Err(error) => Err(self.describe_handshake(&error)),
        }
    }

    fn describe_handshake(&self, error: &io::Error) -> String {
        match errors::of(error) {
            Some(Error::InvalidCertificate(error)) => {
                let reason = errors::describe_certificate("server", error);
                match errors::is_unknown_authority(error) {
                    true => format!("{reason} in {} (tls-ca)", self.files.authorities.display()),
                    false => reason,
                }
            }
            Some(Error::InvalidMessage(_)) => {
                "the server does not use TLS on this port: use its secureClientPort, or connect \
                 without tls-ca"
                    .into()
            }
            Some(_) => errors::describe_to_client(error).unwrap_or_else(|| error.to_string()),
            None if is_closed(error) => {
                "the server closed the connection during the TLS handshake: use its \
                 secureClientPort, or connect without tls-ca"
                    .into()
            }
            None => error.to_string(),
        }
    }
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Parses a host as the name in a certificate, without an IPv6 zone or a final dot.
pub fn server_name(host: &str) -> Option<ServerName<'static>> {
    let address = host.split_once('%').map_or(host, |(address, _zone)| address);
    match address.parse::<IpAddr>() {
        Ok(address) => Some(ServerName::from(address)),
        Err(_) => ServerName::try_from(host.trim_end_matches('.').to_string()).ok(),
    }
}

fn configuration(files: &ClientFiles) -> Result<ClientConfig, TlsError> {
    let file = |option: &str, path: &Path| StoreFile {
        path: path.to_owned(),
        named_by: option.into(),
        password: None,
    };
    let authorities = file("tls-ca", &files.authorities);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new(&authorities, error.to_string()))?
        .with_root_certificates(store::authorities(&authorities)?);
    let Some(certificate) = &files.certificate else { return Ok(builder.with_no_client_auth()) };
    let certificate = file("tls-cert", certificate);
    let credentials = match &files.key {
        Some(key) => store::credentials_of_two(&certificate, &file("tls-key", key))?,
        None => store::credentials(&certificate)?,
    };
    let config = builder.with_client_auth_cert(credentials.chain, credentials.key);
    config.map_err(|error| TlsError::new(&certificate, describe_own(&error)))
}

/// Describes why a private key and its certificate cannot be used.
pub fn describe_own(error: &Error) -> String {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            "the private key does not match the first certificate".into()
        }
        other => format!("invalid certificate or key: {other}"),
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
    fn an_error_names_the_option_and_the_file() {
        let files =
            ClientFiles { authorities: "/nonexistent/ca.pem".into(), certificate: None, key: None };
        let error = ClientTls::load(files).unwrap_err().to_string();
        assert!(error.starts_with("tls-ca=/nonexistent/ca.pem: cannot read"), "{error}");
    }
}
