//! The settings of SASL for clients.

use std::path::PathBuf;

/// Where the users are.
#[derive(Clone)]
pub struct SaslConfig {
    /// The JAAS file (`java.security.auth.login.config`).
    pub file: PathBuf,
    /// The line and key that set it, such as `zoo.cfg:7: java.security.auth.login.config`.
    pub named_by: String,
    /// The section for clients (`sasl.serverconfig`).
    pub section: String,
    /// The password of the user `super` (`SASLAuthenticationProvider.superPassword`).
    pub super_password: Option<String>,
    /// Which parts of a Kerberos principal belong to the user name.
    pub principal: PrincipalForm,
}

/// Which parts of a Kerberos principal `user/host@REALM` belong to the user name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrincipalForm {
    /// Whether to remove the host (`kerberos.removeHostFromPrincipal`).
    pub without_host: bool,
    /// Whether to remove the realm (`kerberos.removeRealmFromPrincipal`).
    pub without_realm: bool,
}

impl PrincipalForm {
    /// Returns the user name of a principal. Principals of other realms than the service's stay
    /// complete, so that they cannot act as its users.
    #[cfg_attr(not(feature = "kerberos"), allow(dead_code))]
    pub(crate) fn user(self, principal: &str, own_realm: &str) -> String {
        let Some((name, realm)) =
            principal.rsplit_once('@').filter(|(_, realm)| *realm == own_realm)
        else {
            return principal.into();
        };
        let name = match name.split_once('/') {
            Some((user, _)) if self.without_host => user,
            _ => name,
        };
        if self.without_realm { name.into() } else { format!("{name}@{realm}") }
    }
}

impl std::fmt::Debug for SaslConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "section {} of {}", self.section, self.file.display())
    }
}
