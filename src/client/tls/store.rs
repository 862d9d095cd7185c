//! Reads private keys and certificates from stores in PEM, PKCS12 and JKS. Errors name the file,
//! the setting or option that names it, and the fix.

mod jks;
#[cfg(feature = "keystores")]
mod pkcs12;

use std::fmt;
use std::path::PathBuf;

use openssl::pkey::PKey;
use openssl::x509::X509;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::text_file;

/// An error in a file for TLS.
#[derive(Debug, thiserror::Error)]
#[error("{named_by}={}: {reason}", path.display())]
pub struct TlsError {
    /// The configuration line and key, or the option of a command line.
    pub named_by: String,
    /// The file.
    pub path: PathBuf,
    /// The reason, with a fix if there is one.
    pub reason: String,
}

/// A key or trust store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreFile {
    /// The file.
    pub path: PathBuf,
    /// The setting that names it, such as `zoo.cfg:7: ssl.quorum.keyStore.location`.
    pub named_by: String,
    /// The password of the store and of its private key.
    pub password: Option<KeyPassword>,
}

/// The password of a store.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyPassword {
    /// The password itself.
    Text(String),
    /// A file with the password in its first line.
    File(PathBuf),
}

impl fmt::Debug for KeyPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyPassword::Text(_) => "a password",
            KeyPassword::File(_) => "a password in a file",
        })
    }
}

impl TlsError {
    /// Creates an error.
    #[doc(hidden)]
    pub fn new(file: &StoreFile, reason: impl Into<String>) -> TlsError {
        let named_by = file.named_by.clone();
        let path = file.path.clone();
        TlsError { named_by, path, reason: reason.into() }
    }
}

/// A private key and its certificate chain.
pub struct Credentials {
    /// The certificates, the key's own first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

/// The marks of an encrypted key in PKCS #8 and in OpenSSL's traditional format.
const ENCRYPTED: [&str; 2] = ["-----BEGIN ENCRYPTED PRIVATE KEY-----", "Proc-Type: 4,ENCRYPTED"];

/// The first byte of a PKCS12 store.
const DER_SEQUENCE: u8 = 0x30;

const WRONG_PASSWORD: &str = "wrong or missing password, or a damaged store: check its settings .password and \
                              .passwordPath, or a client's tls-password-file";
const INVALID_PEM: &str = "invalid PEM block: expected Base64 between a BEGIN and an END line";
const NO_KEY: &str = "the store contains no private key with a certificate";

/// The contents of a store.
enum Store {
    Pem(String),
    Jks(Vec<u8>),
    #[cfg(feature = "keystores")]
    Pkcs12(Vec<u8>),
}

impl StoreFile {
    /// Names a store without a password.
    pub fn new(path: impl Into<PathBuf>, named_by: impl Into<String>) -> StoreFile {
        StoreFile { path: path.into(), named_by: named_by.into(), password: None }
    }

    /// Sets the password.
    pub fn with_password(self, password: KeyPassword) -> StoreFile {
        StoreFile { password: Some(password), ..self }
    }

    /// Reads the file. Its contents determine the format, because keytool writes PKCS12 even to
    /// `*.jks`.
    fn read(&self) -> Result<Store, String> {
        let bytes = text_file::read(&self.path)
            .map_err(|error| format!("cannot read the file: {error}"))?;
        let text = text_file::decode(&bytes);
        match bytes.first() {
            _ if bytes.starts_with(&jks::MAGIC) => Ok(Store::Jks(bytes)),
            _ if text.contains("-----BEGIN ") => check_blocks(&text).map(|()| Store::Pem(text)),
            _ if X509::from_der(&bytes).is_ok() => Err(format!(
                "the certificate is in DER: convert it with `openssl x509 -in {} -out FILE.pem`",
                self.path.display()
            )),
            #[cfg(feature = "keystores")]
            Some(&DER_SEQUENCE) => Ok(Store::Pkcs12(bytes)),
            #[cfg(not(feature = "keystores"))]
            Some(&DER_SEQUENCE) => Err(format!(
                "this build lacks the cargo feature `keystores` for PKCS12 stores: convert it with \
                 `openssl pkcs12 -in {} -noenc -out FILE.pem` and configure that file",
                self.path.display()
            )),
            _ => Err("unknown format: expected PEM, PKCS12 or JKS (PEM in UTF-16 needs a byte order mark)".into()),
        }
    }

