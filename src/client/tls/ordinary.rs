//! Accepts ordinary certificates without OpenSSL, whose decoding of one takes longer than the rest
//! of a handshake. No I/O.
//!
//! Ordinary are those that `znode ensemble` makes: P-256, signed directly by a trusted authority,
//! and no extension that constrains names, policies or the authority's purpose. Nothing is rejected
//! here. What is not accepted goes to OpenSSL, which decides and gives the reason.

use der::Decode;
use der::asn1::{AnyRef, ObjectIdentifier};
use der::oid::AssociatedOid;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use webpki::EndEntityCert;
use webpki::ring::ECDSA_P256_SHA256;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName,
    SubjectKeyIdentifier,
};

use super::holder::{extensions, public_key};
use super::verifier::Side;

/// The encoded algorithm of a key on P-256.
const P256: &[u8] =
    b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";

/// The extensions of an ordinary authority, and those that only its certificates may have.
const COMMON: [ObjectIdentifier; 4] =
    [BasicConstraints::OID, KeyUsage::OID, SubjectKeyIdentifier::OID, AuthorityKeyIdentifier::OID];
const OF_HOLDERS: [ObjectIdentifier; 2] = [ExtendedKeyUsage::OID, SubjectAltName::OID];

/// A trusted certificate that signs ordinary ones.
#[derive(Debug)]
pub(super) struct Authority {
    anchor: TrustAnchor<'static>,
    key_id: Option<SubjectKeyIdentifier>,
}

impl Authority {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Authority> {
        let extensions = Extensions::of(certificate, &[])?;
        let signs = extensions.get::<KeyUsage>()?.is_none_or(|usage| usage.key_cert_sign());
        (signs && extensions.get::<BasicConstraints>()??.ca).then_some(())?;
        let anchor = webpki::anchor_from_trusted_cert(certificate).ok()?.to_owned();
        Some(Authority { anchor, key_id: extensions.get()? })
    }

    /// Returns whether a certificate is ordinary, signed by this authority, and valid for a side.
    pub(super) fn accepts(
        &self,
        certificate: &CertificateDer<'_>,
        side: Side,
        now: UnixTime,
    ) -> bool {
        let usage = match side {
            Side::Client => webpki::KeyUsage::client_auth(),
            Side::Server => webpki::KeyUsage::server_auth(),
        };
        let anchors = std::slice::from_ref(&self.anchor);
        let is_signed = |parsed: EndEntityCert<'_>| {
            parsed
                .verify_for_usage(&[ECDSA_P256_SHA256], anchors, &[], now, usage, None, None)
                .is_ok()
        };
        self.fits(certificate) == Some(true)
            && EndEntityCert::try_from(certificate).is_ok_and(is_signed)
    }

    /// Checks the extensions that webpki ignores.
    fn fits(&self, certificate: &CertificateDer<'_>) -> Option<bool> {
        let extensions = Extensions::of(certificate, &OF_HOLDERS)?;
        let signs = extensions.get::<KeyUsage>()?.is_none_or(|usage| usage.digital_signature());
        let key_identifier = self.key_id.clone().map(|id| id.0);
        let own = AuthorityKeyIdentifier { key_identifier, ..Default::default() };
        extensions.get::<SubjectKeyIdentifier>()?;
        extensions.get::<SubjectAltName>()?;
        Some(signs && extensions.get::<AuthorityKeyIdentifier>()?.is_none_or(|id| id == own))
    }
}

/// Returns whether a `subjectAltName` of a certificate is for `host`.
pub(super) fn names(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    EndEntityCert::try_from(certificate)
        .is_ok_and(|it| it.verify_is_valid_for_subject_name(host).is_ok())
}

/// Returns whether the key of a certificate is on P-256 and has signed `message`.
pub(super) fn has_signed(
    certificate: &CertificateDer<'_>,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> bool {
    let verifies = |parsed: EndEntityCert<'_>| {
        parsed.verify_signature(ECDSA_P256_SHA256, message, signed.signature()).is_ok()
    };
    signed.scheme == SignatureScheme::ECDSA_NISTP256_SHA256
        && EndEntityCert::try_from(certificate).is_ok_and(verifies)
}

/// The kinds and values of a certificate's extensions.
struct Extensions<'a>(Vec<(AnyRef<'a>, &'a [u8])>);

impl<'a> Extensions<'a> {
    /// Returns `None` unless the key is on P-256, and each extension is common or in `more`, once.
    fn of(certificate: &'a [u8], more: &[ObjectIdentifier]) -> Option<Extensions<'a>> {
        let all = extensions(certificate).ok()?;
        let is_present =
            |it: &&ObjectIdentifier| all.iter().any(|(kind, _)| kind.value() == it.as_bytes());
        let are_known = COMMON.iter().chain(more).filter(is_present).count() == all.len();
        (are_known && public_key(certificate)?.value().starts_with(P256)).then_some(Extensions(all))
    }

    /// Returns `None` if the extension is malformed, and `Some(None)` if it is missing.
    fn get<T: Decode<'a> + AssociatedOid>(&self) -> Option<Option<T>> {
        let found = self.0.iter().find(|(kind, _)| kind.value() == T::OID.as_bytes());
        found.map(|(_, value)| T::from_der(value)).transpose().ok()
    }
}
