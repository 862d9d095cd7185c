//! Connects a program as `znode` connects on the same host.

use super::config_file::{ConfigFile, Identity};
use super::credential::Credential;
use crate::{Client, ClientOptions, ConnectString, Error, PORT_DEFAULT};

/// The failure to connect with a [`HostConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// A file is unreadable or invalid. The message names it.
    #[error("{0}")]
    Config(String),
    /// No session could be opened.
    #[error(transparent)]
    Client(#[from] Error),
}

/// The servers and the identity of this host. To connect with other options than
/// [`Client::connect_from_host_config`], change them and call [`Client::connect`].
#[derive(Clone)]
#[non_exhaustive]
pub struct HostConfig {
    /// The servers; `127.0.0.1:2181` if nothing names any.
    pub servers: ConnectString,
    /// The defaults, with the host's certificates and credentials, and with
    /// [`renew_session`](ClientOptions::renew_session).
    pub options: ClientOptions,
}

impl HostConfig {
    /// Reads the file that `ZNODE_CONFIG` names, or else the `client.conf` that
    /// `znode ensemble join` has written for this user, or else `/etc/znodefs/client.conf`. As
    /// for `znode`, the variables `ZNODE_SERVERS` and `ZNODE_TLS_…` take precedence.
    pub fn load() -> Result<HostConfig, ConnectError> {
        let file = |name| std::env::var_os(name).map(Into::into);
        let mut identity = Identity {
            credentials: None,
            tls_ca: file("ZNODE_TLS_CA"),
            tls_cert: file("ZNODE_TLS_CERT"),
            tls_key: file("ZNODE_TLS_KEY"),
            tls_password_file: file("ZNODE_TLS_PASSWORD_FILE"),
            origin: None,
        };
        let given = std::env::var_os("ZNODE_SERVERS").map(|text| text.to_string_lossy().parse());
        let config = ConfigFile::find().map_err(ConnectError::Config)?;
        let servers = config.apply(given.transpose()?, &mut identity).unwrap_or_else(|| {
            ConnectString { servers: vec![("127.0.0.1".into(), PORT_DEFAULT)], chroot: None }
        });

        let credentials = identity.read_credentials().map_err(ConnectError::Config)?;
        let options = ClientOptions {
            auth: credentials.iter().map(Credential::to_auth).collect(),
            tls: identity.load_tls().map_err(ConnectError::Config)?,
            renew_session: true,
            ..ClientOptions::default()
        };
        Ok(HostConfig { servers, options })
    }
}

impl Client {
    /// Connects with the servers, certificates and credentials of [`HostConfig::load`]. The client
    /// replaces an expired session by itself. Dropping the future ends the attempt.
    pub async fn connect_from_host_config() -> Result<Client, ConnectError> {
        let HostConfig { servers, options } = HostConfig::load()?;
        let client = Client::connect(&servers, options).await?;
        match client.check_chroot(&servers).await {
            Err(error @ Error::MissingChroot { .. }) => Err(error.into()),
            // The program's own requests report any other error.
            _ => Ok(client),
        }
    }
}
