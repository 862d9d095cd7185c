//! How the programs reach the servers: the options that their command lines share, and the file
//! `client.conf`, which supplies what the command line leaves out.

mod config;

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use znodefs_client::config_file::Identity;
use znodefs_client::credential::Credential;
use znodefs_client::tls::{self, ClientTls};
use znodefs_client::{ClientOptions, JUTE_MAXBUFFER};
use znodefs_wire::role::{self, rule};

pub use config::{CONFIG_DEFAULT, CONFIG_VARIABLE, ClientConfig};

/// Why a running server may close a new connection without an answer.
pub const REFUSAL_CAUSES: &str = "the server may have reached maxClientCnxns, maxCnxns or \
    maxSessionsPerAddress, or refuse this user or a public address: see its log";

/// An invalid option or file. The message names it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SettingError(String);

/// The options of every command that opens a session, except for the list of servers.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct ConnectionArguments {
    /// Session timeout; also limits how long an operation waits for a server
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s")]
    #[arg(value_parser = znodefs_file_view::duration::parse_argument, help_heading = "Connection")]
    pub timeout: Duration,
    /// How long to wait for the first server to answer
    #[arg(long, global = true, value_name = "DURATION", default_value = "3s")]
    #[arg(value_parser = znodefs_file_view::duration::parse_argument, help_heading = "Connection")]
    pub connect_timeout: Duration,
    /// Maximum request length in bytes; must match the servers' jute.maxbuffer
    #[arg(long, global = true, value_name = "BYTES", env = JUTE_MAXBUFFER, hide_env_values = true)]
    #[arg(value_parser = parse_request_length, help_heading = "Connection")]
    pub jute_maxbuffer: Option<usize>,
    /// Accept a read-only server (no quorum)
    #[arg(long, global = true, help_heading = "Connection")]
    read_only: bool,
    /// Authenticate with a credential such as digest:user:password (repeatable; visible to other
    /// local users, unlike --credentials)
    #[arg(long, global = true, value_name = "SCHEME:CREDENTIAL", help_heading = "Connection")]
    auth: Vec<Credential>,
    /// The files with the client's identity.
    #[command(flatten)]
    pub files: IdentityFiles,
    #[arg(skip)]
    all_credentials: OnceLock<Vec<Credential>>,
}

impl ConnectionArguments {
    /// Returns the credentials. Reads their file once, since it may be a pipe.
    pub fn credentials(&self) -> Result<&[Credential], SettingError> {
        if let Some(credentials) = self.all_credentials.get() {
            return Ok(credentials);
        }
        let credentials = [self.auth.clone(), self.files.read_credentials()?].concat();
        Ok(self.all_credentials.get_or_init(|| credentials))
    }

    /// Returns the options of a session. `tls` comes from [`IdentityFiles::load_tls`].
    pub fn client_options(&self, tls: Option<ClientTls>) -> Result<ClientOptions, SettingError> {
        let defaults = ClientOptions::default();
        Ok(ClientOptions {
            session_timeout: self.timeout,
            connect_timeout: Some(self.connect_timeout),
            auth: self.credentials()?.iter().map(Credential::to_auth).collect(),
            read_only: self.read_only,
            frame_length_max: self.jute_maxbuffer.unwrap_or(defaults.frame_length_max),
            tls,
            ..defaults
        })
    }
}

fn parse_request_length(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(length) if (1024..=i32::MAX as usize).contains(&length) => Ok(length),
        _ => Err(format!("expected a number of bytes between 1024 and {}", i32::MAX)),
    }
}

/// The certificate with the role writer that shared mounts use on a replica or an administrator's
/// host. It lies beside the host's own, and has the same key.
pub const MOUNT_CERTIFICATE_FILE: &str = "mount.pem";

