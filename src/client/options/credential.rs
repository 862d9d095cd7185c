//! Parses credentials of the form `SCHEME:SECRET` from arguments and files. Error messages and
//! debug output contain no secrets.

use std::fs::File;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytes::Bytes;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::geteuid;

use crate::wire::DigestAlgorithm;
use crate::{escape, text_file};

/// In bytes.
const FILE_LENGTH_MAX: u64 = 64 << 10;

const SYNTAX: &str =
    "expected SCHEME:CREDENTIAL, such as digest:user:password or sasl:user:password";

const UNKNOWN_HASH: &str = "unknown hash after 'digest-': expected one such as digest-SHA-256";

/// The schemes whose credentials are `user:password`.
const WITH_PASSWORD: [&str; 2] = ["digest", "sasl"];

/// A credential for one authentication scheme.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// `digest`, `sasl` or the name of another authentication provider.
    pub scheme: String,
    /// For `digest` and `sasl`, `user:password`.
    pub secret: String,
    /// The hash of `digest` IDs in the ensemble.
    pub digest_algorithm: DigestAlgorithm,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:***", self.scheme)
    }
}

/// The failure to read a credentials file.
#[derive(Debug, thiserror::Error)]
#[error("credentials file {}: {reason}", escape::without_password(&path.to_string_lossy()))]
pub struct CredentialsError {
    /// The path of the file.
    pub path: PathBuf,
    /// The reason, with a fix if there is one.
    pub reason: String,
}

impl CredentialsError {
    /// Creates an error.
    pub fn new(path: &Path, reason: impl ToString) -> CredentialsError {
        CredentialsError { path: path.to_owned(), reason: reason.to_string() }
    }
}

impl FromStr for Credential {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Credential, &'static str> {
        let (scheme, secret) = text.split_once(':').ok_or(SYNTAX)?;
        let (scheme, digest_algorithm) = match scheme.strip_prefix("digest-") {
            Some(algorithm) => {
                ("digest", algorithm.parse::<DigestAlgorithm>().map_err(|_| UNKNOWN_HASH)?)
            }
            None => (scheme, DigestAlgorithm::default()),
        };
        if scheme.is_empty() || (WITH_PASSWORD.contains(&scheme) && !secret.contains(':')) {
            return Err(SYNTAX);
        }
        Ok(Credential { scheme: scheme.into(), secret: secret.into(), digest_algorithm })
    }
}

impl Credential {
    /// Returns the scheme and ID for use in an access control list.
    pub fn identity(&self) -> (String, String) {
        let id = match self.scheme.as_str() {
            "digest" => self.digest_algorithm.id(&self.secret),
            "sasl" => self.secret.split(':').next().unwrap_or_default().into(),
            _ => self.secret.clone(),
        };
        (self.scheme.clone(), id)
    }

    /// Converts it for [`ClientOptions::auth`](crate::ClientOptions::auth).
    pub fn to_auth(&self) -> (String, Bytes) {
        (self.scheme.clone(), Bytes::copy_from_slice(self.secret.as_bytes()))
    }

    /// Reads a file with one credential per line, such as `digest:user:password`. If the ensemble
    /// does not use SHA-1, `digest-SHA-256:user:password` names the hash. Ignores blank lines and
    /// lines that start with `#`. Accepts pipes, such as a shell's `<(command)`.
    ///
    /// # Errors
    /// Fails if other users have access to the file, or if a line is invalid.
    pub fn read_file(path: &Path) -> Result<Vec<Credential>, CredentialsError> {
        let text = read_private(path).map_err(|reason| CredentialsError::new(path, reason))?;
        Credential::parse_lines(&text).map_err(|reason| CredentialsError::new(path, reason))
    }

    fn parse_lines(text: &str) -> Result<Vec<Credential>, String> {
        text_file::check_lines(text, &['#'])?;
        let mut credentials = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') {
                let credential =
                    line.parse().map_err(|reason| format!("line {number}: {reason}"))?;
                credentials.push(credential);
            }
        }
        if credentials.is_empty() {
            return Err("no credentials found (expected lines such as digest:user:password)".into());
        }
        Ok(credentials)
    }
}

/// Reads a text file.
///
/// # Errors
/// Fails if other users have access to the file; the error does not name it.
pub fn read_private(path: &Path) -> Result<String, String> {
    let bytes = text_file::read_at_most(open_private(path)?, FILE_LENGTH_MAX);
    Ok(text_file::decode(&bytes.map_err(|error| error.to_string())?))
}

