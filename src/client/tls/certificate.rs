//! What one certificate says about itself: when it is valid, and for which hosts. No I/O.

use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use openssl::asn1::Asn1Time;
use openssl::nid::Nid;
use openssl::x509::{GeneralNameRef, X509, X509Ref, X509VerifyResult};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

/// The number of certificates that [`parse`] caches.
const CACHED_MAX: usize = 16;

/// The certificates that were used last, with their encodings; the most recent first.
static CACHE: Mutex<VecDeque<(Vec<u8>, X509)>> = Mutex::new(VecDeque::new());

/// Decodes a certificate, with an LRU cache. Decoding takes OpenSSL longer than verifying a
/// signature, a handshake needs the peer's certificate twice, and many peers send the same CA.
/// Validation is not cached: each handshake makes all checks.
pub(super) fn parse(certificate: &CertificateDer<'_>) -> Result<X509, CertificateError> {
    let cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut recent = cache();
    let place = recent.iter().position(|(encoded, _)| encoded[..] == certificate[..]);
    if let Some((encoded, parsed)) = place.and_then(|place| recent.remove(place)) {
        recent.push_front((encoded, parsed.clone()));
        return Ok(parsed);
    }
    drop(recent);
    let parsed = X509::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let mut recent = cache();
    recent.truncate(CACHED_MAX - 1);
    recent.push_front((certificate.to_vec(), parsed.clone()));
    Ok(parsed)
}

/// Checks that a certificate is valid at the time `now`.
pub fn check_dates(
    certificate: &CertificateDer<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    check_parsed_dates(&*parse(certificate)?, now)
}