/// The files with which a client proves its identity and verifies that of the servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct IdentityFiles {
    /// Read credentials from a file, one SCHEME:CREDENTIAL per line; other users must not have
    /// access
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    pub credentials: Option<PathBuf>,
    /// Connect with TLS and trust the authorities whose certificates are in this PEM file
    #[arg(long, global = true, value_name = "FILE", env = "ZNODE_TLS_CA")]
    #[arg(help_heading = "Connection")]
    pub tls_ca: Option<PathBuf>,
    /// Authenticate with the certificate in this PEM file
    #[arg(long, global = true, value_name = "FILE", env = "ZNODE_TLS_CERT")]
    #[arg(help_heading = "Connection")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate, if it is not in the same file
    #[arg(long, global = true, value_name = "FILE", env = "ZNODE_TLS_KEY")]
    #[arg(help_heading = "Connection")]
    pub tls_key: Option<PathBuf>,
    /// Decrypt the private key with the password in the first line of this file
    #[arg(long, global = true, value_name = "FILE", env = "ZNODE_TLS_PASSWORD_FILE")]
    #[arg(help_heading = "Connection")]
    pub tls_password_file: Option<PathBuf>,
    /// The `client.conf` that has named the certificate.
    #[arg(skip)]
    origin: Option<PathBuf>,
}

impl IdentityFiles {
    /// Returns the file that a mount option or a key of `client.conf` sets.
    pub fn named(&mut self, name: &str) -> Option<&mut Option<PathBuf>> {
        match name {
            "credentials" => Some(&mut self.credentials),
            "tls_ca" => Some(&mut self.tls_ca),
            "tls_cert" => Some(&mut self.tls_cert),
            "tls_key" => Some(&mut self.tls_key),
            "tls_password_file" => Some(&mut self.tls_password_file),
            _ => None,
        }
    }

    fn identity(&self) -> Identity {
        let mut identity = Identity::default();
        IdentityFiles {
            credentials: identity.credentials,
            tls_ca: identity.tls_ca,
            tls_cert: identity.tls_cert,
            tls_key: identity.tls_key,
            tls_password_file: identity.tls_password_file,
            origin: identity.origin,
        } = self.clone();
        identity
    }

    /// Reads the file of credentials, if there is one.
    pub fn read_credentials(&self) -> Result<Vec<Credential>, SettingError> {
        self.identity().read_credentials().map_err(SettingError)
    }

    /// Loads the certificates; `None` without TLS.
    pub fn load_tls(&self) -> Result<Option<ClientTls>, SettingError> {
        self.identity().load_tls().map_err(SettingError)
    }

    /// Returns the environment variables that pass the certificates on to a child `znode`.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, String)> {
        let files = self.absolute();
        let variables = [
            ("ZNODE_TLS_CA", files.tls_ca),
            ("ZNODE_TLS_CERT", files.tls_cert),
            ("ZNODE_TLS_KEY", files.tls_key),
            ("ZNODE_TLS_PASSWORD_FILE", files.tls_password_file),
        ];
        variables.into_iter().filter_map(|(name, file)| Some((name, file?.display().to_string())))
    }

    /// Returns the same files for a process in another working directory.
    pub fn absolute(&self) -> IdentityFiles {
        let absolute = |file: &Option<PathBuf>| {
            file.clone().map(|path| std::path::absolute(&path).unwrap_or(path))
        };
        IdentityFiles {
            credentials: absolute(&self.credentials),
            tls_ca: absolute(&self.tls_ca),
            tls_cert: absolute(&self.tls_cert),
            tls_key: absolute(&self.tls_key),
            tls_password_file: absolute(&self.tls_password_file),
            origin: absolute(&self.origin),
        }
    }
}

/// Returns a client's ACL identities as (scheme, ID). A certificate with a role makes its subject
/// the owner of new znodes, as a credential does.
pub fn identities(credentials: &[Credential], tls: Option<&ClientTls>) -> Vec<(String, String)> {
    let mut identities: Vec<_> = credentials.iter().map(Credential::identity).collect();
    if let Some(tls) = tls
        && let Some(certificate) = tls.certificates().first()
        && let Some(role) = tls::role_of(certificate)
    {
        identities.extend(tls.subject().map(|subject| ("x509".into(), subject)));
        identities.push((role::SCHEME.into(), role.in_acls().name().into()));
        for group in tls::groups_of(certificate) {
            identities.push((rule::GROUP_SCHEME.into(), group.as_str().into()));
        }
    }
    identities
}