    /// Returns the password, which is empty if none is configured.
    fn password(&self) -> Result<String, String> {
        match &self.password {
            None => Ok(String::new()),
            Some(KeyPassword::Text(text)) => Ok(text.clone()),
            Some(KeyPassword::File(path)) => {
                let failed = |error: &dyn fmt::Display| {
                    let setting = self.setting("passwordPath");
                    format!("cannot read {setting} {}: {error}", path.display())
                };
                let text =
                    text_file::decode(&text_file::read(path).map_err(|error| failed(&error))?);
                let password = text.lines().next().unwrap_or_default();
                text_file::check(password).map_err(|error| failed(&error))?;
                Ok(password.to_string())
            }
        }
    }

    /// Returns the name of a replica's setting for the password, or of the option if the file is a
    /// client's.
    fn setting(&self, of_replica: &'static str) -> &'static str {
        match self.named_by.as_str() {
            "tls-cert" | "tls-key" => "tls-password-file",
            _ => of_replica,
        }
    }

    /// Reads the store and parses it with `parse`.
    fn load<T>(&self, parse: impl FnOnce(Store) -> Result<T, String>) -> Result<T, TlsError> {
        self.read().and_then(parse).map_err(|reason| TlsError::new(self, reason))
    }
}

/// Loads the trusted authorities for the verifiers of rustls, which accept fewer certificates than
/// [`Verifier`](super::Verifier).
pub fn authorities(file: &StoreFile) -> Result<RootCertStore, TlsError> {
    let roots = trusted(file, |certificate| {
        let mut parsed = RootCertStore::empty();
        parsed.add(certificate).ok()?;
        parsed.roots.pop()
    })?;
    Ok(RootCertStore { roots })
}

/// Loads the certificates of a trust store. `parse` returns `None` for a malformed one.
pub(super) fn trusted<T>(
    file: &StoreFile,
    parse: impl Fn(CertificateDer<'static>) -> Option<T>,
) -> Result<Vec<T>, TlsError> {
    file.load(|store| {
        let trusted = match store {
            Store::Pem(text) => certificates(&text)?,
            Store::Jks(bytes) => jks::trusted(&bytes, &file.password()?)?,
            #[cfg(feature = "keystores")]
            Store::Pkcs12(bytes) => pkcs12::trusted(&bytes, &file.password()?)?,
        };
        if trusted.is_empty() {
            return Err("the store contains no certificate".into());
        }
        let parse = |(number, der)| parse(der).ok_or(format!("certificate {number} is malformed"));
        (1..).zip(trusted).map(parse).collect()
    })
}

/// Loads a private key and its certificates from one file.
pub fn credentials(file: &StoreFile) -> Result<Credentials, TlsError> {
    file.load(|store| match store {
        Store::Pem(text) => {
            Ok(Credentials { chain: certificates(&text)?, key: private_key(file, &text)? })
        }
        Store::Jks(bytes) => jks::credentials(&bytes, &file.password()?),
        #[cfg(feature = "keystores")]
        Store::Pkcs12(bytes) => pkcs12::credentials(&bytes, &file.password()?),
    })
}

/// Loads a private key and its certificates from two PEM files.
pub fn credentials_of_two(
    certificate: &StoreFile,
    key: &StoreFile,
) -> Result<Credentials, TlsError> {
    let pem = |store| {
        let Store::Pem(text) = store else { return Err("expected a PEM file") };
        Ok(text)
    };
    Ok(Credentials {
        chain: certificate.load(|store| certificates(&pem(store)?))?,
        key: key.load(|store| private_key(key, &pem(store)?))?,
    })
}

/// Checks the encoding of the blocks of a PEM file. The text around them is a comment.
fn check_blocks(text: &str) -> Result<(), String> {
    for (number, rest) in (1..).zip(text.split("-----BEGIN ").skip(1)) {
        let block = rest.split_once("-----END ").map_or(rest, |(block, _)| block);
        text_file::check(block).map_err(|error| format!("PEM block {number}: {error}"))?;
    }
    Ok(())
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    // The parser rejects the headers in the block of a key with traditional encryption.
    let blocks = text.split("-----BEGIN ").filter(|block| block.starts_with("CERTIFICATE-----"));
    let parse = |block| CertificateDer::from_pem_slice(format!("-----BEGIN {block}").as_bytes());
    let all = blocks.map(parse).collect::<Result<Vec<_>, _>>().map_err(|_| INVALID_PEM)?;
    if all.is_empty() {
        return Err("the file contains no certificate (BEGIN CERTIFICATE)".into());
    }
    Ok(all)
}

fn private_key(file: &StoreFile, text: &str) -> Result<PrivateKeyDer<'static>, String> {
    if ENCRYPTED.iter().any(|mark| text.contains(mark)) {
        return decrypt(file, text);
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        rustls::pki_types::pem::Error::NoItemsFound => {
            "the file contains no private key (BEGIN PRIVATE KEY): add it, next to its certificates"
                .into()
        }
        _ => INVALID_PEM.into(),
    })
}

fn decrypt(file: &StoreFile, text: &str) -> Result<PrivateKeyDer<'static>, String> {
    let path = file.path.display();
    if file.password.is_none() {
        let setting = file.setting("keyStore.password, keyStore.passwordPath");
        return Err(format!(
            "the private key is encrypted: configure its password ({setting}) or decrypt it with \
             `openssl pkey -in {path} -out KEY.pem`"
        ));
    }
    // The binding panics on a NUL.
    let password = Some(file.password()?).filter(|password| !password.contains('\0'));
    let plain = password.and_then(|password| {
        let key = PKey::private_key_from_pem_passphrase(text.as_bytes(), password.as_bytes());
        key.and_then(|key| key.private_key_to_pkcs8()).ok()
    });
    let plain = plain.ok_or_else(|| {
        format!(
            "cannot decrypt the private key: wrong {}, or an obsolete cipher (convert it with \
             `openssl pkey -provider legacy -provider default -aes256 -in {path} -out KEY.pem`)",
            file.setting("keyStore.password")
        )
    })?;
    Ok(PrivatePkcs8KeyDer::from(plain).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_are_an_error_only_in_a_pem_block_or_a_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let password = KeyPassword::File(file.path().into());
        let store = StoreFile::new(file.path(), "tls-key").with_password(password);
        let write = |parts: &[&[u8]]| std::fs::write(&file, parts.concat()).unwrap();
        let (begin, end) = (b"-----BEGIN CERTIFICATE-----\n", b"\n-----END CERTIFICATE-----\n");
        let cause = text_file::Undecodable.to_string();

        write(&[b"M\xfcller\n", begin, b"AAAA", end, b"M\xfcller\n"]);
        assert_eq!(trusted(&store, |der| Some(der.to_vec())).unwrap(), [[0; 3]]);
        write(&[begin, b"AA\xa0AA", end]);
        assert_eq!(trusted(&store, Some).unwrap_err().reason, format!("PEM block 1: {cause}"));

        write(&[b"secret\ngr\xfcn"]);
        assert_eq!(store.password().unwrap(), "secret");
        write(&[b"gr\xfcn"]);
        let error = store.password().unwrap_err();
        assert!(error.contains("tls-password-file") && error.ends_with(&cause), "{error}");
    }
}
