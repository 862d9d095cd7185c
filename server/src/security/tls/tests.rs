//! Tests of valid and invalid TLS files, with generated certificates. Other tests use the helpers
//! here.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};

use super::*;
use crate::config::tls::{KeyPassword, StoreFile};

pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    pub(crate) fn new(name: &str) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    /// Returns a key store with a key and a certificate for `host`.
    pub(crate) fn key_store(
        &self,
        host: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> String {
        let mut params = CertificateParams::new(vec![host.to_string()]).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        format!("{}{}", key.serialize_pem(), certificate.pem())
    }
}

/// Writes the key store and trust store into a directory.
pub(crate) fn files(
    directory: &Path,
    key_store: &str,
    trusted: &[&Authority],
) -> QuorumCertificates {
    let store = |name: &str, text: &str| {
        let path: PathBuf = directory.join(name);
        std::fs::write(&path, text).unwrap();
        StoreFile { path, named_by: format!("zoo.cfg:7: {name}"), password: None }
    };
    let trust: String = trusted.iter().map(|authority| authority.pem.as_str()).collect();
    QuorumCertificates {
        key_store: store("keyStore", key_store),
        trust_store: store("trustStore", &trust),
        verify_hostname: true,
        verify_dialler: true,
        protocols: Default::default(),
        reload: false,
    }
}

/// Creates the TLS state of a local replica with a certificate from `signer`.
pub(crate) fn quorum_tls(
    directory: &Path,
    signer: &Authority,
    trusted: &[&Authority],
    reload: bool,
) -> Arc<QuorumTls> {
    let key_store = signer.key_store("127.0.0.1", |_| {});
    let files = QuorumCertificates { reload, ..files(directory, &key_store, trusted) };
    let keys = QuorumKeys::Certificates(files);
    QuorumTls::load(&QuorumTlsConfig { keys, dials: true, accepts_plaintext: false }).unwrap()
}

#[track_caller]
fn assert_rejected(files: &QuorumCertificates, words: &[&str]) {
    let message = TlsConfigs::with_certificates(files).err().expect("an error").to_string();
    for word in words.iter().chain(&["zoo.cfg:7: "]) {
        assert!(message.contains(word), "{word}: {message}");
    }
}

#[test]
fn errors_name_the_invalid_file_and_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("one");
    let good = authority.key_store("localhost", |_| {});
    let with = |key_store: &str| files(directory.path(), key_store, &[&authority]);
    assert!(TlsConfigs::with_certificates(&with(&good)).is_ok());

    let expired = authority.key_store("localhost", |params| {
        params.not_after = date_time_ymd(2020, 1, 1);
    });
    assert_rejected(&with(&expired), &["keyStore=", "has expired"]);
    let future = authority.key_store("localhost", |params| {
        params.not_before = date_time_ymd(4000, 1, 1);
    });
    assert_rejected(&with(&future), &["not valid yet"]);
    let for_servers = authority.key_store("localhost", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    assert_rejected(&with(&for_servers), &["serverAuth and clientAuth"]);
    let other_key = authority.key_store("localhost", |_| {});
    let certificate = &good[good.find("-----BEGIN CERTIFICATE").unwrap()..];
    let key = &other_key[..other_key.find("-----BEGIN CERTIFICATE").unwrap()];
    assert_rejected(
        &with(&format!("{key}{certificate}")),
        &["does not match the first certificate"],
    );
    assert_rejected(&with(certificate), &["contains no private key"]);
    assert_rejected(&with(key), &["contains no certificate"]);
    assert_rejected(&with("\u{0}\u{1}binary"), &["unknown format"]);
    assert_rejected(&with("0\u{1}binary"), &["PKCS12", "openssl pkcs12 -in"]);
    assert_rejected(&with(&good.replace("END CERTIFICATE", "END")), &["invalid PEM block"]);
    let mut missing = with(&good);
    missing.trust_store.path = directory.path().join("nowhere.pem");
    assert_rejected(&missing, &["nowhere.pem", "cannot read the file"]);
}

/// `openssl genpkey -algorithm ed25519 | openssl pkcs8 -topk8 -v2 aes256 -passout pass:secret`
const ENCRYPTED_KEY: &str = include_str!("tests/encrypted_key.pem");

#[test]
fn an_encrypted_key_needs_its_password() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("one");
    let good = authority.key_store("localhost", |_| {});
    let certificate = &good[good.find("-----BEGIN CERTIFICATE").unwrap()..];
    let mut store =
        files(directory.path(), &format!("{ENCRYPTED_KEY}{certificate}"), &[&authority]);
    assert_rejected(&store, &["is encrypted", "keyStore.password"]);
    store.key_store.password = Some(KeyPassword::Text("wrong".into()));
    assert_rejected(&store, &["wrong keyStore.password"]);
    let password = directory.path().join("password");
    store.key_store.password = Some(KeyPassword::File(password.clone()));
    assert_rejected(&store, &["cannot read passwordPath"]);
    std::fs::write(&password, "secret\n").unwrap();
    // Decryption succeeds, but the key belongs to another certificate.
    assert_rejected(&store, &["does not match the first certificate"]);
}

#[test]
fn an_own_certificate_from_an_untrusted_authority_is_only_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let store = files(directory.path(), &new.key_store("localhost", |_| {}), &[&old]);
    assert!(TlsConfigs::with_certificates(&store).is_ok());
}

#[test]
fn members_use_the_post_quantum_key_exchange() {
    use rustls::{ClientConnection, Connection, NamedGroup, ServerConnection};

    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("one");
    let files = files(directory.path(), &authority.key_store("localhost", |_| {}), &[&authority]);
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "a secret that all members of an ensemble share").unwrap();
    let secret = StoreFile::new(secret.path(), "quorum.secretFile");
    for keys in [QuorumKeys::Certificates(files), QuorumKeys::Secret(secret)] {
        let TlsConfigs { client, server, .. } = TlsConfigs::load(&keys, &[]).unwrap();
        let mut ends: [Connection; 2] = [
            ClientConnection::new(client, "localhost".try_into().unwrap()).unwrap().into(),
            ServerConnection::new(server).unwrap().into(),
        ];
        for _flight in 0..3 {
            let mut records = std::collections::VecDeque::new();
            ends[0].write_tls(&mut records).unwrap();
            while !records.is_empty() {
                ends[1].read_tls(&mut records).unwrap();
                ends[1].process_new_packets().unwrap();
            }
            ends.reverse();
        }
        for end in ends {
            assert!(!end.is_handshaking(), "{keys:?}");
            let group = end.negotiated_key_exchange_group().unwrap().name();
            assert_eq!(group, NamedGroup::X25519MLKEM768, "{keys:?}");
        }
    }
}
