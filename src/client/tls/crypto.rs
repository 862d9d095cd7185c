//! The library behind rustls: aws-lc-rs with the feature of that name, and otherwise ring.

use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
pub(super) use {rustls::crypto::aws_lc_rs as library, webpki::aws_lc_rs::ECDSA_P256_SHA256};
#[cfg(not(feature = "aws-lc-rs"))]
pub(super) use {rustls::crypto::ring as library, webpki::ring::ECDSA_P256_SHA256};

/// Returns the ciphers and key exchanges for connections with certificates.
#[cfg_attr(
    not(feature = "aws-lc-rs"),
    allow(deprecated, reason = "Cargo.toml says why ring stays")
)]
pub fn provider() -> CryptoProvider {
    let mut provider = library::default_provider();
    // In TLS 1.2, a server presents a certificate on P-521 only to clients that offer this group.
    provider.kx_groups.push(rustls_openssl::kx_group::SECP521R1);
    provider
}
