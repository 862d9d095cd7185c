//! SASL for clients: the users of the JAAS file, and the exchange of tokens on one connection.
//! Reads the file when the replica starts and after changes.

mod jaas;
#[cfg(feature = "kerberos")]
mod kerberos;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use znodefs_client::credential::read_private;
use znodefs_wire::digest_md5::{self, DigestMd5Error};

use crate::config::sasl::{PrincipalForm, SaslConfig};
use crate::security::reload::{Reloaded, Watched};

const DIGEST_MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule";
/// Kafka's guides name this module. ZooKeeper takes the users from its options as well.
const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const KERBEROS_MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule";
/// Options of the module with this prefix name a user, whose password is the value.
const USER_PREFIX: &str = "user_";
/// The user whose password may be in the configuration instead.
const SUPER: &str = "super";

/// The failure to read the users.
#[derive(Debug, thiserror::Error)]
#[error("{named_by}={}: {reason}", file.display())]
pub struct SaslError {
    named_by: String,
    file: PathBuf,
    reason: String,
}

/// The users who may log in, as the JAAS file lists them now.
pub struct ReloadedUsers(Arc<Reloaded<SaslUsers>>);

impl ReloadedUsers {
    /// Reads the users, and again after each change of the file. `nonce_key` must be random. Must
    /// be called inside a tokio runtime.
    pub fn load(config: &SaslConfig, nonce_key: [u8; 32]) -> Result<ReloadedUsers, SaslError> {
        let watched = Watched {
            paths: vec![config.file.clone()],
            what: "SASL users",
            setting: "java.security.auth.login.config",
        };
        let config = config.clone();
        Reloaded::new(Some(watched), move || SaslUsers::load(&config, nonce_key)).map(ReloadedUsers)
    }

    /// Returns the users for a login.
    pub fn current(&self) -> Arc<SaslUsers> {
        self.0.current()
    }
}

/// The users who may log in.
pub struct SaslUsers(Mechanism);

enum Mechanism {
    DigestMd5 {
        passwords: HashMap<String, String>,
        /// Makes the nonces unpredictable.
        nonce_key: [u8; 32],
    },
    #[cfg(feature = "kerberos")]
    Kerberos(kerberos::KerberosService, PrincipalForm),
}

impl SaslUsers {
    fn load(config: &SaslConfig, nonce_key: [u8; 32]) -> Result<SaslUsers, SaslError> {
        let failed = |reason: String| {
            let (named_by, file) = (config.named_by.clone(), config.file.clone());
            SaslError { named_by, file, reason }
        };
        let text = read_private(&config.file).map_err(failed)?;
        match server_login(&text, &config.section).map_err(failed)? {
            ServerLogin::Passwords(mut passwords) => {
                if let Some(password) = &config.super_password {
                    passwords.insert(SUPER.into(), password.clone());
                }
                Ok(SaslUsers(Mechanism::DigestMd5 { passwords, nonce_key }))
            }
            ServerLogin::Kerberos { keytab, principal } => {
                kerberos(Path::new(&keytab), &principal, config.principal).map_err(failed)
            }
        }
    }
}

#[cfg(feature = "kerberos")]
fn kerberos(keytab: &Path, principal: &str, form: PrincipalForm) -> Result<SaslUsers, String> {
    let service = kerberos::KerberosService::load(keytab, principal)?;
    Ok(SaslUsers(Mechanism::Kerberos(service, form)))
}

#[cfg(not(feature = "kerberos"))]
fn kerberos(_: &Path, _: &str, _: PrincipalForm) -> Result<SaslUsers, String> {
    Err(format!(
        "this znoded was built without Kerberos: build it with --features kerberos, or use \
         {DIGEST_MODULE}"
    ))
}

/// Returns the nonce of a connection, which has no other.
fn nonce(key: &[u8; 32], connection_id: u64) -> String {
    let hash = Sha256::new().chain_update(key).chain_update(connection_id.to_be_bytes());
    hex::encode(&hash.finalize()[..16])
}

/// How clients log in, by the section of a JAAS file.
pub enum ServerLogin {
    /// With DIGEST-MD5: the users and their passwords.
    Passwords(HashMap<String, String>),
    /// With Kerberos: the file with the key of the service, and its name.
    Kerberos { keytab: String, principal: String },
}

