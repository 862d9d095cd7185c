//! Verifies the certificates of peers: signed by a trusted authority, and issued for the dialled
//! host or, on incoming connections, for the host of the claimed `server.N` line.
//! `hostnameVerification=false` disables the check of hosts.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use znodefs::tls::errors;

/// Parses the host of `HOST:PORT` as the name in a certificate.
pub(crate) fn host_of(address: &str) -> Option<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    znodefs::tls::server_name(host.trim_matches(['[', ']']))
}

/// Checks that a certificate is for the host of one of `addresses`, each `HOST:PORT`. The error
/// lists the hosts in the certificate.
pub(crate) fn is_for_any(
    certificate: &CertificateDer<'_>,
    addresses: &[String],
) -> Result<(), String> {
    let certificate =
        ParsedCertificate::try_from(certificate).map_err(|error| error.to_string())?;
    let mut names = "an unknown host".to_string();
    for host in addresses.iter().filter_map(|address| host_of(address)) {
        match verify_server_name(&certificate, &host) {
            Ok(()) => return Ok(()),
            Err(error) => names = errors::names_in(&error),
        }
    }
    Err(names)
}

#[derive(Debug)]
pub(super) struct PeerVerifier {
    pub roots: Arc<RootCertStore>,
    pub algorithms: WebPkiSupportedAlgorithms,
    pub verify_hostname: bool,
    /// Checks the signatures, which do not depend on the name.
    pub signatures: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        if self.verify_hostname {
            verify_server_name(&certificate, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}
