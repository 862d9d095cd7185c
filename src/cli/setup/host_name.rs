//! The name of a host, which is safe in file names, certificates, settings and commands. No I/O.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The limit of a certificate's common name.
const LENGTH_MAX: usize = 64;

/// A DNS name in lower case, or an IP address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct HostName(String);

impl HostName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the subject of the host's certificates.
    pub fn subject(&self) -> String {
        format!("CN={}", self.0)
    }

    pub fn address(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }

    /// Returns whether this is `other`. One of the two may lack the domain.
    pub fn matches(&self, other: &str) -> bool {
        let other = other.to_ascii_lowercase();
        let is_short_for = |short, long: &str| long.split('.').next() == Some(short);
        self.0 == other || is_short_for(&self.0, &other) || is_short_for(&other, &self.0)
    }
}

impl FromStr for HostName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<HostName, &'static str> {
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => Err("expected the address of one host"),
            Ok(address) => Ok(HostName(address.to_string())),
            Err(_) if text.len() > LENGTH_MAX => Err("a certificate allows at most 64 characters"),
            Err(_) => match znodefs_client::tls::server_name(text) {
                Some(name) => Ok(HostName(name.to_str().to_ascii_lowercase())),
                None => Err("expected one host name or IP address, without a user or a port"),
            },
        }
    }
}

impl TryFrom<String> for HostName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<HostName, &'static str> {
        text.parse()
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_one_spelling() {
        for (text, name) in [("ZK1.Example.", "zk1.example"), ("[0::1]", "::1"), ("a_b", "a_b")] {
            assert_eq!(text.parse::<HostName>().unwrap().as_str(), name);
        }
    }

    #[test]
    fn names_with_a_meaning_in_paths_settings_or_subjects_are_rejected() {
        for text in ["", "..", "a/b", "a\nb", "a,O=b", "-a", "*.a", "a:1", "r@a", "$(a)", "::"] {
            assert!(text.parse::<HostName>().is_err(), "{text}");
        }
    }

    #[test]
    fn different_domains_are_different_hosts() {
        let name: HostName = "web1.prod".parse().unwrap();
        assert!(name.matches("WEB1") && !name.matches("web1.test") && !name.matches("web10"));
    }
}
