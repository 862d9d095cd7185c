//! Completes the options of a command line with the host's `client.conf`.

use std::path::Path;

use znodefs_client::ConnectString;

use super::{IdentityFiles, SettingError};

pub use znodefs_client::config_file::{CONFIG_DEFAULT, CONFIG_VARIABLE};
use znodefs_client::config_file::{ConfigFile, Identity};

/// The contents of a `client.conf`. The default is that of a host without the file.
#[derive(Clone, Debug, Default)]
pub struct ClientConfig(ConfigFile);

impl ClientConfig {
    /// Reads the file that [`CONFIG_VARIABLE`] names, or else that of the user or the host.
    pub fn find() -> Result<ClientConfig, SettingError> {
        ConfigFile::find().map(ClientConfig).map_err(SettingError)
    }

    /// Reads a file. Relative paths in it start at its directory.
    pub fn read(path: &Path) -> Result<ClientConfig, SettingError> {
        ConfigFile::read(path).map(ClientConfig).map_err(SettingError)
    }

    /// Returns the servers to use, and adds the files that the user has not given. Servers of another
    /// ensemble get those only if the user has named the `client.conf`.
    pub fn apply(
        self,
        servers: Option<ConnectString>,
        files: &mut IdentityFiles,
    ) -> Option<ConnectString> {
        let mut identity = files.identity();
        let servers = self.0.apply(servers, &mut identity);
        let Identity { credentials, tls_ca, tls_cert, tls_key, tls_password_file, origin, .. } =
            identity;
        *files =
            IdentityFiles { credentials, tls_ca, tls_cert, tls_key, tls_password_file, origin };
        servers
    }
}
