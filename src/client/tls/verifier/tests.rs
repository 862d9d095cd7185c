//! Compares the fast path of certificate validation with OpenSSL.

mod altered;

use rcgen::ExtendedKeyUsagePurpose::{CodeSigning, ServerAuth};
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyAgreement};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, GeneralSubtree, IsCa, Issuer,
    KeyPair, NameConstraints, date_time_ymd,
};

use super::*;

type Change = fn(&mut CertificateParams);

/// Returns a key on the only curve of the fast path.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

/// Returns whether the fast path and whether OpenSSL accept a client's certificate.
fn verdicts(of_authority: Change, of_client: Change, has_other_signer: bool) -> [bool; 2] {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "authority");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    of_authority(&mut authority);
    let [key, other, own] = [(); 3].map(|()| new_key());
    let trusted = authority.self_signed(&key).unwrap();
    let mut client = CertificateParams::new(["web1".to_string()]).unwrap();
    client.key_usages = vec![DigitalSignature];
    client.use_authority_key_identifier_extension = true;
    of_client(&mut client);
    let issuer = Issuer::new(authority, if has_other_signer { other } else { key });
    let client = client.signed_by(&own, &issuer).unwrap();
    compare(trusted.der(), client.der(), Side::Client)
}

/// Returns whether the fast path and whether OpenSSL accept a certificate.
fn compare(authority: &[u8], holder: &[u8], side: Side) -> [bool; 2] {
    let Some(trusted) = Trusted::of(authority.to_vec().into()) else { return [false; 2] };
    let holder = holder.into();
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_800_000_000));
    let fast = trusted.fast_path.as_ref().is_some_and(|it| it.accepts(&holder, side, now));
    let verifier = Verifier {
        trusted: vec![trusted],
        issuers: Vec::new(),
        checks_host: true,
        requires_certificate: true,
        revoked: None,
    };
    [fast, parse(&holder).and_then(|it| verifier.check_parsed(&it, &[], side, now)).is_ok()]
}

fn with_extension(params: &mut CertificateParams, kind: &[u64], value: &[u8], is_critical: bool) {
    let mut extension = CustomExtension::from_oid_content(kind, value.into());
    extension.set_criticality(is_critical);
    params.custom_extensions.push(extension);
}

#[test]
fn the_fast_path_accepts_nothing_that_openssl_rejects() {
    let same: Change = |_| {};
    assert_eq!(verdicts(same, same, false), [true, true]);
    assert_eq!(verdicts(same, same, true), [false, false]);
    let of_authority: [Change; 6] = [
        |it| it.is_ca = IsCa::NoCa,
        |it| it.is_ca = IsCa::ExplicitNoCa,
        |it| it.key_usages = vec![CrlSign],
        |it| it.extended_key_usages = vec![CodeSigning],
        |it| with_extension(it, &[1, 2, 3, 4], b"\x05\x00", true),
        |it| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("example".into())];
            let excluded_subtrees = Vec::new();
            it.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        },
    ];
    for (number, change) in of_authority.into_iter().enumerate() {
        assert_eq!(verdicts(change, same, false), [false, false], "authority {number}");
    }
    let of_client: [Change; 7] = [
        |it| it.not_after = date_time_ymd(2020, 1, 1),
        |it| it.not_before = date_time_ymd(2100, 1, 1),
        |it| it.key_usages = vec![KeyAgreement],
        |it| it.extended_key_usages = vec![ServerAuth],
        |it| with_extension(it, &[1, 2, 3, 4], b"\x05\x00", true),
        // An nsCertType for servers.
        |it| with_extension(it, &[2, 16, 840, 1, 113730, 1, 1], b"\x03\x02\x06\x40", false),
        // A second keyUsage.
        |it| with_extension(it, &[2, 5, 29, 15], b"\x03\x02\x07\x80", true),
    ];
    for (number, change) in of_client.into_iter().enumerate() {
        assert_eq!(verdicts(same, change, false), [false, false], "client {number}");
    }
}
