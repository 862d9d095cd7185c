//! Authentication of connections: `auth` requests, the superuser, and the delay after wrong
//! passwords. `scheme` has the list of schemes. No I/O.
//!
//! All secrets must be compared with [`is_same_secret`], which takes constant time.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

use parking_lot::Mutex;
use znodefs_wire::role::rule::{GROUP_SCHEME, Group};
use znodefs_wire::role::{self, Role};
use znodefs_wire::{DigestAlgorithm, ErrorCode};

use crate::scheme::{SchemeSet, is_same_secret};
use crate::txn::Identity;

/// Returns the identity for an address, which every connection has.
pub fn ip_identity(address: IpAddr) -> Identity {
    Identity { scheme: "ip".into(), id: address.to_canonical().to_string() }
}

/// Returns the identities of a client whose certificate has this role.
pub fn role_identities(role: Role) -> Vec<Identity> {
    let mut identities =
        vec![Identity { scheme: role::SCHEME.into(), id: role.in_acls().name().into() }];
    identities.extend(role.is_superuser().then(Identity::superuser));
    identities
}

/// Returns the identity that marks a service.
pub fn service_identity(name: &str) -> Identity {
    Identity { scheme: role::SERVICE_SCHEME.into(), id: name.into() }
}

/// Returns the identity of a client whose certificate has this group.
pub fn group_identity(group: &Group) -> Identity {
    Identity { scheme: GROUP_SCHEME.into(), id: group.as_str().into() }
}

/// How clients prove who they are.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationSettings {
    /// The schemes that clients and ACLs may use.
    pub schemes: SchemeSet,
    /// The hash in `digest` IDs (`DigestAuthenticationProvider.digestAlg`).
    pub digest_algorithm: DigestAlgorithm,
    /// The superuser's `digest` ID (`DigestAuthenticationProvider.superDigest`).
    pub super_digest: Option<String>,
    /// The subject of the superuser's certificate (`X509AuthenticationProvider.superUser`).
    pub super_certificate: Option<String>,
    /// The names that a client may give the ensemble; empty accepts all (`ensembleAuthName`).
    pub ensemble_names: Vec<String>,
    /// The schemes of which a client must use one before it sends requests; `None` admits every
    /// client (`enforce.auth.schemes`).
    pub required: Option<SchemeSet>,
    /// The SASL users who are superusers (`superUser`).
    pub sasl_superusers: Vec<String>,
    /// Whether clients whose SASL login failed are served like others (`allowSaslFailedClients`).
    pub allow_failed_sasl: bool,
}

/// The reason to reject an `auth` request and to close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The client gets an error and gives up.
    Failed(ErrorCode),
    /// The client gets no reply and tries another server, since it looks for another ensemble.
    OtherEnsemble,
}

impl AuthenticationSettings {
    /// Returns the `digest` ID of a credential `USER:PASSWORD`.
    fn digest_id(&self, credential: &[u8]) -> String {
        self.digest_algorithm.id(&String::from_utf8_lossy(credential))
    }

    /// Returns whether a credential `USER:PASSWORD` is that of the superuser.
    pub fn is_superuser(&self, credential: &[u8]) -> bool {
        let id = self.digest_id(credential);
        self.super_digest.as_ref().is_some_and(|expected| is_same_secret(expected, &id))
    }

    /// Returns whether a credential `USER:PASSWORD` contains the name of the superuser, with any
    /// password.
    pub fn names_superuser(&self, credential: &[u8]) -> bool {
        let user = credential.split(|byte| *byte == b':').next().unwrap_or_default();
        let superuser = self.super_digest.as_ref().and_then(|digest| digest.split(':').next());
        superuser.map(str::as_bytes) == Some(user)
    }

    /// Returns the identities that an `auth` request adds. Every `digest` credential is accepted,
    /// because only ACLs give it a meaning.
    pub fn authenticate(
        &self,
        scheme: &str,
        credential: &[u8],
        peer: IpAddr,
    ) -> Result<Vec<Identity>, Rejection> {
        match scheme {
            _ if !self.schemes.contains(scheme) => Err(Rejection::Failed(ErrorCode::AuthFailed)),
            "ip" => Ok(vec![ip_identity(peer)]),
            "digest" => {
                let mut identities = Vec::with_capacity(2);
                if self.is_superuser(credential) {
                    identities.push(Identity::superuser());
                }
                let id = self.digest_id(credential);
                identities.push(Identity { scheme: "digest".into(), id });
                Ok(identities)
            }
            "ensemble" => {
                let is_ours = |name: &String| name.as_bytes() == credential;
                match self.ensemble_names.as_slice() {
                    names if credential.is_empty() || names.is_empty() => Ok(Vec::new()),
                    names if names.iter().any(is_ours) => Ok(Vec::new()),
                    _ => Err(Rejection::OtherEnsemble),
                }
            }
            // Clients prove these in other ways.
            _ => Err(Rejection::Failed(ErrorCode::AuthFailed)),
        }
    }

