//! Descriptions of the TLS errors between replicas, with the fix. No I/O.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};
use znodefs_client::tls::errors;

/// One side has a certificate, the other a secret.
const MIXED_KEYS: &str = "one side has a certificate (sslQuorum), the other a secret \
                          (quorum.secretFile): configure the same on both";

/// Describes an error if TLS caused it.
pub(crate) fn describe(error: &io::Error) -> Option<String> {
    errors::of(error).map(describe_tls)
}

fn describe_tls(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => describe_certificate(error),
        Error::AlertReceived(alert) => describe_alert(*alert),
        Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension) => {
            MIXED_KEYS.into()
        }
        Error::InvalidMessage(_) => {
            "the peer does not use TLS: set sslQuorum to the same value on both sides".into()
        }
        other => errors::describe("peer", other),
    }
}

fn describe_certificate(error: &CertificateError) -> String {
    match error {
        // Only the verifier of shared secrets returns this error.
        CertificateError::ApplicationVerificationFailure => {
            "the peer's secret is not in quorum.secretFile of this replica".into()
        }
        other => errors::describe_certificate("peer", other),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired => "the peer requires a certificate".into(),
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the peer does not trust the authority that signed this replica's certificate".into()
        }
        AlertDescription::CertificateExpired => {
            "the peer rejected this replica's certificate as expired or not valid yet".into()
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "the peer rejected this replica's certificate".into()
        }
        AlertDescription::AccessDenied => {
            "this replica's secret is not in the peer's quorum.secretFile".into()
        }
        other => errors::describe("peer", &Error::AlertReceived(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_errors_have_a_description() {
        let wrapped = |error: Error| describe(&io::Error::other(error)).unwrap();
        assert!(wrapped(Error::NoCertificatesPresented).contains("sent no certificate"));
        let alert = Error::AlertReceived(AlertDescription::UnknownCA);
        assert!(wrapped(alert).contains("does not trust the authority"));
        let foreign = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        assert!(wrapped(foreign).contains("not signed by a trusted authority"));
        assert_eq!(describe(&io::ErrorKind::ConnectionReset.into()), None);
    }
}
