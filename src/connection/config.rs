//! The file `client.conf`: the servers of an ensemble, and the identity that a host has there.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::{IdentityFiles, SettingError};
use crate::client::ConnectString;
use crate::{escape, text_file};

/// The file that the programs read without [`CONFIG_VARIABLE`].
pub const CONFIG_DEFAULT: &str = "/etc/znodefs/client.conf";
/// The environment variable that names another file. If it is empty, no file is read.
pub const CONFIG_VARIABLE: &str = "ZNODE_CONFIG";

/// In bytes.
const LENGTH_MAX: u64 = 64 << 10;

/// The contents of a `client.conf`. The default is that of a host without the file.
#[derive(Clone, Debug, Default)]
pub struct ClientConfig {
    servers: Option<ConnectString>,
    files: IdentityFiles,
    /// Whether the file is [`CONFIG_DEFAULT`], which the user has not asked for.
    is_implicit: bool,
}

impl ClientConfig {
    /// Reads the file that [`CONFIG_VARIABLE`] names, or else [`CONFIG_DEFAULT`] if that exists.
    pub fn find() -> Result<ClientConfig, SettingError> {
        let default = Path::new(CONFIG_DEFAULT);
        match std::env::var_os(CONFIG_VARIABLE) {
            Some(path) if !path.is_empty() => ClientConfig::read(Path::new(&path)),
            None if default.exists() => {
                Ok(ClientConfig { is_implicit: true, ..ClientConfig::read(default)? })
            }
            _ => Ok(ClientConfig::default()),
        }
    }

    /// Reads a file. Relative paths in it start at its directory.
    pub fn read(path: &Path) -> Result<ClientConfig, SettingError> {
        let shown = path.display();
        let failed = |error| SettingError(format!("cannot read {shown}: {error}"));
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(failed)?;
        if file.take(LENGTH_MAX).read_to_end(&mut bytes).map_err(failed)? as u64 == LENGTH_MAX {
            return Err(failed(io::ErrorKind::FileTooLarge.into()));
        }
        // A link to the file does not move the files beside it.
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        ClientConfig::parse(&text_file::decode(&bytes), real.parent().unwrap_or(&real))
            .map_err(|(line, reason)| SettingError(format!("{shown}:{line}: {reason}")))
    }

    /// Returns the servers to use, and adds the files that the user has not given.
    ///
    /// A host's identity is for its own ensemble. Other servers get neither its passwords nor a TLS
    /// handshake, unless the user has named the file.
    pub fn apply(
        self,
        servers: Option<ConnectString>,
        files: &mut IdentityFiles,
    ) -> Option<ConnectString> {
        let is_other_ensemble = match (&servers, &self.servers) {
            (Some(given), Some(own)) => !given.servers.iter().any(|one| own.servers.contains(one)),
            _ => false,
        };
        if !(self.is_implicit && is_other_ensemble) {
            files.fill(self.files);
        }
        servers.or(self.servers)
    }

    /// The error is a line number and a reason.
    fn parse(text: &str, directory: &Path) -> Result<ClientConfig, (usize, String)> {
        let mut config = ClientConfig::default();
        let lines = text.lines().flat_map(|line| line.split('\r')).map(str::trim);
        for (number, line) in (1..).zip(lines) {
            if !line.is_empty() && !line.starts_with('#') {
                config.set(line, directory).map_err(|reason| (number, reason))?;
            }
        }
        Ok(config)
    }

    fn set(&mut self, line: &str, directory: &Path) -> Result<(), String> {
        let (key, value) =
            line.split_once('=').ok_or("expected KEY=VALUE, such as servers=zk1:2281")?;
        let key = key.trim().to_ascii_lowercase().replace('-', "_");
        let value = unquoted(value.trim());
        if key == "servers" {
            self.servers = Some(value.parse::<ConnectString>().map_err(|error| error.to_string())?);
            return Ok(());
        }
        let file = self.files.named(&key).ok_or_else(|| {
            format!(
                "unknown key '{}': expected servers, credentials, tls_ca, tls_cert, tls_key or \
                 tls_password_file",
                escape::foreign(&key)
            )
        })?;
        *file = (!value.is_empty()).then(|| directory.join(value));
        Ok(())
    }
}

fn unquoted(value: &str) -> &str {
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> ClientConfig {
        let text = "# prod\r\n servers = a:1, b:1\r\nTLS-CA=\"ca.pem\"\rtls_cert=/c\ntls_key=/k";
        ClientConfig::parse(text, Path::new("/etc")).unwrap()
    }

    #[test]
    fn options_win_and_another_certificate_does_not_get_the_files_key() {
        let mut files = IdentityFiles { tls_cert: Some("own".into()), ..IdentityFiles::default() };
        let expected = IdentityFiles { tls_ca: Some("/etc/ca.pem".into()), ..files.clone() };
        assert_eq!(config().apply(None, &mut files), "a:1,b:1".parse().ok());
        assert_eq!(files, expected);
    }

    #[test]
    fn other_servers_get_the_identity_only_of_a_file_that_the_user_has_named() {
        for (servers, is_implicit, applies) in
            [("b:1/x", true, true), ("c:1", true, false), ("a:2", true, false), ("c", false, true)]
        {
            let mut files = IdentityFiles::default();
            let config = ClientConfig { is_implicit, ..config() };
            assert_eq!(config.apply(servers.parse().ok(), &mut files), servers.parse().ok());
            assert_eq!(files.tls_cert.is_some(), applies, "{servers}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (text, reason) in [("\ntls=a", "'tls'"), ("\nzk1", "KEY="), ("\nservers=a:b", "'b'")] {
            let (line, error) = ClientConfig::parse(text, Path::new("/")).unwrap_err();
            assert!(line == 2 && error.contains(reason), "{line}: {error}");
        }
    }
}
