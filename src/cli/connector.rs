//! Reaches the servers with the global options of the command line: opens and closes the session of
//! a command, sends four-letter words, and explains why no server answers.

mod four_letter_word;
mod no_quorum;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use znodefs_client::tls::ClientTls;
use znodefs_client::{Client, ClientOptions, ConnectString, Delivery, Error, Sink};
use znodefs_common::connection::{ClientConfig, ConnectionArguments, IdentityFiles, SettingError};
use znodefs_wire::path;

use super::failure::{Failure, IDENTITY};

pub use four_letter_word::{accepts_tls, four_letter_word};

/// The connection options of the command line and the environment.
#[derive(Clone)]
pub struct Given {
    pub servers: Option<ConnectString>,
    pub options: ConnectionArguments,
}

impl Given {
    /// Takes what is missing from this host's `client.conf`.
    pub fn load(self) -> Result<Settings, Failure> {
        self.with(ClientConfig::find()?)
    }

    /// Returns the servers that the command line or `client.conf` names now.
    pub fn current_servers(&self) -> Option<ConnectString> {
        ClientConfig::find().ok()?.apply(self.servers.clone(), &mut IdentityFiles::default())
    }

    /// Takes the identity only from this `client.conf`, and adds the given servers to its own:
    /// the environment may describe another ensemble.
    pub fn only(&self, config: &Path) -> Result<Settings, Failure> {
        let mut options = self.options.clone();
        options.files = IdentityFiles::default();
        let mut settings = Given { servers: None, options }.with(ClientConfig::read(config)?)?;
        settings
            .servers
            .servers
            .extend(self.servers.iter().flat_map(|given| given.servers.clone()));
        Ok(settings)
    }

    fn with(self, config: ClientConfig) -> Result<Settings, Failure> {
        let Given { servers, mut options } = self;
        let servers = config.apply(servers, &mut options.files).unwrap_or_else(local_server);
        let tls = options.files.load_tls().map_err(|error| explain(error, &options.files))?;
        if let Some(tls) = &tls {
            IDENTITY.get_or_init(|| tls.clone());
        }
        Ok(Settings { options, servers, tls })
    }
}

fn local_server() -> ConnectString {
    ConnectString { servers: vec![("127.0.0.1".into(), 2181)], chroot: None }
}

/// Adds the remedies for a user who may not read the host's key.
fn explain(error: SettingError, files: &IdentityFiles) -> Failure {
    let is_denied = |key: &&PathBuf| {
        File::open(key).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    if files.tls_key.as_ref().or(files.tls_cert.as_ref()).filter(is_denied).is_none() {
        return error.into();
    }
    Failure::usage(format!(
        "{error} (use the mount, which needs no key: for a lock, 'flock FILE COMMAND'; or give this \
         user a key, with 'znode ensemble add --service' and 'join --user')"
    ))
}

/// The options of the command line, completed by a `client.conf`.
pub struct Settings {
    options: ConnectionArguments,
    servers: ConnectString,
    tls: Option<ClientTls>,
}

impl Settings {
    pub fn connector(&self) -> Connector<'_> {
        Connector { options: &self.options, servers: &self.servers, tls: self.tls.as_ref() }
    }
}

#[derive(Clone, Copy)]
pub struct Connector<'a> {
    pub options: &'a ConnectionArguments,
    pub servers: &'a ConnectString,
    /// `None` without TLS.
    pub tls: Option<&'a ClientTls>,
}

impl Connector<'_> {
    /// Opens a session. With `renew_session`, the client replaces an expired session by itself.
    /// Fails if no server answers within the connect timeout, or if the chroot does not exist.
    pub async fn open(&self, sink: impl Sink, renew_session: bool) -> Result<Client, Failure> {
        self.check_chroot(self.open_without_chroot_check(sink, renew_session).await?).await
    }

    /// Like [`open`](Self::open), for a command that only reads and sets no watch. That is faster.
    pub async fn open_for_reads(&self) -> Result<Client, Failure> {
        let options = ClientOptions { only_reads: true, ..self.client_options()? };
        self.check_chroot(self.connect(options, |_: Delivery<'_>| {}).await?).await
    }

    async fn check_chroot(&self, client: Client) -> Result<Client, Failure> {
        match client.check_chroot(self.servers).await {
            Err(error @ Error::MissingChroot { .. }) => {
                close(&client).await;
                Err(Failure::failed(error.to_string()))
            }
            // The command's own requests report any other error.
            _ => Ok(client),
        }
    }

    /// Like [`open`](Self::open), for commands that can wait until the chroot is created.
    pub async fn open_without_chroot_check(
        &self,
        sink: impl Sink,
        renew_session: bool,
    ) -> Result<Client, Failure> {
        self.connect(ClientOptions { renew_session, ..self.client_options()? }, sink).await
    }

    async fn connect(&self, options: ClientOptions, sink: impl Sink) -> Result<Client, Failure> {
        match Client::connect_with_sink(self.servers, options, sink).await {
            Ok(client) => Ok(client),
            Err(Error::NoServer { waited, attempts }) => {
                Err(no_quorum::explain(waited, attempts, self.tls).await)
            }
            Err(error) => Err(Failure::connecting(error)),
        }
    }

    /// Runs `work` in a session, and closes it. A session that expires, for example while the
    /// output is blocked, is replaced.
    pub async fn with_session<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let client = self.open(|_: Delivery<'_>| {}, true).await?;
        let result = work(&client).await;
        close(&client).await;
        result
    }

    /// Like [`with_session`](Self::with_session), in a session that ignores the chroot.
    pub async fn with_root_session<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        Connector { servers: &without_chroot(self.servers), ..*self }.with_session(work).await
    }

    /// Converts a path of the user to one from the real root.
    pub fn path_from_root(&self, path: &str) -> String {
        path::clean(&format!("{}{path}", self.servers.chroot.as_deref().unwrap_or_default()))
    }

    /// Converts a path from the real root to one of the user; `/` for ancestors of the chroot.
    pub fn path_in_chroot<'p>(&self, path: &'p str) -> &'p str {
        let below = path.strip_prefix(self.servers.chroot.as_deref().unwrap_or_default());
        below.filter(|below| !below.is_empty()).unwrap_or("/")
    }

    /// Opens a new session after a loss. Retries until a server answers.
    pub async fn reopen(&self, sink: impl Sink) -> Result<Client, Failure> {
        let options = ClientOptions { connect_timeout: None, ..self.client_options()? };
        Client::connect_with_sink(self.servers, options, sink).await.map_err(Failure::connecting)
    }

    pub fn client_options(&self) -> Result<ClientOptions, Failure> {
        Ok(self.options.client_options(self.tls.cloned())?)
    }

    /// Returns whether a command without `--servers` would use the same servers and chroot.
    pub fn has_default_servers(&self) -> bool {
        let servers = std::env::var("ZNODE_SERVERS").ok().and_then(|text| text.parse().ok());
        let default = Given { servers, options: self.options.clone() }.current_servers();
        default.unwrap_or_else(local_server) == *self.servers
    }

    /// Returns the environment variables that direct a child `znode` to the same servers.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let servers = ("ZNODE_SERVERS", self.servers.to_string());
        std::iter::once(servers).chain(self.options.files.environment()).collect()
    }
}

/// Closes a session. If no server can be reached, the session expires by itself.
pub async fn close(client: &Client) {
    if let Err(error) = client.close().await {
        tracing::info!(%error, "cannot close session");
    }
}

/// Removes the chroot, since the configuration is below the real root.
pub fn without_chroot(servers: &ConnectString) -> ConnectString {
    ConnectString { chroot: None, ..servers.clone() }
}
