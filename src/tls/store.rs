//! Reads private keys and certificates from stores in PEM, PKCS12 and JKS. Errors name the file,
//! the setting or option that names it, and the fix.

mod jks;
#[cfg(feature = "keystores")]
mod pkcs12;

use std::fmt;
use std::path::PathBuf;

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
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
    pub fn new(file: &StoreFile, reason: impl Into<String>) -> TlsError {
        let (named_by, path) = (file.named_by.clone(), file.path.clone());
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

const ENCRYPTED_BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
const ENCRYPTED_END: &str = "-----END ENCRYPTED PRIVATE KEY-----";

/// The first byte of a PKCS12 store.
const DER_SEQUENCE: u8 = 0x30;

const WRONG_PASSWORD: &str = "wrong or missing password, or a damaged store: check its settings .password and \
                              .passwordPath";
const NO_KEY: &str = "the store contains no private key with a certificate";

/// The contents of a store.
enum Store {
    Pem(String),
    Jks(Vec<u8>),
    #[cfg(feature = "keystores")]
    Pkcs12(Vec<u8>),
}

impl StoreFile {
    /// Reads the file. Its contents determine the format, because keytool writes PKCS12 even to
    /// `*.jks`.
    fn read(&self) -> Result<Store, String> {
        let bytes =
            std::fs::read(&self.path).map_err(|error| format!("cannot read the file: {error}"))?;
        let text = text_file::decode(&bytes);
        match bytes.first() {
            _ if bytes.starts_with(&jks::MAGIC) => Ok(Store::Jks(bytes)),
            _ if text.contains("-----BEGIN ") => Ok(Store::Pem(text)),
            #[cfg(feature = "keystores")]
            Some(&DER_SEQUENCE) => Ok(Store::Pkcs12(bytes)),
            #[cfg(not(feature = "keystores"))]
            Some(&DER_SEQUENCE) => Err(format!(
                "this build lacks the cargo feature `keystores` for PKCS12 stores: convert it with \
                 `openssl pkcs12 -in {} -noenc -out FILE.pem` and configure that file",
                self.path.display()
            )),
            _ => Err("unknown format: expected PEM, PKCS12 or JKS".into()),
        }
    }

    /// Returns the password, which is empty if none is configured.
    fn password(&self) -> Result<String, String> {
        match &self.password {
            None => Ok(String::new()),
            Some(KeyPassword::Text(text)) => Ok(text.clone()),
            Some(KeyPassword::File(path)) => match std::fs::read(path) {
                Ok(bytes) => {
                    Ok(text_file::decode(&bytes).lines().next().unwrap_or_default().to_string())
                }
                Err(error) => Err(format!("cannot read passwordPath {}: {error}", path.display())),
            },
        }
    }

    /// Reads the store and parses it with `parse`.
    fn load<T>(&self, parse: impl FnOnce(Store) -> Result<T, String>) -> Result<T, TlsError> {
        self.read().and_then(parse).map_err(|reason| TlsError::new(self, reason))
    }
}

/// Loads the trusted authorities.
pub fn authorities(file: &StoreFile) -> Result<RootCertStore, TlsError> {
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
        let mut roots = RootCertStore::empty();
        for (number, certificate) in (1..).zip(trusted) {
            roots
                .add(certificate)
                .map_err(|error| format!("certificate {number} is invalid: {error}"))?;
        }
        Ok(roots)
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

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|error| format!("invalid PEM block: {error}"))?;
    if all.is_empty() {
        return Err("the file contains no certificate (BEGIN CERTIFICATE)".into());
    }
    Ok(all)
}

fn private_key(file: &StoreFile, text: &str) -> Result<PrivateKeyDer<'static>, String> {
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "the encryption of the private key is obsolete: convert it with `openssl pkcs8 \
                      -topk8 -in KEY -out KEY.pem`";
        return Err(reason.into());
    }
    match encrypted_block(text) {
        Some(block) => decrypt(file, block),
        None => PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
            rustls::pki_types::pem::Error::NoItemsFound => {
                "the file contains no private key (BEGIN PRIVATE KEY): add it, next to its \
                 certificates"
                    .to_string()
            }
            other => format!("invalid private key: {other}"),
        }),
    }
}

fn encrypted_block(text: &str) -> Option<&str> {
    let begin = text.find(ENCRYPTED_BEGIN)?;
    let end = text[begin..].find(ENCRYPTED_END)?;
    Some(&text[begin..begin + end + ENCRYPTED_END.len()])
}

fn decrypt(file: &StoreFile, block: &str) -> Result<PrivateKeyDer<'static>, String> {
    if file.password.is_none() {
        return Err(format!(
            "the private key is encrypted: configure its password (keyStore.password, \
             keyStore.passwordPath) or decrypt it with `openssl pkey -in {} -out KEY.pem`",
            file.path.display()
        ));
    }
    let damaged = |reason: &dyn fmt::Display| format!("invalid encrypted private key: {reason}");
    let block = block.replace("\r\n", "\n");
    let (_, document) = SecretDocument::from_pem(&block).map_err(|error| damaged(&error))?;
    let encrypted =
        EncryptedPrivateKeyInfo::try_from(document.as_bytes()).map_err(|error| damaged(&error))?;
    let plain = encrypted.decrypt(file.password()?);
    let plain = plain.map_err(|_| "cannot decrypt the private key: wrong keyStore.password")?;
    Ok(PrivatePkcs8KeyDer::from(plain.as_bytes().to_vec()).into())
}