/// Reads a section of a JAAS file.
pub fn server_login(text: &str, section: &str) -> Result<ServerLogin, String> {
    let sections = jaas::parse(text)?;
    let Some(section) = sections.into_iter().find(|one| one.name == section) else {
        return Err(format!("missing section '{section}' (sasl.serverconfig)"));
    };
    let name = section.name;
    let literal = |key: &str, value: String| {
        if value.contains("${") {
            Err(format!(
                "section '{name}': {key}: Java properties are not replaced: write the value"
            ))
        } else {
            Ok(value)
        }
    };
    let mut passwords = HashMap::new();
    for module in section.modules {
        match module.class.as_str() {
            DIGEST_MODULE | PLAIN_MODULE => {
                for (key, password) in module.options {
                    if let Some(user) = key.strip_prefix(USER_PREFIX) {
                        passwords.insert(user.to_string(), literal(&key, password)?);
                    }
                }
            }
            KERBEROS_MODULE => {
                let option = |key: &str| {
                    let found = module.options.iter().find(|(name, _)| name == key);
                    let missing = || format!("section '{name}': missing option {key}");
                    literal(key, found.ok_or_else(missing)?.1.clone())
                };
                let (keytab, principal) = (option("keyTab")?, option("principal")?);
                return Ok(ServerLogin::Kerberos { keytab, principal });
            }
            other => {
                return Err(format!(
                    "section '{name}': {other} is not supported: use {DIGEST_MODULE}"
                ));
            }
        }
    }
    if passwords.is_empty() {
        return Err(format!("section '{name}' has no users: add options such as user_alice=\"…\""));
    }
    Ok(ServerLogin::Passwords(passwords))
}

/// The exchange of tokens on a connection, which happens once.
#[derive(Default)]
pub(crate) enum SaslExchange {
    /// The client has sent nothing yet.
    #[default]
    Expected,
    /// The client has the challenge.
    Challenged,
    #[cfg(feature = "kerberos")]
    Kerberos(Box<kerberos::KerberosExchange>),
    /// The client has answered, rightly or not.
    Over,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SaslAnswer {
    /// The token for the client.
    pub token: Option<Bytes>,
    /// The user, once the exchange has succeeded.
    pub user: Option<String>,
}

/// The reason to reject a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SaslRejection {
    #[error("unexpected token")]
    Unexpected,
    #[error("{0}")]
    Invalid(#[from] DigestMd5Error),
    #[cfg(feature = "kerberos")]
    #[error("{0}")]
    Kerberos(String),
}

impl SaslExchange {
    /// Takes the next token of a client.
    pub(crate) fn take(
        &mut self,
        users: &SaslUsers,
        connection_id: u64,
        token: &[u8],
    ) -> Result<SaslAnswer, SaslRejection> {
        let state = std::mem::replace(self, SaslExchange::Over);
        match (&users.0, state) {
            (Mechanism::DigestMd5 { nonce_key, .. }, SaslExchange::Expected)
                if token.is_empty() =>
            {
                *self = SaslExchange::Challenged;
                let challenge = digest_md5::challenge(&nonce(nonce_key, connection_id));
                Ok(SaslAnswer { token: Some(challenge.into()), user: None })
            }
            (Mechanism::DigestMd5 { passwords, nonce_key }, SaslExchange::Challenged) => {
                let password = |user: &str| passwords.get(user).map(String::as_str);
                let verified =
                    digest_md5::verify(token, &nonce(nonce_key, connection_id), password)?;
                Ok(SaslAnswer { token: Some(verified.token.into()), user: Some(verified.user) })
            }
            #[cfg(feature = "kerberos")]
            (Mechanism::Kerberos(service, form), SaslExchange::Expected) => {
                self.take_ticket(Box::new(service.begin()), *form, token)
            }
            #[cfg(feature = "kerberos")]
            (Mechanism::Kerberos(_, form), SaslExchange::Kerberos(exchange)) => {
                self.take_ticket(exchange, *form, token)
            }
            _ => Err(SaslRejection::Unexpected),
        }
    }

