//! Authentication settings under construction. They depend on each other, so `finish` decides once
//! all keys are known.

use std::path::PathBuf;

use znodefs_core::scheme::SchemeSet;

use crate::config::ServerConfig;
use crate::config::sasl::{PrincipalForm, SaslConfig};

/// The values read so far.
pub(super) struct AuthenticationDraft {
    pub(super) digest_enabled: bool,
    /// The schemes of `authProvider.*`.
    pub(super) providers: SchemeSet,
    pub(super) enforced: bool,
    pub(super) required: Vec<String>,
    pub(super) requires_sasl: bool,
    /// The scheme of `requireClientAuthScheme`.
    pub(super) required_alone: Option<String>,
    /// The JAAS file and the line that sets it.
    pub(super) jaas: Option<(PathBuf, String)>,
    pub(super) section: String,
    pub(super) super_password: Option<String>,
    pub(super) principal: PrincipalForm,
}

impl Default for AuthenticationDraft {
    fn default() -> AuthenticationDraft {
        AuthenticationDraft {
            digest_enabled: true,
            providers: SchemeSet::EMPTY,
            enforced: false,
            required: Vec::new(),
            requires_sasl: false,
            required_alone: None,
            jaas: None,
            section: "Server".into(),
            super_password: None,
            principal: PrincipalForm::default(),
        }
    }
}

impl AuthenticationDraft {
    /// Enables a scheme that another setting implies.
    pub(super) fn enable(&mut self, scheme: &str) {
        self.providers = self.providers.with(scheme);
    }

    /// Completes the settings; the error names the key.
    pub(super) fn finish(self, config: &mut ServerConfig) -> Result<(), (&'static str, String)> {
        let settings = &mut config.authentication;
        if !self.digest_enabled {
            settings.schemes = settings.schemes.without("digest");
        }
        settings.schemes = settings.schemes.union(self.providers);
        match self.jaas {
            Some((file, named_by)) => {
                settings.schemes = settings.schemes.with("sasl");
                config.sasl = Some(SaslConfig {
                    file,
                    named_by,
                    section: self.section,
                    super_password: self.super_password,
                    principal: self.principal,
                });
            }
            None if settings.schemes.contains("sasl") => {
                let hint = "missing key: SASL needs a file with the users (for ZooKeeper, this is an \
                            option of the JVM)";
                return Err(("java.security.auth.login.config", hint.into()));
            }
            None => {}
        }
        let (key, names) = match self.required_alone {
            _ if self.requires_sasl => ("sessionRequireClientSASLAuth", vec!["sasl".into()]),
            Some(scheme) => ("requireClientAuthScheme", vec![scheme]),
            None if self.enforced => ("enforce.auth.schemes", self.required),
            None => return Ok(()),
        };
        if names.is_empty() {
            let hint = "add the schemes with which clients may log in, such as digest";
            return Err((key, hint.into()));
        }
        let mut required = SchemeSet::EMPTY;
        for scheme in &names {
            if !settings.schemes.contains(scheme) {
                let hint = match scheme.as_str() {
                    "sasl" => ": add java.security.auth.login.config=FILE",
                    _ => "",
                };
                return Err((key, format!("the scheme '{scheme}' is not enabled{hint}")));
            }
            required = required.with(scheme);
        }
        settings.required = Some(required);
        Ok(())
    }
}
