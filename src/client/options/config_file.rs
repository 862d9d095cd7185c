//! The file `client.conf`: the servers of an ensemble, and the identity that a host has there.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::{User, geteuid};

use super::credential::Credential;
use crate::tls::{ClientFiles, ClientTls, KeyPassword};
use crate::{ConnectString, escape, text_file};

/// The file that the programs read without [`CONFIG_VARIABLE`].
pub const CONFIG_DEFAULT: &str = "/etc/znodefs/client.conf";
/// The directory with the settings of users, each below the user's numeric ID. They take precedence.
pub const USERS_DIRECTORY: &str = "/etc/znodefs/users";
/// The environment variable that names another file. If it is empty, no file is read.
pub const CONFIG_VARIABLE: &str = "ZNODE_CONFIG";

/// Returns the directory for the settings that a user other than root has installed without root.
pub fn home_directory() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let bases = [absolute("XDG_CONFIG_HOME"), absolute("HOME").map(|home| home.join(".config"))];
    let directories = bases.into_iter().flatten().map(|base| base.join("znodefs"));
    // `su` and `runuser` can keep the variables of the calling user.
    let is_usable = |it: &PathBuf| !(is_closed(&it.join("client.conf")) && is_in_other_home(it));
    directories.filter(|_| !geteuid().is_root()).find(is_usable)
}

