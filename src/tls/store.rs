//! Reads PEM files with private keys and certificates. Errors name the file, the setting or option
//! that names it, and the fix.

use std::fmt;
use std::path::{Path, PathBuf};

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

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
    /// Its format.
    pub kind: StoreKind,
}

/// The format of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// Text blocks, `-----BEGIN …-----`.
    Pem,
    /// Java KeyStore.
    Jks,
    /// PKCS #12.
    Pkcs12,
}

/// The password of a private key.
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

impl StoreKind {
    /// Returns the format that the file's extension stands for; PEM if it is another.
    pub fn of(path: &Path) -> StoreKind {
        let ending = path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        match ending.as_str() {
            "jks" => StoreKind::Jks,
            "p12" | "pfx" => StoreKind::Pkcs12,
            _ => StoreKind::Pem,
        }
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

/// Reads a file as text, which must be PEM.
fn read(file: &StoreFile) -> Result<String, TlsError> {
    let shown = file.path.display();
    match file.kind {
        StoreKind::Pem => {}
        StoreKind::Pkcs12 => {
            return Err(TlsError::new(
                file,
                format!(
                    "PKCS12 stores are not supported: convert it with `openssl pkcs12 -in {shown} \
                     -noenc -out FILE.pem` and configure that file"
                ),
            ));
        }
        StoreKind::Jks => {
            return Err(TlsError::new(
                file,
                format!(
                    "JKS stores are not supported: convert it with `keytool -importkeystore \
                     -srckeystore {shown} -destkeystore FILE.p12 -deststoretype PKCS12` and `openssl \
                     pkcs12 -in FILE.p12 -noenc -out FILE.pem`, and configure that file"
                ),
            ));
        }
    }
    let bytes = std::fs::read(&file.path)
        .map_err(|error| TlsError::new(file, format!("cannot read the file: {error}")))?;
    let not_pem = "not a PEM file: expected blocks that start with -----BEGIN; if it is a PKCS12 \
                   store, convert it with `openssl pkcs12 -in FILE.p12 -noenc -out FILE.pem`";
    match String::from_utf8(bytes) {
        Ok(text) if text.contains("-----BEGIN ") => Ok(text),
        _ => Err(TlsError::new(file, not_pem)),
    }
}

fn certificates(file: &StoreFile, text: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|error| TlsError::new(file, format!("invalid PEM block: {error}")))?;
    if all.is_empty() {
        return Err(TlsError::new(file, "the file contains no certificate (BEGIN CERTIFICATE)"));
    }
    Ok(all)
}

/// Loads the trusted authorities.
pub fn authorities(file: &StoreFile) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for (index, certificate) in certificates(file, &read(file)?)?.into_iter().enumerate() {
        roots.add(certificate).map_err(|error| {
            TlsError::new(file, format!("certificate {} is invalid: {error}", index + 1))
        })?;
    }
    Ok(roots)
}

/// Loads a private key and its certificates from one file.
pub fn credentials(
    file: &StoreFile,
    password: Option<&KeyPassword>,
) -> Result<Credentials, TlsError> {
    let text = read(file)?;
    Ok(Credentials { chain: certificates(file, &text)?, key: private_key(file, &text, password)? })
}

/// Loads a private key and its certificates from two files.
pub fn credentials_of_two(
    certificate: &StoreFile,
    key: &StoreFile,
) -> Result<Credentials, TlsError> {
    let chain = certificates(certificate, &read(certificate)?)?;
    Ok(Credentials { chain, key: private_key(key, &read(key)?, None)? })
}

fn private_key(
    file: &StoreFile,
    text: &str,
    password: Option<&KeyPassword>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "the encryption of the private key is obsolete: convert it with `openssl pkcs8 \
                      -topk8 -in KEY -out KEY.pem`";
        return Err(TlsError::new(file, reason));
    }
    match encrypted_block(text) {
        Some(block) => decrypt(file, block, password),
        None => PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
            let reason = match error {
                rustls::pki_types::pem::Error::NoItemsFound => {
                    "the file contains no private key (BEGIN PRIVATE KEY): add it, next to its \
                     certificates"
                        .to_string()
                }
                other => format!("invalid private key: {other}"),
            };
            TlsError::new(file, reason)
        }),
    }
}

fn encrypted_block(text: &str) -> Option<&str> {
    let begin = text.find(ENCRYPTED_BEGIN)?;
    let end = text[begin..].find(ENCRYPTED_END)?;
    Some(&text[begin..begin + end + ENCRYPTED_END.len()])
}

fn decrypt(
    file: &StoreFile,
    block: &str,
    password: Option<&KeyPassword>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let password = match password {
        None => {
            return Err(TlsError::new(
                file,
                format!(
                    "the private key is encrypted: configure its password (keyStore.password, \
                     keyStore.passwordPath) or decrypt it with `openssl pkey -in {} -out KEY.pem`",
                    file.path.display()
                ),
            ));
        }
        Some(KeyPassword::Text(text)) => text.clone(),
        Some(KeyPassword::File(path)) => first_line(file, path)?,
    };
    let damaged =
        |reason: String| TlsError::new(file, format!("invalid encrypted private key: {reason}"));
    let block = block.replace("\r\n", "\n");
    let (_, document) =
        SecretDocument::from_pem(&block).map_err(|error| damaged(error.to_string()))?;
    let encrypted = EncryptedPrivateKeyInfo::try_from(document.as_bytes())
        .map_err(|error| damaged(error.to_string()))?;
    let plain = encrypted.decrypt(password).map_err(|_| {
        TlsError::new(file, "cannot decrypt the private key: wrong keyStore.password")
    })?;
    Ok(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(plain.as_bytes().to_vec())))
}

fn first_line(store: &StoreFile, path: &Path) -> Result<String, TlsError> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(text.lines().next().unwrap_or_default().to_string()),
        Err(error) => Err(TlsError::new(
            store,
            format!("cannot read keyStore.passwordPath {}: {error}", path.display()),
        )),
    }
}
