//! Descriptions of TLS errors, with the fix. No I/O.

use std::sync::Arc;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerIncompatible};

use crate::error::{ConnectionFailure, FailureKind};
use crate::escape;

/// A reason to reject a certificate for which rustls has no variant. It completes a sentence that
/// begins with "the certificate".
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

/// `predicate` completes a sentence that begins with "the certificate".
pub(super) fn rejection(predicate: &str) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Rejection(predicate.into()))))
}

/// Returns the TLS error that caused an I/O error.
pub fn of(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns the kind of failure that an I/O error of a client's connection stands for.
pub fn kind(error: &io::Error) -> FailureKind {
    use AlertDescription as Alert;
    if let Some(failure) = error.get_ref().and_then(|it| it.downcast_ref::<ConnectionFailure>()) {
        return failure.kind();
    }
    match of(error) {
        None => FailureKind::Other,
        Some(Error::AlertReceived(Alert::CertificateExpired)) => FailureKind::Expired,
        Some(Error::AlertReceived(Alert::CertificateRevoked)) => FailureKind::Revoked,
        Some(
            Error::InvalidCertificate(_)
            | Error::NoCertificatesPresented
            | Error::AlertReceived(
                Alert::CertificateRequired
                | Alert::NoCertificate
                | Alert::UnknownCA
                | Alert::DecryptError
                | Alert::BadCertificate
                | Alert::CertificateUnknown
                | Alert::UnsupportedCertificate
                | Alert::ProtocolVersion
                | Alert::HandshakeFailure,
            ),
        ) => FailureKind::Rejected,
        Some(_) => FailureKind::Tls,
    }
}

/// Returns the hosts in a certificate from the error about another host.
pub fn names_in(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented, ..
        }) => list_hosts(presented),
        _ => "an unknown host".into(),
    }
}

/// Returns whether the certificate is not signed by a trusted authority.
pub fn is_unknown_authority(error: &CertificateError) -> bool {
    matches!(error, CertificateError::UnknownIssuer)
}

/// Describes why the certificate of `peer`, such as `server`, was rejected.
pub fn describe_certificate(peer: &str, error: &CertificateError) -> String {
    format!("the {peer}'s certificate {}", predicate(error))
}

/// Completes a sentence that begins with "the certificate".
pub fn predicate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "is not signed by a trusted authority".into(),
        CertificateError::BadSignature => "does not match the key that signed the handshake".into(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired".into(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks".into()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            format!("is for {}, not for {}", list_hosts(presented), expected.to_str())
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "lacks an extended key usage (serverAuth or clientAuth) or the key usage \
             digitalSignature"
                .into()
        }
        CertificateError::Revoked => "was revoked".into(),
        CertificateError::BadEncoding => "is malformed".into(),
        CertificateError::Other(other) if other.0.is::<Rejection>() => other.0.to_string(),
        other => format!("is invalid: {}", words(other)),
    }
}

fn list_hosts(presented: &[String]) -> String {
    let hosts: Vec<_> = presented.iter().map(|host| escape::foreign(host).to_string()).collect();
    if hosts.is_empty() { "no host (subjectAltName)".into() } else { hosts.join(", ") }
}

/// Describes any error of a connection with `peer`, such as `server`.
pub fn describe(peer: &str, error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => describe_certificate(peer, error),
        Error::NoCertificatesPresented => format!("the {peer} sent no certificate"),
        Error::AlertReceived(alert) => format!("the {peer} sent the TLS alert '{}'", words(alert)),
        Error::PeerIncompatible(
            PeerIncompatible::NoCipherSuitesInCommon | PeerIncompatible::NoSignatureSchemesInCommon,
        ) => format!(
            "the {peer} offers no cipher suite and signature scheme that suit the settings and the \
             key here (RSA-PSS and Ed448 keys need TLS 1.3)"
        ),
        Error::PeerIncompatible(reason) => format!("the {peer} is incompatible: {}", words(reason)),
        Error::PeerMisbehaved(reason) => format!("the {peer} violated TLS: {}", words(reason)),
        Error::General(reason) => reason.clone(),
        other => format!("TLS with the {peer} failed: {}", words(other)),
    }
}

/// Spells out the name of a variant, which is all that rustls has for its rarer errors:
/// `UnknownCA` becomes "unknown ca".
pub fn words(variant: &dyn fmt::Debug) -> String {
    let mut words = String::new();
    let mut is_in_word = false;
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if is_in_word && letter.is_ascii_uppercase() {
            words.push(' ');
        }
        is_in_word = !letter.is_ascii_uppercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Describes an error to the user of a client; `None` if TLS did not cause it.
pub fn describe_to_client(error: &io::Error) -> Option<String> {
    let error = of(error)?;
    let Error::AlertReceived(alert) = error else { return Some(describe("server", error)) };
    Some(match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            "the server requires a certificate from the client (tls-cert)".into()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the server does not trust the authority that signed the client's certificate (tls-cert)"
                .into()
        }
        AlertDescription::CertificateExpired => {
            "the server rejected the client's certificate (tls-cert) as expired or not valid yet".into()
        }
        AlertDescription::CertificateRevoked => {
            "the server rejected the client's certificate (tls-cert) as revoked".into()
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "the server rejected the client's certificate (tls-cert)".into()
        }
        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => {
            "the server and this client have no TLS version, cipher suite or kind of key in common, \
             or the server requires another certificate (tls-cert)"
                .into()
        }
        _ => describe("server", error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_its_kind_before_and_after_it_is_described() {
        let alert = Error::AlertReceived;
        for (error, expected) in [
            (alert(AlertDescription::CertificateRevoked), FailureKind::Revoked),
            (alert(AlertDescription::CertificateExpired), FailureKind::Expired),
            (alert(AlertDescription::CertificateRequired), FailureKind::Rejected),
            (alert(AlertDescription::UnknownCA), FailureKind::Rejected),
            (alert(AlertDescription::HandshakeFailure), FailureKind::Rejected),
            (Error::InvalidCertificate(CertificateError::UnknownIssuer), FailureKind::Rejected),
            (alert(AlertDescription::InternalError), FailureKind::Tls),
            (Error::DecryptError, FailureKind::Tls),
        ] {
            let error = io::Error::other(error);
            assert_eq!(kind(&error), expected, "{error}");
            let described = ConnectionFailure::new(expected, describe_to_client(&error).unwrap());
            assert_eq!(kind(&io::Error::other(described)), expected, "{error}");
        }
        assert_eq!(kind(&io::Error::other("TLS certificate was revoked")), FailureKind::Other);
    }
}
