//! Versions and cipher suites of TLS, under the names that Java has for them. No I/O.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};
use znodefs_client::tls::provider;

/// The accepted versions and cipher suites.
#[derive(Clone, Debug)]
pub struct TlsProtocols {
    /// Versions by `protocol`.
    versions: Vec<&'static SupportedProtocolVersion>,
    /// Versions by `enabledProtocols`, which takes precedence.
    enabled_versions: Option<Vec<&'static SupportedProtocolVersion>>,
    cipher_suites: Vec<SupportedCipherSuite>,
}

impl Default for TlsProtocols {
    fn default() -> TlsProtocols {
        TlsProtocols {
            versions: vec![&TLS13, &TLS12],
            enabled_versions: None,
            cipher_suites: provider().cipher_suites,
        }
    }
}

impl TlsProtocols {
    /// Applies a key without its prefix; returns `false` for an unknown key.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<bool, String> {
        match key {
            "protocol" => self.versions = versions_up_to(value)?,
            "enabledProtocols" | "ciphersuites" if value.is_empty() => {}
            "enabledProtocols" => self.enabled_versions = Some(enabled_versions(value)?),
            "ciphersuites" => self.cipher_suites = cipher_suites(value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the accepted versions.
    pub fn versions(&self) -> &[&'static SupportedProtocolVersion] {
        self.enabled_versions.as_ref().unwrap_or(&self.versions)
    }

    /// Returns a provider with only the accepted cipher suites.
    pub fn provider(&self) -> Arc<CryptoProvider> {
        let cipher_suites = self.cipher_suites.clone();
        Arc::new(CryptoProvider { cipher_suites, ..provider() })
    }
}

fn version(name: &str) -> Option<&'static SupportedProtocolVersion> {
    match name {
        "TLSv1.3" => Some(&TLS13),
        "TLSv1.2" => Some(&TLS12),
        _ => None,
    }
}

/// Returns the versions that Java enables for a protocol.
fn versions_up_to(protocol: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    match protocol {
        "" | "TLS" | "TLSv1.3" => Ok(vec![&TLS13, &TLS12]),
        "TLSv1.2" => Ok(vec![&TLS12]),
        _ => Err("expected TLSv1.3 or TLSv1.2; older versions are insecure".into()),
    }
}

/// Ignores older versions in the list, which only makes it more secure.
fn enabled_versions(list: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let versions: Vec<_> = list.split(',').filter_map(|name| version(name.trim())).collect();
    if versions.is_empty() {
        Err("expected TLSv1.3, TLSv1.2 or both; older versions are insecure".into())
    } else {
        Ok(versions)
    }
}

/// Ignores unknown suites, like Java's list of what it would accept.
fn cipher_suites(list: &str) -> Result<Vec<SupportedCipherSuite>, String> {
    // rustls marks the suites of TLS 1.3.
    let name_of =
        |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1);
    let names: Vec<&str> = list.split(',').map(str::trim).collect();
    let all = provider().cipher_suites;
    let known = all.iter().filter(|suite| names.contains(&name_of(suite).as_str()));
    let known: Vec<SupportedCipherSuite> = known.copied().collect();
    if known.is_empty() {
        let all: Vec<String> = all.iter().map(name_of).collect();
        Err(format!("expected some of {}", all.join(", ")))
    } else {
        Ok(known)
    }
}
