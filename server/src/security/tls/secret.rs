//! TLS between replicas with a shared secret instead of certificates (`quorum.secretFile`), based
//! on raw public keys (RFC 7250). Each replica derives the same signing key from the secret, and a
//! peer that signs the handshake with it proves that it knows the secret. The secret itself is
//! never sent.

use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use sha2::Sha256;
use znodefs_client::credential::read_private;

use super::{TlsConfigs, TlsError};
use crate::config::tls::StoreFile;

/// Both ends are znoded, so older versions are not needed.
const TLS_VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
/// Minimum length of a secret: an attacker who reaches the port can test guesses against the public
/// key offline.
const SECRET_LENGTH_MIN: usize = 32;
/// Domain separation from other keys derived from the same secret.
const PURPOSE: &[u8] = b"znodefs link between replicas, version 1";
/// Prefix of a PKCS #8 document that ends with the 32 bytes of an Ed25519 private key (RFC 8410).
const ED25519_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Reads the secrets of a file, one per line. This replica uses the first and accepts all of them.
fn read(file: &StoreFile) -> Result<Vec<String>, TlsError> {
    let failed = |reason: String| TlsError::new(file, reason);
    let text = read_private(&file.path).map_err(failed)?;
    znodefs_client::text_file::check_lines(&text, &['#']).map_err(failed)?;
    let lines = text.lines().map(str::trim);
    let secrets: Vec<String> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Into::into).collect();
    let hint = "create one with `openssl rand -base64 33`";
    if secrets.is_empty() {
        return Err(failed(format!("no secret in the file: {hint}")));
    }
    match secrets.iter().position(|secret| secret.len() < SECRET_LENGTH_MIN) {
        Some(index) => Err(failed(format!(
            "secret {} is shorter than {SECRET_LENGTH_MIN} characters: {hint}",
            index + 1
        ))),
        None => Ok(secrets),
    }
}

fn signing_key(secret: &str, provider: &CryptoProvider) -> Result<Arc<dyn SigningKey>, Error> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes())
        .map_err(|error| Error::General(error.to_string()))?;
    mac.update(PURPOSE);
    let document = [&ED25519_PREFIX[..], &mac.finalize().into_bytes()].concat();
    provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(document).into())
}

/// Creates the configurations for both directions from the secrets in a file.
pub(super) fn configs(file: &StoreFile) -> Result<TlsConfigs, TlsError> {
    let provider = Arc::new(znodefs_client::tls::provider());
    let failed = |error: Error| TlsError::new(file, error.to_string());
    let mut own = None;
    let mut accepted = Vec::new();
    for secret in read(file)? {
        let key = signing_key(&secret, &provider).map_err(failed)?;
        let public = key.public_key().map(SubjectPublicKeyInfoDer::into_owned);
        let public = public.ok_or_else(|| failed(Error::General("no public key".into())))?;
        own.get_or_insert_with(|| {
            let shown = vec![CertificateDer::from(public.to_vec())];
            Arc::new(CertifiedKey::new(shown, key))
        });
        accepted.push(public);
    }
    // `read` returns at least one secret.
    let own = own.ok_or_else(|| failed(Error::General("no secret".into())))?;
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(SecretVerifier { accepted, algorithms });
    let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(failed)?
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&own))));
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(TLS_VERSIONS)
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
    Ok(TlsConfigs::new(server, client))
}

/// Accepts the public keys derived from the secrets.
#[derive(Debug)]
struct SecretVerifier {
    accepted: Vec<SubjectPublicKeyInfoDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SecretVerifier {
    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        if self.accepted.iter().any(|key| key.as_ref() == shown.as_ref()) {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(shown.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

fn no_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("links between replicas use TLS 1.3".into()))
}

impl ServerCertVerifier for SecretVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for SecretVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise all secrets of random bytes would be nearly the same row of U+FFFD.
    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let store = StoreFile::new(file.path(), "secret");
        std::fs::write(&file, [&b"# gr\xfcn\n"[..], &[b'a'; 44]].concat()).unwrap();
        assert_eq!(read(&store).unwrap(), ["a".repeat(44)]);
        std::fs::write(&file, [0xfc; 44]).unwrap();
        let expected = format!("line 1: {}", znodefs_client::text_file::Undecodable);
        assert_eq!(read(&store).unwrap_err().reason, expected);
    }
}
