//! Makes and verifies the signatures of handshakes with OpenSSL, which has more kinds of keys than
//! rustls. No I/O.

use std::sync::Arc;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, Id, PKey, Private, Public};
use openssl::rsa::Padding;
use openssl::sign::{self, RsaPssSaltlen};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, InconsistentKeys, ProtocolVersion,
    SignatureAlgorithm, SignatureScheme,
};

use super::certificate::parse;
use super::fast_path;
use super::store::Credentials;

const RSA_BITS_MIN: u32 = 2048;

/// What precedes the seed in an Ed25519 key of ring 0.16. The public key after it has a wrong tag,
/// which OpenSSL and aws-lc refuse.
const ED25519_OF_RING: &[u8] = b"\x30\x53\x02\x01\x01\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyKind {
    Curve(Nid),
    Ed25519,
    Ed448,
    Rsa,
    /// An RSA key that may only be used with PSS.
    RsaPss,
}

impl KeyKind {
    /// Returns `None` for weak keys and for those that TLS 1.3 does not have.
    fn of<T: HasPublic>(key: &PKey<T>) -> Option<KeyKind> {
        let kind = match key.id() {
            Id::EC => KeyKind::Curve(key.ec_key().ok()?.group().curve_name()?),
            Id::ED25519 => KeyKind::Ed25519,
            Id::ED448 => KeyKind::Ed448,
            Id::RSA if key.bits() >= RSA_BITS_MIN => KeyKind::Rsa,
            Id::RSA_PSS if key.bits() >= RSA_BITS_MIN => KeyKind::RsaPss,
            _ => return None,
        };
        SCHEMES.iter().any(|scheme| scheme.key == kind).then_some(kind)
    }
}

#[derive(Clone, Copy, Debug)]
struct Scheme {
    name: SignatureScheme,
    key: KeyKind,
    digest: Option<fn() -> MessageDigest>,
    is_pss: bool,
}

/// In the order of preference.
const SCHEMES: [Scheme; 14] = {
    use KeyKind::{Curve, Ed448, Ed25519, Rsa, RsaPss};
    use {MessageDigest as Digest, SignatureScheme as Name};
    const fn plain(name: Name, key: KeyKind, digest: Option<fn() -> Digest>) -> Scheme {
        Scheme { name, key, digest, is_pss: false }
    }
    const fn pss(name: Name, key: KeyKind, digest: fn() -> Digest) -> Scheme {
        Scheme { name, key, digest: Some(digest), is_pss: true }
    }
    [
        plain(Name::ECDSA_NISTP256_SHA256, Curve(Nid::X9_62_PRIME256V1), Some(Digest::sha256)),
        plain(Name::ECDSA_NISTP384_SHA384, Curve(Nid::SECP384R1), Some(Digest::sha384)),
        plain(Name::ECDSA_NISTP521_SHA512, Curve(Nid::SECP521R1), Some(Digest::sha512)),
        plain(Name::ED25519, Ed25519, None),
        plain(Name::ED448, Ed448, None),
        pss(Name::RSA_PSS_SHA512, Rsa, Digest::sha512),
        pss(Name::RSA_PSS_SHA384, Rsa, Digest::sha384),
        pss(Name::RSA_PSS_SHA256, Rsa, Digest::sha256),
        // rsa_pss_pss_* of RFC 8446, for which rustls has no names.
        pss(Name::Unknown(0x080b), RsaPss, Digest::sha512),
        pss(Name::Unknown(0x080a), RsaPss, Digest::sha384),
        pss(Name::Unknown(0x0809), RsaPss, Digest::sha256),
        plain(Name::RSA_PKCS1_SHA512, Rsa, Some(Digest::sha512)),
        plain(Name::RSA_PKCS1_SHA384, Rsa, Some(Digest::sha384)),
        plain(Name::RSA_PKCS1_SHA256, Rsa, Some(Digest::sha256)),
    ]
};

impl Scheme {
    fn allows(&self, key: KeyKind, version: ProtocolVersion) -> bool {
        let is_old = version == ProtocolVersion::TLSv1_2;
        match (self.key, key) {
            // In TLS 1.2, a scheme names the hash but not the curve.
            (KeyKind::Curve(_), KeyKind::Curve(_)) if is_old => true,
            (KeyKind::Rsa, KeyKind::Rsa) => self.is_pss || is_old,
            (own, key) => own == key,
        }
    }

    fn signer<'a>(&self, key: &'a PKey<Private>) -> Result<sign::Signer<'a>, ErrorStack> {
        let Some(digest) = self.digest else { return sign::Signer::new_without_digest(key) };
        let mut signer = sign::Signer::new(digest(), key)?;
        if self.is_pss {
            signer.set_rsa_padding(Padding::PKCS1_PSS)?;
            signer.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        Ok(signer)
    }

    fn verifier<'a>(&self, key: &'a PKey<Public>) -> Result<sign::Verifier<'a>, ErrorStack> {
        let Some(digest) = self.digest else { return sign::Verifier::new_without_digest(key) };
        let mut verifier = sign::Verifier::new(digest(), key)?;
        if self.is_pss {
            verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
            verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        Ok(verifier)
    }
}

/// Returns the schemes that [`verify`] accepts.
pub(super) fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|scheme| scheme.name).collect()
}

