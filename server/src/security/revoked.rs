//! The revoked keys (`ssl.roles`), for handshakes and links. `replica` copies them from the tree.

use std::collections::HashSet;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use tokio::sync::watch;
use znodefs::tls::{Verifier, key_id};

/// The IDs of the revoked keys. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevokedKeys(watch::Sender<HashSet<String>>);

impl RevokedKeys {
    pub(crate) fn replace(&self, keys: HashSet<String>) {
        self.0.send_replace(keys);
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.borrow().contains(key)
    }

    /// Returns whether a certificate's key is revoked. One that has no ID could never be revoked,
    /// and so counts too.
    pub(crate) fn bars(&self, certificate: &CertificateDer<'_>) -> bool {
        key_id(certificate).is_none_or(|key| self.contains(&key))
    }

    /// Waits until a key is revoked.
    pub(crate) async fn wait_for(&self, key: &str) {
        // Cannot fail, since `self` is a sender.
        let _ = self.0.subscribe().wait_for(|keys| keys.contains(key)).await;
    }
}

/// Rejects a revoked key within the handshake, so that an alert gives the client the reason.
#[derive(Debug)]
pub(super) struct UnlessRevoked {
    pub verifier: Verifier,
    pub revoked: RevokedKeys,
}

impl ClientCertVerifier for UnlessRevoked {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verifier.verify_client_cert(certificate, intermediates, now)?;
        match self.revoked.bars(certificate) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(verified),
        }
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
