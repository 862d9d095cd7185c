//! Creates certificates for tests.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};

/// A certificate authority.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    /// Creates an authority with a new key.
    pub fn new(name: &str) -> Authority {
        let mut params = CertificateParams::new(Vec::new()).expect("no names are required");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = new_key();
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Authority { issuer: Issuer::new(params, key), pem }
    }

    /// Returns its certificate for a trust store.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns a key store with a new key and a certificate for `host` with the subject `CN=name`.
    pub fn key_store(&self, name: &str, host: &str) -> String {
        self.key_store_with(name, host, |_| {})
    }

    /// Like [`key_store`](Self::key_store), with a certificate that expires after `lifetime`.
    pub fn expiring_key_store(&self, host: &str, lifetime: Duration) -> String {
        let now = UNIX_EPOCH.elapsed().expect("a time after 1970");
        let end = rcgen::date_time_ymd(1970, 1, 1) + now + lifetime;
        self.key_store_with(host, host, |params| params.not_after = end)
    }

    /// Like [`key_store`](Self::key_store), with a role for `ssl.roles`.
    pub fn key_store_of_role(&self, name: &str, host: &str, role: &str) -> String {
        let uri = format!("znodefs:role:{role}").try_into().expect("ASCII");
        self.key_store_with(name, host, |params| params.subject_alt_names.push(SanType::URI(uri)))
    }

    fn key_store_with(
        &self,
        name: &str,
        host: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> String {
        let mut params = CertificateParams::new(vec![host.to_string()]).expect("a host's name");
        change(&mut params);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = new_key();
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        format!("{}{}", key.serialize_pem(), certificate.pem())
    }
}

/// Writes the key and trust stores of a member with the host name `host`, and returns the settings
/// for its configuration.
pub fn quorum_settings(
    directory: &Path,
    id: u8,
    host: &str,
    signer: &Authority,
    trusted: &[&Authority],
) -> String {
    let (key, trust) = (format!("{id}-key.pem"), format!("{id}-trust.pem"));
    let (key, trust) = (directory.join(key), directory.join(trust));
    replace(&key, &signer.key_store(&format!("replica {id}"), host));
    replace(&trust, &trusted.iter().map(|authority| authority.pem()).collect::<String>());
    format!(
        "sslQuorum=true\nsslQuorumReloadCertFiles=true\nssl.quorum.keyStore.location={}\n\
         ssl.quorum.trustStore.location={}\n",
        key.display(),
        trust.display()
    )
}

/// Replaces a file by renaming, as tools that renew certificates do.
pub fn replace(path: &Path, text: &str) {
    let beside = path.with_extension("new");
    std::fs::write(&beside, text).expect("a file in a fresh directory");
    std::fs::rename(&beside, path).expect("a rename within one directory");
}

/// Returns a key on the curve that `znode ensemble` uses.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}
