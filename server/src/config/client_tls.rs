//! Keys of TLS for clients: `secureClientPort*`, `client.*` and `ssl.*`. Opens no files;
//! `crate::security::tls` does.

use znodefs_wire::membership::HostPort;

use super::keys::values::boolean;
use super::tls::{StoreFile, TlsDraft};
use super::tls_protocols::TlsProtocols;

#[derive(Clone, Debug)]
pub struct ClientTlsConfig {
    /// Address of a port for TLS alone, next to the client port (`secureClientPort`).
    pub secure_address: Option<HostPort>,
    /// Whether the client port uses TLS.
    pub client_port: PortSecurity,
    /// The private key and its certificate chain (`ssl.keyStore.*`).
    pub key_store: StoreFile,
    /// Whether clients authenticate with certificates (`ssl.clientAuth`).
    pub client_auth: ClientAuth,
    /// Accepted versions and cipher suites.
    pub protocols: TlsProtocols,
    /// Whether to reload the files when they change (`client.certReload`).
    pub reload: bool,
}

/// Whether a port uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortSecurity {
    /// Only connections without TLS are accepted.
    #[default]
    Plain,
    /// Only TLS is accepted.
    Tls,
    /// Both are accepted (`client.portUnification`).
    Either,
}

/// Whether clients authenticate with certificates, and the authorities that sign them
/// (`ssl.trustStore.*`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients need no certificate.
    Off,
    /// A client may have a certificate, which must be valid.
    Optional(StoreFile),
    /// Every client needs a certificate.
    Required(StoreFile),
}

/// The keys read so far.
pub(super) struct ClientTlsDraft {
    pub port: Option<u16>,
    pub host: Option<String>,
    /// Whether the client port accepts TLS too.
    pub unified: bool,
    pub reload: bool,
    pub roles: bool,
    stores: TlsDraft,
    client_auth: &'static str,
}

impl Default for ClientTlsDraft {
    fn default() -> ClientTlsDraft {
        ClientTlsDraft {
            port: None,
            host: None,
            unified: false,
            reload: false,
            roles: false,
            stores: TlsDraft::new("ssl."),
            client_auth: "need",
        }
    }
}

impl ClientTlsDraft {
    /// Applies a key from line `place`.
    pub(crate) fn set(&mut self, key: &str, value: &str, place: &str) -> Result<(), String> {
        match key {
            "ssl.clientAuth" => {
                let known = ["none", "want", "need"];
                let known = known.into_iter().find(|one| one.eq_ignore_ascii_case(value));
                self.client_auth = known.ok_or("expected none, want or need")?;
            }
            "ssl.clientHostnameVerification" => {
                // Ignoring it would admit stolen certificates.
                if boolean(value)? {
                    return Err(
                        "expected false: znoded does not compare a client's address with its \
                                certificate; restrict znodes with the ACL scheme x509"
                            .into(),
                    );
                }
            }
            "ssl.authProvider" if !matches!(value, "" | "x509") => {
                return Err("expected x509, the only provider".into());
            }
            "ssl.authProvider" => {}
            _ => drop(self.stores.set(key, value, place)?),
        }
        Ok(())
    }

    /// Completes the settings. The error is a missing key and a hint.
    pub(crate) fn finish(
        self,
        secure_address: Option<HostPort>,
        client_port: PortSecurity,
    ) -> Result<ClientTlsConfig, (String, String)> {
        let protocols = self.stores.protocols.clone();
        let mut stores = self.stores.finish_stores();
        let mut trust_store = || {
            let hint = "add it with a store of the authorities that sign the clients' certificates, \
                        or ssl.clientAuth=none if clients have none";
            stores.trust_store.take().ok_or(("ssl.trustStore.location".into(), hint.into()))
        };
        Ok(ClientTlsConfig {
            secure_address,
            client_port,
            client_auth: match self.client_auth {
                "none" => ClientAuth::Off,
                "want" => ClientAuth::Optional(trust_store()?),
                _ => ClientAuth::Required(trust_store()?),
            },
            key_store: stores.key_store.ok_or_else(|| {
                let hint = "add it with a store of the private key and its certificate chain";
                ("ssl.keyStore.location".to_string(), hint.to_string())
            })?,
            protocols,
            reload: self.reload,
        })
    }
}

#[cfg(test)]
mod tests {
    use rustls::version::{TLS12, TLS13};

    use super::*;

    const STORES: [(&str, &str); 2] =
        [("ssl.keyStore.location", "/k.pem"), ("ssl.trustStore.location", "/t.pem")];

    fn config(lines: &[(&str, &str)]) -> Result<ClientTlsConfig, String> {
        let mut draft = ClientTlsDraft::default();
        for (key, value) in STORES.iter().chain(lines) {
            draft.set(key, value, "zoo.cfg:7")?;
        }
        draft.finish(None, PortSecurity::Tls).map_err(|(key, hint)| format!("{key}: {hint}"))
    }

    #[test]
    fn clients_need_a_certificate_unless_the_configuration_says_otherwise() {
        let auth = |value| config(&[("ssl.clientAuth", value)]).unwrap().client_auth;
        assert!(matches!(config(&[]).unwrap().client_auth, ClientAuth::Required(_)));
        assert!(matches!(auth("need"), ClientAuth::Required(_)));
        assert!(matches!(auth("WANT"), ClientAuth::Optional(_)));
        assert_eq!(auth("none"), ClientAuth::Off);
        let missing = ClientTlsDraft::default().finish(None, PortSecurity::Tls).unwrap_err();
        assert!(missing.1.contains("ssl.clientAuth=none"), "{missing:?}");
    }

    #[test]
    fn versions_and_cipher_suites_have_the_names_of_java() {
        let versions =
            |key, value| config(&[(key, value)]).map(|config| config.protocols.versions().to_vec());
        assert_eq!(versions("ssl.protocol", "TLSv1.2").unwrap(), [&TLS12]);
        assert_eq!(versions("ssl.protocol", "TLSv1.3").unwrap(), [&TLS13, &TLS12]);
        assert_eq!(versions("ssl.enabledProtocols", "TLSv1.3,TLSv1.1").unwrap(), [&TLS13]);
        assert!(versions("ssl.protocol", "TLSv1.1").unwrap_err().contains("insecure"));
        assert!(versions("ssl.enabledProtocols", "SSLv3").unwrap_err().contains("insecure"));
        let suites = |value| {
            config(&[("ssl.ciphersuites", value)])
                .map(|one| one.protocols.provider().cipher_suites.clone())
        };
        let both =
            "TLS_AES_256_GCM_SHA384, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_NULL_SHA";
        assert_eq!(suites(both).unwrap().len(), 2);
        assert!(suites("TLS_RSA_WITH_NULL_SHA").unwrap_err().contains("TLS_AES_256_GCM_SHA384"));
    }

    #[test]
    fn unsupported_checks_are_rejected_rather_than_ignored() {
        for (key, value) in [
            ("ssl.clientHostnameVerification", "true"),
            ("ssl.crl", "true"),
            ("ssl.ocsp", "true"),
            ("ssl.clientAuth", "maybe"),
            ("ssl.authProvider", "ldap"),
        ] {
            assert!(config(&[(key, value)]).is_err_and(|e| e.contains("expected")), "{key}");
        }
    }
}
