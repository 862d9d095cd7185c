//! Certificates of X.509 version 1 at the ports for clients. rustls rejects them, but Java accepts
//! them, and OpenSSL before 3.2 creates them by default. They have no extensions, so only the
//! issuer and the validity need a check. A certificate of the trust store must have signed them
//! directly.

use std::sync::Arc;

use pkcs8::der::asn1::{AnyRef, BitStringRef, GeneralizedTime, UtcTime};
use pkcs8::der::{Decode, Encode, SliceReader, Tag, Tagged};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, InconsistentKeys,
    RootCertStore, SignatureScheme,
};
use znodefs::tls::store::Credentials;

/// A certificate of version 1.
pub(super) struct VersionOne<'a> {
    signed: Vec<u8>,
    algorithm: &'a [u8],
    signature: &'a [u8],
    issuer: &'a [u8],
    /// The first and the last valid second since 1970.
    validity: [u64; 2],
    public_key: AnyRef<'a>,
}

impl<'a> VersionOne<'a> {
    /// Returns `None` for other versions and malformed certificates.
    pub(crate) fn parse(certificate: &'a [u8]) -> Option<VersionOne<'a>> {
        let [signed, outer_algorithm, signature] = <[AnyRef<'_>; 3]>::from_der(certificate).ok()?;
        // Later versions have more fields.
        let [serial, algorithm, issuer, validity, _subject, public_key] =
            signed.decode_as::<[AnyRef<'_>; 6]>().ok()?;
        if serial.tag() != Tag::Integer || algorithm != outer_algorithm {
            return None;
        }
        let [first, last] = validity.decode_as::<[AnyRef<'_>; 2]>().ok()?.map(seconds);
        Some(VersionOne {
            signed: signed.to_der().ok()?,
            algorithm: algorithm.value(),
            signature: signature.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()?,
            issuer: issuer.value(),
            validity: [first?, last?],
            public_key,
        })
    }

    /// Checks the validity, then the signature.
    pub(crate) fn verify(
        &self,
        roots: &RootCertStore,
        now: UnixTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        match now.as_secs() {
            now if now < self.validity[0] => return Err(CertificateError::NotValidYet.into()),
            now if now > self.validity[1] => return Err(CertificateError::Expired.into()),
            _ => {}
        }
        let mut named = algorithms.all.to_vec();
        named.retain(|one| one.signature_alg_id().as_ref() == self.algorithm);
        // Only rustls can check name constraints.
        let is_trusted = roots.roots.iter().any(|root| {
            root.subject.as_ref() == self.issuer
                && root.name_constraints.is_none()
                && has_signed(&root.subject_public_key_info, &named, &self.signed, self.signature)
        });
        is_trusted.then_some(()).ok_or(CertificateError::UnknownIssuer.into())
    }

    fn encoded_key(&self) -> Result<Vec<u8>, Error> {
        self.public_key.to_der().map_err(|_| CertificateError::BadEncoding.into())
    }
}

fn seconds(time: AnyRef<'_>) -> Option<u64> {
    let since_1970 = match time.tag() {
        Tag::UtcTime => time.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(since_1970.as_secs())
}

/// Verifies a signature. `public_key` is the contents of a `SubjectPublicKeyInfo`.
fn has_signed(
    public_key: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let fields = SliceReader::new(public_key).and_then(|mut fields| {
        Ok((AnyRef::decode(&mut fields)?, BitStringRef::decode(&mut fields)?))
    });
    let Ok((kind, key)) = fields else { return false };
    algorithms.iter().any(|one| {
        one.public_key_alg_id().as_ref() == kind.value()
            && one.verify_signature(key.raw_bytes(), message, signature).is_ok()
    })
}

/// Combines a private key with its certificates of any version, and checks that they match.
pub(super) fn certified_key(
    Credentials { chain, key }: Credentials,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let Some(own) = chain.first().and_then(|own| VersionOne::parse(own)) else {
        return CertifiedKey::from_der(chain, key, provider);
    };
    let (certified, key) = (own.encoded_key()?, provider.key_provider.load_private_key(key)?);
    if key.public_key().is_some_and(|public| public.as_ref() != certified) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Verifies clients with certificates of version 1, and passes the others to rustls.
#[derive(Debug)]
pub(super) struct AnyVersionVerifier {
    pub others: Arc<dyn ClientCertVerifier>,
    pub roots: Arc<RootCertStore>,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for AnyVersionVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.others.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.others.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(parsed) = VersionOne::parse(certificate) else {
            return self.others.verify_client_cert(certificate, intermediates, now);
        };
        parsed.verify(&self.roots, now, &self.algorithms).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = VersionOne::parse(certificate) else {
            return self.others.verify_tls12_signature(message, certificate, signature);
        };
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signature.scheme
                && has_signed(parsed.public_key.value(), algorithms, message, signature.signature())
        });
        is_valid
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = VersionOne::parse(certificate) else {
            return self.others.verify_tls13_signature(message, certificate, signature);
        };
        let key = parsed.encoded_key()?.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}