    #[cfg(feature = "kerberos")]
    fn take_ticket(
        &mut self,
        mut exchange: Box<kerberos::KerberosExchange>,
        form: PrincipalForm,
        token: &[u8],
    ) -> Result<SaslAnswer, SaslRejection> {
        match exchange.take(token).map_err(SaslRejection::Kerberos)? {
            kerberos::KerberosAnswer::Token(token) => {
                *self = SaslExchange::Kerberos(exchange);
                Ok(SaslAnswer { token: Some(token.into()), user: None })
            }
            // Java takes a reply without a token for the end.
            kerberos::KerberosAnswer::Done(principal) => {
                Ok(SaslAnswer { token: None, user: Some(form.user(&principal, &exchange.realm)) })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "Server { org.apache.zookeeper.server.auth.DigestLoginModule required \
                        user_bob=\"secret\" user_eve=\"other\"; };\n\
                        Client { org.apache.zookeeper.server.auth.DigestLoginModule required \
                        username=\"bob\"; };\n\
                        Kerberos { com.sun.security.auth.module.Krb5LoginModule required; };\n\
                        Ldap { com.sun.security.auth.module.LdapLoginModule required; };\n\
                        Kafka { org.apache.kafka.common.security.plain.PlainLoginModule required \
                        user_bob=\"secret\" cache=\"${user.home}\"; };\n\
                        Home { org.apache.zookeeper.server.auth.DigestLoginModule required \
                        user_bob=\"${secret}\"; };";

    #[test]
    fn the_section_decides_who_may_log_in() {
        let Ok(ServerLogin::Passwords(found)) = server_login(FILE, "Server") else {
            panic!("no passwords")
        };
        assert_eq!((found.len(), found["bob"].as_str()), (2, "secret"));
        let kafka = server_login(FILE, "Kafka");
        assert!(matches!(kafka, Ok(ServerLogin::Passwords(found)) if found["bob"] == "secret"));
        for (section, expected) in [
            ("Home", "user_bob: Java properties are not replaced"),
            ("Other", "missing section 'Other'"),
            ("Client", "has no users"),
            ("Kerberos", "missing option keyTab"),
            ("Ldap", "LdapLoginModule is not supported"),
        ] {
            let error = server_login(FILE, section).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn users_are_principals_in_the_configured_form() {
        let user = |without_host, without_realm, principal: &str| {
            PrincipalForm { without_host, without_realm }.user(principal, "REALM")
        };
        assert_eq!(user(false, false, "app/host@REALM"), "app/host@REALM");
        assert_eq!(user(true, false, "app/host@REALM"), "app@REALM");
        assert_eq!(user(false, true, "app/host@REALM"), "app/host");
        assert_eq!(user(true, true, "bob@REALM"), "bob");
    }

    #[test]
    fn a_principal_of_another_realm_does_not_become_a_local_user() {
        let form = PrincipalForm { without_host: true, without_realm: true };
        assert_eq!(form.user("admin/host@OTHER", "REALM"), "admin/host@OTHER");
    }

    #[test]
    fn a_connection_has_one_attempt() {
        let passwords = HashMap::from([("bob".into(), "secret".into())]);
        let users = SaslUsers(Mechanism::DigestMd5 { passwords, nonce_key: [7; 32] });
        let (one, other) = (1, 2);
        let log_in = |challenge: &SaslAnswer| {
            let challenge = challenge.token.as_deref().unwrap();
            digest_md5::respond(challenge, "bob", "secret", "c").unwrap().0
        };
        let mut exchange = SaslExchange::default();
        let challenge = exchange.take(&users, one, b"").unwrap();
        let token = log_in(&challenge);
        assert_eq!(exchange.take(&users, one, token.as_bytes()).unwrap().user.unwrap(), "bob");
        for token in [b"".as_slice(), token.as_bytes()] {
            assert_eq!(exchange.take(&users, one, token), Err(SaslRejection::Unexpected));
        }
        // A recorded token is worthless on another connection.
        let mut exchange = SaslExchange::default();
        assert_eq!(exchange.take(&users, other, token.as_bytes()), Err(SaslRejection::Unexpected));
        let mut exchange = SaslExchange::default();
        exchange.take(&users, other, b"").unwrap();
        let replayed = exchange.take(&users, other, token.as_bytes());
        assert_eq!(replayed, Err(DigestMd5Error::OtherNonce.into()));
    }
}