pub(super) fn check_parsed_dates(
    certificate: &X509Ref,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = Asn1Time::from_unix(now.as_secs().try_into().unwrap_or_default());
    let compare = |limit| {
        let order = now.as_ref().ok().and_then(|now| now.compare(limit).ok());
        order.ok_or(CertificateError::BadEncoding)
    };
    if compare(certificate.not_before())?.is_lt() {
        return Err(CertificateError::NotValidYet);
    }
    if compare(certificate.not_after())?.is_gt() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Returns when the first certificate of a key store's chain expires, in seconds since 1970. The
/// dates of a self-signed authority in it do not count.
pub fn expiry(chain: &[CertificateDer<'_>]) -> Option<i64> {
    let epoch = Asn1Time::from_unix(0).ok()?;
    let parsed = chain.iter().map_while(|der| parse(der).ok()).enumerate();
    let counted = parsed.filter(|(index, certificate)| {
        *index == 0 || certificate.issued(certificate) != X509VerifyResult::OK
    });
    let spans = counted.filter_map(|(_, certificate)| epoch.diff(certificate.not_after()).ok());
    spans.map(|span| i64::from(span.days) * 86_400 + i64::from(span.secs)).min()
}

/// Returns the time for which a certificate was issued. Its validity may begin an hour early, for
/// clocks that are behind.
pub fn lifetime(certificate: &CertificateDer<'_>) -> Option<Duration> {
    let span = parse(certificate).ok().and_then(|it| it.not_before().diff(it.not_after()).ok())?;
    let seconds = u64::try_from(i64::from(span.days) * 86_400 + i64::from(span.secs)).ok()?;
    Some(Duration::from_secs(seconds.checked_sub(3600).unwrap_or(seconds)))
}

/// The longest lifetime of a certificate whose expiry is meant to end access.
pub const SHORT_LIVED_MAX: Duration = Duration::from_hours(24);

/// Returns whether a certificate was issued for a day or less.
pub(crate) fn is_short_lived(certificate: &CertificateDer<'_>) -> bool {
    lifetime(certificate).is_some_and(|lifetime| lifetime <= SHORT_LIVED_MAX)
}

/// Checks that a certificate is for `host`. The error lists the hosts in the certificate.
pub fn check_host(
    certificate: &CertificateDer<'_>,
    host: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let hosts = hosts(&*parse(certificate)?);
    if hosts.iter().any(|name| name.matches(host)) {
        return Ok(());
    }
    let presented = hosts.iter().map(Host::to_string).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
}

/// Like ZooKeeper, uses the common name only if no `subjectAltName` is a host.
fn hosts(certificate: &X509Ref) -> Vec<Host> {
    match alternative_hosts(certificate) {
        none if none.is_empty() => Vec::from_iter(common_name(certificate)),
        hosts => hosts,
    }
}

pub(super) fn alternative_hosts(certificate: &X509Ref) -> Vec<Host> {
    let names = certificate.subject_alt_names();
    names.iter().flatten().filter_map(Host::of_alternative_name).collect()
}

/// Returns the last common name.
pub(super) fn common_name(certificate: &X509Ref) -> Option<Host> {
    let entry = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).last()?;
    entry.data().to_string().ok().map(Host::of_common_name)
}

pub(super) enum Host {
    /// Its first label may be `*`.
    Name(String),
    Address(IpAddr),
}

impl Host {
    fn of_common_name(name: String) -> Host {
        name.parse().map_or(Host::Name(name), Host::Address)
    }

    fn of_alternative_name(name: &GeneralNameRef) -> Option<Host> {
        if let Some(name) = name.dnsname() {
            return Some(Host::Name(name.into()));
        }
        let bytes = name.ipaddress()?;
        let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(Host::Address)
    }

    fn matches(&self, host: &ServerName<'_>) -> bool {
        match (self, host) {
            (Host::Address(own), ServerName::IpAddress(host)) => *own == IpAddr::from(*host),
            (Host::Name(own), ServerName::DnsName(host)) => match own.strip_prefix("*.") {
                // The wildcard stands for one label, and not for one of a top-level domain.
                Some(domain) => host.as_ref().split_once('.').is_some_and(|(_, rest)| {
                    domain.contains('.') && rest.eq_ignore_ascii_case(domain)
                }),
                None => own.eq_ignore_ascii_case(host.as_ref()),
            },
            _ => false,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Name(name) => f.write_str(name),
            Host::Address(address) => address.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn remembered_certificates_are_limited_and_found_by_their_whole_encoding() {
        let key = KeyPair::generate().unwrap();
        for number in 0..2 * CACHED_MAX {
            let params = CertificateParams::new([format!("zoo{number}")]).unwrap();
            let mut encoded = params.self_signed(&key).unwrap().der().to_vec();
            for flipped in [0, 0, 1] {
                *encoded.last_mut().unwrap() ^= flipped;
                assert_eq!(parse(&encoded[..].into()).unwrap().to_der().unwrap(), encoded);
            }
        }
        assert_eq!(CACHE.lock().unwrap().len(), CACHED_MAX);
    }

    #[test]
    fn a_certificate_for_a_day_is_short_lived_in_spite_of_its_backdating() {
        let is_short = |seconds| {
            let mut params = CertificateParams::default();
            params.not_after = params.not_before + std::time::Duration::from_secs(seconds);
            is_short_lived(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        let verdicts = [60, 25 * 3600, 25 * 3600 + 1, 3650 * 86_400].map(is_short);
        assert_eq!(verdicts, [true, true, false, false]);
    }

    #[test]
    fn the_common_name_counts_only_without_alternative_names() {
        let no_names: &[&str] = &[];
        for (common_name, names, host, is_accepted) in [
            ("zoo1", no_names, "ZOO1", true),
            ("zoo1", no_names, "zoo2", false),
            ("zoo1\0.evil.example", no_names, "zoo1", false),
            ("10.0.0.1", no_names, "10.0.0.1", true),
            ("*.0.0.1", no_names, "10.0.0.1", false),
            ("0:0::1", no_names, "::1", true),
            ("*.zk.example", no_names, "a.zk.example", true),
            ("zoo1", &["zoo2"], "zoo1", false),
            ("zoo1", &["10.0.0.1"], "zoo1", false),
            ("x", &["zoo1", "10.0.0.1", "::1"], "::1", true),
            ("x", &["zoo1", "10.0.0.1", "::1"], "10.0.0.2", false),
            ("x", &["*.zk.example"], "a.b.zk.example", false),
            ("x", &["*.zk.example"], "zk.example", false),
            ("x", &["*.example"], "zk.example", false),
            ("x", &["zoo*.zk.example"], "zoo1.zk.example", false),
        ] {
            let all: Vec<String> = names.iter().map(ToString::to_string).collect();
            let mut params = CertificateParams::new(all).unwrap();
            params.distinguished_name.push(DnType::CommonName, common_name);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let checked = check_host(certificate.der(), &host.try_into().unwrap());
            assert_eq!(checked.is_ok(), is_accepted, "{common_name:?} {names:?} {host}");
        }
    }
}