    /// Returns the identities of a SASL user.
    pub fn sasl_identities(&self, user: String) -> Vec<Identity> {
        let is_superuser = self.sasl_superusers.contains(&user);
        let mut identities = vec![Identity { scheme: "sasl".into(), id: user }];
        identities.extend(is_superuser.then(Identity::superuser));
        identities
    }

    /// Returns the identities of a client whose certificate has this subject.
    pub fn certificate_identities(&self, subject: String) -> Vec<Identity> {
        let is_superuser = self.super_certificate.as_ref() == Some(&subject);
        let mut identities = vec![Identity { scheme: "x509".into(), id: subject }];
        identities.extend(is_superuser.then(Identity::superuser));
        identities
    }

    /// Returns whether the roles in certificates apply, and keys can be revoked (`ssl.roles`).
    pub fn has_roles(&self) -> bool {
        self.schemes.contains(role::SCHEME)
    }

    /// Returns whether clients must log in with SASL.
    pub fn requires_sasl(&self) -> bool {
        self.required.is_some_and(|required| required.contains("sasl"))
    }

    /// Returns whether a client with these identities may send requests.
    pub fn admits(&self, identities: &[Identity]) -> bool {
        let Some(required) = self.required else { return true };
        identities.iter().any(|identity| required.contains(&identity.scheme))
    }
}

/// The delay after the first failed attempt, which doubles with each further one.
const DELAY_MIN_MS: u64 = 100;
/// The longest delay, short enough for a superuser who shares an address with an attacker.
const DELAY_MAX_MS: u64 = 2_000;
/// The time without a failure after which an address is removed.
const FAILURE_EXPIRY_MS: u64 = 60_000;
/// The largest number of addresses. The one whose last failure is the oldest is removed first.
const ADDRESSES_MAX: usize = 1024;

/// Counts wrong passwords by address, and delays further attempts from there.
#[derive(Debug, Default)]
pub struct FailedAttempts {
    by_address: Mutex<HashMap<IpAddr, Failures>>,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last_ms: u64,
}

impl FailedAttempts {
    /// Returns the delay before an attempt from `peer` is checked. Correct passwords are delayed
    /// too, because a quick answer would reveal them.
    pub fn delay_ms(&self, peer: IpAddr, now_ms: u64) -> u64 {
        match self.by_address.lock().get(&network(peer)) {
            Some(failures) if now_ms.saturating_sub(failures.last_ms) < FAILURE_EXPIRY_MS => {
                let doublings = (failures.count - 1).min(16);
                (DELAY_MIN_MS << doublings).min(DELAY_MAX_MS)
            }
            _ => 0,
        }
    }

    /// Notes a failed attempt.
    pub fn note(&self, peer: IpAddr, now_ms: u64) {
        let mut by_address = self.by_address.lock();
        let address = network(peer);
        if !by_address.contains_key(&address) && by_address.len() >= ADDRESSES_MAX {
            let oldest = by_address.iter().min_by_key(|(_, failures)| failures.last_ms);
            if let Some(oldest) = oldest.map(|(address, _)| *address) {
                by_address.remove(&oldest);
            }
        }
        let failures = by_address.entry(address).or_insert(Failures { count: 0, last_ms: now_ms });
        if now_ms.saturating_sub(failures.last_ms) >= FAILURE_EXPIRY_MS {
            failures.count = 0;
        }
        *failures = Failures { count: failures.count.saturating_add(1), last_ms: now_ms };
    }
}

