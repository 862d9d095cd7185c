//! Keys of key and trust stores, and of TLS between replicas (`ssl.quorum.*`). Names the files that
//! hold keys and certificates but opens none; `crate::security::tls` does.

use std::path::PathBuf;

pub(crate) use znodefs_client::tls::{KeyPassword, StoreFile};

use super::keys::values::boolean;
use super::tls_protocols::TlsProtocols;

/// Certificates with which replicas authenticate each other.
#[derive(Clone, Debug)]
pub struct QuorumCertificates {
    /// The private key and its certificate chain (`keyStore.*`).
    pub key_store: StoreFile,
    /// Certificates of the trusted authorities (`trustStore.*`).
    pub trust_store: StoreFile,
    /// Whether to verify the host name of replicas that this one dials (`hostnameVerification`).
    pub verify_hostname: bool,
    /// Whether to verify the host name of dialling replicas against their `server.N` lines
    /// (`clientHostnameVerification`); false without `verify_hostname`.
    pub verify_dialler: bool,
    /// Accepted versions and cipher suites.
    pub protocols: TlsProtocols,
    /// Whether to reload the files when they change (`sslQuorumReloadCertFiles`).
    pub reload: bool,
}

/// How replicas authenticate each other.
#[derive(Clone, Debug)]
pub enum QuorumKeys {
    /// By certificates for their hosts (`ssl.quorum.*`).
    Certificates(QuorumCertificates),
    /// By a shared secret in this file (`quorum.secretFile`).
    Secret(StoreFile),
}

#[derive(Clone, Debug)]
pub struct QuorumTlsConfig {
    pub keys: QuorumKeys,
    /// Whether to dial other replicas with TLS (`sslQuorum`; always with a secret).
    pub dials: bool,
    /// Whether to accept replicas without TLS too, for a rolling change (`portUnification`,
    /// `quorum.secretRequired=false`).
    pub accepts_plaintext: bool,
}

#[derive(Default)]
struct StoreDraft {
    location: Option<(PathBuf, String)>,
    password: Option<KeyPassword>,
    /// Takes precedence over `password`.
    password_path: Option<KeyPassword>,
}