/// Returns whether this user may not read a `client.conf`, or the key that it names.
fn is_closed(config: &Path) -> bool {
    let is_denied = |file: &Path| {
        File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    match config.metadata() {
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
        Ok(found) if found.uid() == geteuid().as_raw() => false,
        Ok(_) => {
            let files = ConfigFile::read(config).unwrap_or_default().files;
            let secrets = [files.tls_key.or(files.tls_cert), files.credentials];
            is_denied(config) || secrets.iter().flatten().any(|file| is_denied(file))
        }
    }
}

fn is_in_other_home(path: &Path) -> bool {
    path.ancestors().any(|directory| {
        let owner =
            directory.metadata().ok().and_then(|it| User::from_uid(it.uid().into()).ok()?);
        owner.is_some_and(|owner| owner.uid != geteuid() && owner.dir == directory)
    })
}

/// Returns the first `client.conf` that exists: the user's own, the one that root has installed for
/// the user, or that of the host.
fn default_file() -> Option<PathBuf> {
    let of_user = Path::new(USERS_DIRECTORY).join(geteuid().to_string());
    let own = home_directory().into_iter().chain([of_user]).map(|it| it.join("client.conf"));
    own.chain([CONFIG_DEFAULT.into()]).find(|file| file.exists())
}

/// The contents of a `client.conf`. The default is that of a host without the file.
#[derive(Clone, Debug, Default)]
pub struct ConfigFile {
    servers: Option<ConnectString>,
    files: Identity,
    /// Whether the file is a default one, which the user has not asked for.
    is_implicit: bool,
}

impl ConfigFile {
    /// Reads the file that [`CONFIG_VARIABLE`] names, or else that of the user or the host.
    pub fn find() -> Result<ConfigFile, String> {
        match std::env::var_os(CONFIG_VARIABLE) {
            Some(path) if !path.is_empty() => ConfigFile::read(Path::new(&path)),
            None if let Some(default) = default_file() => {
                Ok(ConfigFile { is_implicit: true, ..ConfigFile::read(&default)? })
            }
            _ => Ok(ConfigFile::default()),
        }
    }

    /// Reads a file. Relative paths in it start at its directory.
    pub fn read(path: &Path) -> Result<ConfigFile, String> {
        let shown = path.display();
        let failed = |error| format!("cannot read {shown}: {error}");
        let bytes = text_file::read(path).map_err(failed)?;
        // A link to the file does not move the files beside it.
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut config =
            ConfigFile::parse(&text_file::decode(&bytes), real.parent().unwrap_or(&real))
                .map_err(|(line, reason)| format!("{shown}:{line}: {reason}"))?;
        config.files.origin = config.files.tls_cert.as_ref().map(|_| path.into());
        Ok(config)
    }

    /// Returns the servers to use, and adds the files that the user has not given.
    ///
    /// A host's identity is for its own ensemble. Other servers get neither its passwords nor a TLS
    /// handshake, unless the user has named the file.
    pub fn apply(
        self,
        servers: Option<ConnectString>,
        files: &mut Identity,
    ) -> Option<ConnectString> {
        let is_other_ensemble = match (&servers, &self.servers) {
            (Some(given), Some(own)) => {
                !given.servers.iter().any(|server| own.servers.contains(server))
            }
            _ => false,
        };
        if !(self.is_implicit && is_other_ensemble) {
            files.fill(self.files);
        }
        servers.or(self.servers)
    }

    /// The error is a line number and a reason.
    fn parse(text: &str, directory: &Path) -> Result<ConfigFile, (usize, String)> {
        let mut config = ConfigFile::default();
        let lines = text.lines().flat_map(|line| line.split('\r')).map(str::trim);
        for (number, line) in (1..).zip(lines) {
            if !line.is_empty() && !line.starts_with('#') {
                config.set(line, directory).map_err(|reason| (number, reason))?;
            }
        }
        Ok(config)
    }

    fn set(&mut self, line: &str, directory: &Path) -> Result<(), String> {
        text_file::check(line).map_err(|error| error.to_string())?;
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

/// The files with which a client proves its identity and verifies that of the servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    pub credentials: Option<PathBuf>,
    pub tls_ca: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub tls_password_file: Option<PathBuf>,
    /// The `client.conf` that has named the certificate.
    pub origin: Option<PathBuf>,
}

impl Identity {
    fn named(&mut self, name: &str) -> Option<&mut Option<PathBuf>> {
        match name {
            "credentials" => Some(&mut self.credentials),
            "tls_ca" => Some(&mut self.tls_ca),
            "tls_cert" => Some(&mut self.tls_cert),
            "tls_key" => Some(&mut self.tls_key),
            "tls_password_file" => Some(&mut self.tls_password_file),
            _ => None,
        }
    }

    /// Takes the missing files from `defaults`.
    fn fill(&mut self, defaults: Identity) {
        self.credentials = self.credentials.take().or(defaults.credentials);
        self.tls_ca = self.tls_ca.take().or(defaults.tls_ca);
        // A key and its password belong to one certificate.
        if self.tls_cert.is_none() {
            self.tls_cert = defaults.tls_cert;
            self.origin = defaults.origin;
            self.tls_key = self.tls_key.take().or(defaults.tls_key);
            self.tls_password_file = self.tls_password_file.take().or(defaults.tls_password_file);
        }
    }

    /// Reads the file of credentials, if there is one.
    pub fn read_credentials(&self) -> Result<Vec<Credential>, String> {
        let Some(file) = &self.credentials else { return Ok(Vec::new()) };
        Credential::read_file(file).map_err(|error| error.to_string())
    }

    /// Loads the certificates; `None` without TLS.
    pub fn load_tls(&self) -> Result<Option<ClientTls>, String> {
        let files = ClientFiles::new(&self.tls_ca, &self.tls_cert, &self.tls_key);
        let note = self
            .origin
            .as_ref()
            .map_or_else(String::new, |file| format!("; the key comes from {}", file.display()));
        let Some(files) = files.map_err(|error| format!("{error}{note}"))? else { return Ok(None) };
        let password = self.tls_password_file.clone().map(KeyPassword::File);
        match ClientTls::load_with_password(files, password) {
            Ok(tls) => Ok(Some(tls.with_origin_note(note))),
            Err(error) => Err(format!("{error}{note}")),
        }
    }
}

fn unquoted(value: &str) -> &str {
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> ConfigFile {
        let text = "# prod\r\n servers = a:1, b:1\r\nTLS-CA=\"ca.pem\"\rtls_cert=/c\ntls_key=/k";
        ConfigFile::parse(text, Path::new("/etc")).unwrap()
    }

    #[test]
    fn options_win_and_another_certificate_does_not_get_the_files_key() {
        let mut files = Identity { tls_cert: Some("own".into()), ..Identity::default() };
        let expected = Identity { tls_ca: Some("/etc/ca.pem".into()), ..files.clone() };
        assert_eq!(config().apply(None, &mut files), "a:1,b:1".parse().ok());
        assert_eq!(files, expected);
    }

    #[test]
    fn other_servers_get_the_identity_only_of_a_file_that_the_user_has_named() {
        for (servers, is_implicit, applies) in
            [("b:1/x", true, true), ("c:1", true, false), ("a:2", true, false), ("c", false, true)]
        {
            let mut files = Identity::default();
            let config = ConfigFile { is_implicit, ..config() };
            assert_eq!(config.apply(servers.parse().ok(), &mut files), servers.parse().ok());
            assert_eq!(files.tls_cert.is_some(), applies, "{servers}");
        }
    }

    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        let parse = |bytes: &[u8]| ConfigFile::parse(&text_file::decode(bytes), Path::new("/"));
        assert_eq!(parse(b"# gr\xfcn\nservers=a:1").unwrap().servers, "a:1".parse().ok());
        let error = parse(b"#\ntls_ca=gr\xfcn.pem").unwrap_err();
        assert_eq!(error, (2, text_file::Undecodable.to_string()));
    }

    #[test]
    fn errors_name_the_line() {
        for (text, reason) in [("\ntls=a", "'tls'"), ("\nzk1", "KEY="), ("\nservers=a:b", "'b'")] {
            let (line, error) = ConfigFile::parse(text, Path::new("/")).unwrap_err();
            assert!(line == 2 && error.contains(reason), "{line}: {error}");
        }
    }
}