/// Opens a file to read it.
///
/// # Errors
/// Like [`read_private`].
pub fn open_private(path: &Path) -> Result<File, String> {
    let failed = |error: std::io::Error| error.to_string();
    // With O_NONBLOCK, opening a FIFO without a writer does not block.
    let opened = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path);
    let file = opened.map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if !metadata.is_file() && !metadata.file_type().is_fifo() {
        return Err("not a regular file".into());
    }
    let mode = metadata.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let shown = path.display();
        return Err(format!(
            "accessible to other users: mode {mode:03o} (run 'chmod 600 {shown}')"
        ));
    }
    if metadata.uid() != geteuid().as_raw() && metadata.uid() != 0 {
        return Err(format!("owned by another user (run 'chown $USER {}')", path.display()));
    }
    // Wait for the writer of a pipe.
    fcntl(&file, FcntlArg::F_SETFL(OFlag::empty())).map_err(|error| failed(error.into()))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed_without_exposing_secrets() {
        let text = "# for the tree\n\n digest:alice:p:w \nother:secret\nsasl:bob:pw\n";
        let read = Credential::parse_lines(text).unwrap();
        let expected = [("digest", "alice:p:w"), ("other", "secret"), ("sasl", "bob:pw")];
        let parts = read.iter().map(|one| (one.scheme.as_str(), one.secret.as_str()));
        assert!(parts.eq(expected), "{read:?}");
        assert_eq!(format!("{read:?}"), "[digest:***, other:***, sasl:***]");
        assert_eq!(read[0].identity(), ("digest".into(), crate::acl::digest_id("alice:p:w")));
        let other: Credential = "digest-SHA-256:super:test".parse().unwrap();
        let id = "super:wjySwxg860UATFtciuZ1lpzrCHrPeov6SPu/ZD56uig=";
        assert_eq!(other.identity(), ("digest".into(), id.into()));
        assert_eq!(other.to_auth().0, "digest");
        assert!("digest-MD4:a:b".parse::<Credential>().is_err());
        assert_eq!(read[2].identity(), ("sasl".into(), "bob".into()));
        assert_eq!(read[1].to_auth(), ("other".into(), Bytes::from_static(b"secret")));
        for text in ["digest:a:pw\nsecret\n", "digest:a:pw\ndigest:secret\n", "#\n:secret\n"] {
            let error = Credential::parse_lines(text).unwrap_err();
            assert!(error.starts_with("line 2: expected") && !error.contains("secret"), "{error}");
        }
        assert!(Credential::parse_lines("#\n").unwrap_err().contains("no credentials"));
    }

    #[test]
    fn a_file_that_other_users_can_access_is_rejected() {
        let path = std::env::temp_dir().join(format!("znodefs-credentials-{}", std::process::id()));
        std::fs::write(&path, "digest:alice:pw\n").unwrap();
        let read = |mode| {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            Credential::read_file(&path)
        };
        let results = [0o640, 0o604, 0o660, 0o602].map(read);
        let private = read(0o600);
        std::fs::remove_file(&path).unwrap();
        for result in results {
            let message = result.unwrap_err().to_string();
            assert!(message.contains("chmod 600") && !message.contains("alice"), "{message}");
        }
        assert_eq!(private.unwrap()[0].secret, "alice:pw");
    }

    #[test]
    fn errors_name_the_file() {
        let read = |path: &str| Credential::read_file(Path::new(path)).unwrap_err().to_string();
        assert!(read("/nonexistent/c").contains("/nonexistent/c: No such file"));
        assert_eq!(read("/dev"), "credentials file /dev: not a regular file");
        assert_eq!(read("/dev/zero"), "credentials file /dev/zero: not a regular file");
    }

    #[test]
    fn credentials_are_read_from_a_pipe() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut writer, b"digest:alice:pw\n").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
        assert_eq!(Credential::read_file(Path::new(&path)).unwrap().len(), 1);
    }

    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        let parse = |bytes: &[u8]| Credential::parse_lines(&text_file::decode(bytes));
        assert_eq!(parse(b"# gr\xfcn\ndigest:a:pw\n").unwrap()[0].secret, "a:pw");
        let error = parse(b"#\ndigest:a:gr\xfcn\n").unwrap_err();
        assert_eq!(error, format!("line 2: {}", text_file::Undecodable));
    }

    #[test]
    fn files_from_windows_are_read() {
        let text = "\u{feff}digest:alice:gr\u{fc}n\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        for bytes in [Vec::from(text), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            let read = Credential::read_file(file.path()).unwrap();
            assert_eq!((&*read[0].scheme, &*read[0].secret), ("digest", "alice:gr\u{fc}n"));
        }
    }
}