/// Returns the /64 network of an IPv6 address, since a host can use any address in it.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn with_superuser(digest: &str) -> AuthenticationSettings {
        AuthenticationSettings { super_digest: Some(digest.into()), ..Default::default() }
    }

    #[test]
    fn the_configured_digest_is_the_superuser() {
        let settings = with_superuser("super:D/InIHSb7yEEbrWz8b9l71RjZJU=");
        let proved = settings.authenticate("digest", b"super:test", PEER).unwrap();
        assert_eq!(proved[0].scheme, "super");
        assert_eq!(proved[1].id, "super:D/InIHSb7yEEbrWz8b9l71RjZJU=");
        let proved = settings.authenticate("digest", b"super:wrong", PEER).unwrap();
        assert_eq!(proved.len(), 1);
        assert!(settings.names_superuser(b"super:wrong"));
        assert!(!settings.names_superuser(b"bob:test"));
        let defaults = AuthenticationSettings::default();
        assert_eq!(defaults.authenticate("digest", b"super:test", PEER).unwrap().len(), 1);
        assert!(!defaults.names_superuser(b"super:test"));
    }

    #[test]
    fn digests_use_the_configured_hash() {
        let mut settings = with_superuser("super:wjySwxg860UATFtciuZ1lpzrCHrPeov6SPu/ZD56uig=");
        assert!(!settings.is_superuser(b"super:test"));
        settings.digest_algorithm = "SHA-256".parse().unwrap();
        assert!(settings.is_superuser(b"super:test"));
        let proved = settings.authenticate("digest", b"super:test", PEER).unwrap();
        assert_eq!(Some(&proved[1].id), settings.super_digest.as_ref());
    }

    #[test]
    fn a_client_of_another_ensemble_is_sent_away_without_a_reply() {
        let mut settings = AuthenticationSettings::default();
        let name = |settings: &AuthenticationSettings, name: &str| {
            settings.authenticate("ensemble", name.as_bytes(), PEER)
        };
        assert_eq!(name(&settings, "a"), Err(Rejection::Failed(ErrorCode::AuthFailed)));
        settings.schemes = settings.schemes.with("ensemble");
        assert_eq!(name(&settings, "a"), Ok(vec![]));
        settings.ensemble_names = vec!["a".into(), "b".into()];
        assert_eq!((name(&settings, "b"), name(&settings, "")), (Ok(vec![]), Ok(vec![])));
        assert_eq!(name(&settings, "c"), Err(Rejection::OtherEnsemble));
    }

    #[test]
    fn clients_without_a_required_scheme_are_not_admitted() {
        let mut settings = AuthenticationSettings::default();
        let address = ip_identity(PEER);
        assert!(settings.admits(std::slice::from_ref(&address)));
        settings.required = Some(SchemeSet::EMPTY.with("sasl").with("digest"));
        assert!(!settings.admits(std::slice::from_ref(&address)));
        assert!(settings.admits(&[address, Identity { scheme: "sasl".into(), id: "bob".into() }]));
    }

    #[test]
    fn failed_attempts_delay_only_their_address_for_a_minute() {
        let attempts = FailedAttempts::default();
        let other: IpAddr = "10.0.0.2".parse().unwrap();
        assert_eq!(attempts.delay_ms(PEER, 0), 0);
        let delays: Vec<u64> = (0..8)
            .map(|now_ms| {
                attempts.note(PEER, now_ms);
                attempts.delay_ms(PEER, now_ms)
            })
            .collect();
        assert_eq!(delays, [100, 200, 400, 800, 1600, 2000, 2000, 2000]);
        assert_eq!(attempts.delay_ms(other, 8), 0);
        assert_eq!(attempts.delay_ms(PEER, 7 + FAILURE_EXPIRY_MS), 0);
        attempts.note(PEER, 7 + FAILURE_EXPIRY_MS);
        assert_eq!(attempts.delay_ms(PEER, 7 + FAILURE_EXPIRY_MS), 100);
    }

    #[test]
    fn the_number_of_addresses_is_limited_and_an_ipv6_network_counts_once() {
        let attempts = FailedAttempts::default();
        for number in 0..10_000u32 {
            attempts.note(Ipv4Addr::from(number).into(), u64::from(number));
        }
        assert_eq!(attempts.by_address.lock().len(), ADDRESSES_MAX);
        attempts.note("2001:db8::1".parse().unwrap(), 20_000);
        assert_eq!(attempts.delay_ms("2001:db8::ffff:1".parse().unwrap(), 20_000), 100);
        attempts.note("::ffff:10.0.0.9".parse().unwrap(), 20_000);
        assert_eq!(attempts.delay_ms("10.0.0.9".parse().unwrap(), 20_000), 100);
    }

    #[test]
    fn schemes_without_a_credential_fail() {
        let settings = AuthenticationSettings::default();
        for scheme in ["world", "sasl", "x509", "auth", ""] {
            let failed = settings.authenticate(scheme, b"a:b", PEER).unwrap_err();
            assert_eq!(failed, Rejection::Failed(ErrorCode::AuthFailed));
        }
    }
}