impl StoreDraft {
    /// Applies the part of a key after `keyStore.` or `trustStore.`; returns `false` for an unknown
    /// one.
    fn set(&mut self, part: &str, value: &str, named_by: String) -> Result<bool, String> {
        let is_set = !value.is_empty();
        match part {
            "location" if is_set => self.location = Some((value.into(), named_by)),
            "location" => return Err("expected a file".into()),
            "password" => self.password = is_set.then(|| KeyPassword::Text(value.into())),
            "passwordPath" => self.password_path = is_set.then(|| KeyPassword::File(value.into())),
            // The contents of the file determine the format.
            "type" if matches!(&*value.to_ascii_uppercase(), "" | "PEM" | "PKCS12" | "JKS") => {}
            "type" => return Err("expected PEM, PKCS12 or JKS".into()),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn finish(self) -> Option<StoreFile> {
        let (path, named_by) = self.location?;
        Some(StoreFile { path, named_by, password: self.password_path.or(self.password) })
    }
}

/// The stores of one kind of port.
pub(super) struct Stores {
    pub key_store: Option<StoreFile>,
    pub trust_store: Option<StoreFile>,
}

/// The keys with one prefix read so far.
pub(super) struct TlsDraft {
    prefix: &'static str,
    pub protocols: TlsProtocols,
    key_store: StoreDraft,
    trust_store: StoreDraft,
    verify_hostname: bool,
    verify_dialler: bool,
}

impl TlsDraft {
    pub(super) fn new(prefix: &'static str) -> TlsDraft {
        TlsDraft {
            prefix,
            protocols: TlsProtocols::default(),
            key_store: StoreDraft::default(),
            trust_store: StoreDraft::default(),
            verify_hostname: true,
            verify_dialler: true,
        }
    }

    /// Applies a key from line `place`; returns `false` for an unknown key.
    pub(super) fn set(&mut self, key: &str, value: &str, place: &str) -> Result<bool, String> {
        let Some(bare) = key.strip_prefix(self.prefix) else { return Ok(false) };
        let named_by = format!("{place}: {key}");
        match bare.split_once('.') {
            Some(("keyStore", part)) => return self.key_store.set(part, value, named_by),
            Some(("trustStore", part)) => return self.trust_store.set(part, value, named_by),
            _ => {}
        }
        match bare {
            "hostnameVerification" => self.verify_hostname = boolean(value)?,
            "clientHostnameVerification" => self.verify_dialler = boolean(value)?,
            "crl" | "ocsp" => {
                // Ignoring it would admit peers with revoked certificates.
                if boolean(value)? {
                    return Err(
                        "expected false: znoded does not check certificates for revocation".into(),
                    );
                }
            }
            "clientAuth" => {
                if !value.eq_ignore_ascii_case("need") {
                    return Err("expected need: replicas always authenticate each other".into());
                }
            }
            _ => return self.protocols.set(bare, value),
        }
        Ok(true)
    }

    /// Completes the stores, which may be missing.
    pub(super) fn finish_stores(self) -> Stores {
        Stores { key_store: self.key_store.finish(), trust_store: self.trust_store.finish() }
    }

    /// Completes the settings; the error is a missing key and a hint.
    pub(super) fn finish(self, reload: bool) -> Result<QuorumCertificates, (String, String)> {
        let missing = |prefix: &str, store: &str, what: &str| {
            let key = format!("{prefix}{store}.location");
            let hint = format!("add {key}=FILE.pem with {what}");
            (key, hint)
        };
        let (prefix, verify_hostname) = (self.prefix, self.verify_hostname);
        let verify_dialler = verify_hostname && self.verify_dialler;
        let protocols = self.protocols.clone();
        let Stores { key_store, trust_store } = self.finish_stores();
        Ok(QuorumCertificates {
            key_store: key_store.ok_or_else(|| {
                missing(prefix, "keyStore", "the private key and its certificate chain")
            })?,
            trust_store: trust_store.ok_or_else(|| {
                missing(prefix, "trustStore", "the certificates of the trusted authorities")
            })?,
            verify_hostname,
            verify_dialler,
            protocols,
            reload,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft(lines: &[(&str, &str)]) -> Result<TlsDraft, String> {
        let mut draft = TlsDraft::new("ssl.quorum.");
        for (key, value) in lines {
            assert!(draft.set(key, value, "zoo.cfg:7")?, "{key}");
        }
        Ok(draft)
    }

    #[test]
    fn a_password_file_takes_precedence_over_a_password() {
        let files = draft(&[
            ("ssl.quorum.keyStore.location", "/k.p12"),
            ("ssl.quorum.keyStore.type", "pkcs12"),
            ("ssl.quorum.keyStore.passwordPath", "/password"),
            ("ssl.quorum.trustStore.password", "secret"),
            ("ssl.quorum.keyStore.password", "secret"),
            ("ssl.quorum.trustStore.location", "/t.jks"),
        ]);
        let files = files.unwrap().finish(true).unwrap();
        assert_eq!(files.key_store.password, Some(KeyPassword::File("/password".into())));
        assert_eq!(files.trust_store.named_by, "zoo.cfg:7: ssl.quorum.trustStore.location");
        assert!(files.verify_hostname && files.reload);
        assert!(!format!("{files:?}").contains("secret"));
    }

    #[test]
    fn unsupported_checks_are_rejected_rather_than_ignored() {
        for (key, value) in [
            ("ssl.quorum.crl", "true"),
            ("ssl.quorum.ocsp", "true"),
            ("ssl.quorum.clientAuth", "none"),
            ("ssl.quorum.keyStore.type", "BCFKS"),
            ("ssl.quorum.keyStore.location", ""),
        ] {
            assert!(draft(&[(key, value)]).is_err_and(|e| e.contains("expected")), "{key}");
        }
    }

    #[test]
    fn either_key_disables_host_name_verification_of_dialling_replicas() {
        let stores = [
            ("ssl.quorum.keyStore.location", "/k.pem"),
            ("ssl.quorum.trustStore.location", "/t.pem"),
        ];
        let (host, dialler) =
            ("ssl.quorum.hostnameVerification", "ssl.quorum.clientHostnameVerification");
        let cases: [(&[_], _); 4] = [
            (&[], (true, true)),
            (&[(dialler, "false")], (true, false)),
            (&[(host, "false")], (false, false)),
            (&[(host, "false"), (dialler, "true")], (false, false)),
        ];
        for (lines, expected) in cases {
            let files = draft(&[&stores[..], lines].concat()).unwrap().finish(false).unwrap();
            assert_eq!((files.verify_hostname, files.verify_dialler), expected, "{lines:?}");
        }
    }

    #[test]
    fn a_missing_store_is_named_with_its_contents() {
        let (key, hint) = draft(&[]).unwrap().finish(false).unwrap_err();
        assert_eq!(key, "ssl.quorum.keyStore.location");
        assert!(hint.contains("private key"), "{hint}");
        let draft = draft(&[("ssl.quorum.keyStore.location", "/k.pem")]).unwrap();
        assert_eq!(draft.finish(false).unwrap_err().0, "ssl.quorum.trustStore.location");
    }
}