/// Verifies that the key of `certificate` has signed `message`.
pub(super) fn verify(
    version: ProtocolVersion,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if fast_path::has_signed(certificate, message, signed) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    let key = parse(certificate)?.public_key().map_err(|_| CertificateError::BadEncoding)?;
    let kind = KeyKind::of(&key).ok_or_else(unsupported_key)?;
    let scheme =
        SCHEMES.iter().find(|scheme| scheme.name == signed.scheme && scheme.allows(kind, version));
    let verifier = scheme.and_then(|scheme| scheme.verifier(&key).ok());
    match verifier.map(|mut verifier| verifier.verify_oneshot(signed.signature(), message)) {
        Some(Ok(true)) => Ok(HandshakeSignatureValid::assertion()),
        _ => Err(CertificateError::BadSignature.into()),
    }
}

fn unsupported_key() -> Error {
    Error::General(format!(
        "unsupported key: expected RSA with at least {RSA_BITS_MIN} bits, P-256, P-384, P-521, \
         Ed25519 or Ed448 (create one with `openssl req -newkey rsa:{RSA_BITS_MIN}`)"
    ))
}

/// Combines a private key with its certificates, and checks that they match.
pub fn certified_key(Credentials { chain, key }: Credentials) -> Result<Arc<CertifiedKey>, Error> {
    // aws-lc also loads ML-DSA keys, which `verify` would reject at the other end.
    let key = match rustls::crypto::aws_lc_rs::sign::any_supported_type(&key) {
        Ok(key) if key.choose_scheme(&schemes()).is_some() => key,
        _ => Arc::new(PrivateKey::load(&key)?),
    };
    let own = Arc::new(CertifiedKey::new(chain, key));
    // This is much faster, but fails for certificates of version 1 and other encodings of a key.
    if own.keys_match().is_ok() {
        return Ok(own);
    }
    let certified = parse(own.end_entity_cert()?)?.public_key();
    let public = own.key.public_key().and_then(|public| PKey::public_key_from_der(&public).ok());
    match (certified, public) {
        (Ok(certified), Some(public)) if certified.public_eq(&public) => Ok(own),
        _ => Err(InconsistentKeys::KeyMismatch.into()),
    }
}

#[derive(Debug)]
struct PrivateKey {
    key: PKey<Private>,
    kind: KeyKind,
}

impl PrivateKey {
    fn load(key: &PrivateKeyDer<'_>) -> Result<PrivateKey, Error> {
        let seed = key.secret_der().strip_prefix(ED25519_OF_RING).and_then(|rest| rest.get(..32));
        let key = match seed {
            Some(seed) => PKey::private_key_from_raw_bytes(seed, Id::ED25519),
            None => PKey::private_key_from_der(key.secret_der()),
        };
        let key = key.map_err(|_| Error::General("the private key is malformed".into()))?;
        let kind = KeyKind::of(&key).ok_or_else(unsupported_key)?;
        Ok(PrivateKey { key, kind })
    }
}

impl SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let PrivateKey { key, kind } = self;
        // A key for PSS can be restricted to one hash.
        let is_usable = |scheme: &Scheme| {
            scheme.key == *kind && offered.contains(&scheme.name) && scheme.signer(key).is_ok()
        };
        let scheme = SCHEMES.into_iter().find(is_usable)?;
        Some(Box::new(SchemeSigner { key: key.clone(), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        self.key.public_key_to_der().ok().map(Into::into)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.kind {
            KeyKind::Curve(_) => SignatureAlgorithm::ECDSA,
            KeyKind::Ed25519 => SignatureAlgorithm::ED25519,
            KeyKind::Ed448 => SignatureAlgorithm::ED448,
            KeyKind::Rsa | KeyKind::RsaPss => SignatureAlgorithm::RSA,
        }
    }
}

#[derive(Debug)]
struct SchemeSigner {
    key: PKey<Private>,
    scheme: Scheme,
}

impl Signer for SchemeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed = self
            .scheme
            .signer(&self.key)
            .and_then(|mut signer| signer.sign_oneshot_to_vec(message));
        signed.map_err(|_| Error::General("cannot sign with the private key".into()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme.name
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};
    use rustls::pki_types::PrivatePkcs8KeyDer;

    use super::*;

    fn load(pair: &KeyPair, key: &[&[u8]]) -> Result<(), Error> {
        let chain = vec![CertificateParams::default().self_signed(pair).unwrap().into()];
        let key = PrivatePkcs8KeyDer::from(key.concat()).into();
        certified_key(Credentials { chain, key }).map(drop)
    }

    #[test]
    fn ed25519_keys_with_their_public_key_are_loaded_in_both_encodings() {
        let pair = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let standard = pair.serialized_der();
        assert_eq!(load(&pair, &[standard]), Ok(()));
        let old = [b"\x30\x53", &standard[2..48], b"\xa1\x23\x03\x21\x00", pair.public_key_raw()];
        assert_eq!(load(&pair, &old), Ok(()));
    }

    #[test]
    fn a_key_that_peers_cannot_verify_is_not_loaded() {
        let ml_dsa_44 = b"\x30\x34\x02\x01\x00\x30\x0b\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x11";
        let loaded =
            load(&KeyPair::generate().unwrap(), &[ml_dsa_44, b"\x04\x22\x80\x20", &[7; 32]]);
        // A key that was loaded would fail later, as not that of the certificate.
        assert!(matches!(loaded, Err(Error::General(_))), "{loaded:?}");
    }
}
