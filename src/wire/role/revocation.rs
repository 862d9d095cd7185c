//! The certificate revocation list: the children of [`REVOKED_PATH`](super::REVOKED_PATH). No I/O.
//!
//! A child's name is the ID of a key, or `SUBJECT;GENERATION`. The *generation* is a number in each
//! certificate. The second form revokes all certificates of a host with a lower one, even those
//! that the administrator has no record of. A host that is added again gets the generation in that
//! entry, so the order of revocation and reissue does not depend on clocks.
//!
//! Another CA may give the same name to another host, for example after a backup was restored into
//! its ensemble. So the data of such a child can name the issuer to which it applies.

use std::collections::{HashMap, HashSet};
use std::fmt;

/// The file in a dataDir with further revocations, one on each line. They apply in addition to
/// those in the tree.
pub const FILE_NAME: &str = "revoked";

const URI_PREFIX: &str = "znodefs:generation:";
const ISSUER_PREFIX: &str = "issuer=";

/// Returns the URI for the `subjectAltName` of a certificate. Without one, its generation is 0.
pub fn generation_uri(generation: u64) -> String {
    format!("{URI_PREFIX}{generation}")
}

/// Returns the generation in a [`generation_uri`].
pub fn generation_from_uri(uri: &str) -> Option<u64> {
    uri.strip_prefix(URI_PREFIX)?.parse().ok()
}

/// Returns the entry that bars the certificates of a subject below a generation.
pub fn subject_entry(subject: &str, generation: u64) -> String {
    format!("{subject};{generation}")
}

/// Returns the data of an entry that bars only the certificates of this issuer.
pub fn entry_data(host: &str, issuer: &str) -> String {
    format!("{host}\n{ISSUER_PREFIX}{issuer}\n")
}

/// Returns the issuer in [`entry_data`].
pub fn issuer_in(data: &[u8]) -> Option<&str> {
    str::from_utf8(data).ok()?.lines().find_map(|line| line.strip_prefix(ISSUER_PREFIX))
}

/// The fields of a certificate that revocations are matched against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocable {
    key_id: String,
    subject: String,
    generation: u64,
    issuer: Option<String>,
    expiry: Option<i64>,
}

impl Revocable {
    /// Creates the record. The subject has the form of ACLs, such as `CN=web1`.
    pub fn new(key_id: String, subject: String, generation: u64) -> Revocable {
        Revocable { key_id, subject, generation, issuer: None, expiry: None }
    }

    /// Adds the issuer, in the form of the subject, and the [`expiry`](Self::expiry).
    pub fn issued(self, issuer: Option<String>, expiry: Option<i64>) -> Revocable {
        Revocable { issuer, expiry, ..self }
    }

    /// Returns the last second since 1970 in which the certificate is valid.
    pub fn expiry(&self) -> Option<i64> {
        self.expiry
    }

    /// Returns the subject.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// Returns the issuer.
    pub fn issuer(&self) -> Option<&str> {
        self.issuer.as_deref()
    }

    /// Returns the generation.
    pub fn generation(&self) -> u64 {
        self.generation
    }
}

impl fmt::Display for Revocable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key_id)
    }
}

/// A revocation list: revoked keys, and the lowest valid generation of each revoked subject.
#[derive(Clone, Debug, Default)]
pub struct Revoked {
    keys: HashSet<String>,
    /// By subject and issuer. An entry without an issuer applies to all.
    generations: HashMap<String, HashMap<Option<String>, u64>>,
}

impl Revoked {
    /// Adds an entry. If it names a subject, it bars only the certificates of `issuer`.
    pub fn insert(&mut self, entry: &str, issuer: Option<&str>) {
        match entry.rsplit_once(';').map(|(subject, number)| (subject, number.parse())) {
            Some((subject, Ok(generation))) => {
                let by_issuer = self.generations.entry(subject.into()).or_default();
                let known = by_issuer.entry(issuer.map(String::from)).or_default();
                *known = u64::max(*known, generation);
            }
            _ => drop(self.keys.insert(entry.into())),
        }
    }

    /// Returns whether a certificate is revoked.
    pub fn bars(&self, certificate: &Revocable) -> bool {
        let applies = |(issuer, generation): (&Option<String>, &u64)| {
            let issuers = issuer.as_ref().zip(certificate.issuer.as_ref());
            certificate.generation < *generation
                && issuers.is_none_or(|(listed, own)| listed == own)
        };
        self.keys.contains(&certificate.key_id)
            || self.generations.get(&certificate.subject).into_iter().flatten().any(applies)
    }

    /// Returns the barred subjects, each with its first generation that is admitted.
    pub fn generations(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.generations.iter();
        all.filter_map(|(subject, by_issuer)| Some((subject.as_str(), *by_issuer.values().max()?)))
    }
}

impl<'a> FromIterator<&'a str> for Revoked {
    fn from_iter<T: IntoIterator<Item = &'a str>>(entries: T) -> Revoked {
        let mut revoked = Revoked::default();
        for entry in entries {
            revoked.insert(entry, None);
        }
        revoked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_is_barred_below_its_highest_generation_and_a_key_for_good() {
        let revoked = Revoked::from_iter(["CN=a;7", "CN=a;3", "stolen"]);
        let bars = |key: &str, subject: &str, generation| {
            revoked.bars(&Revocable::new(key.into(), subject.into(), generation))
        };
        assert!(bars("k", "CN=a", 0) && bars("k", "CN=a", 6) && bars("stolen", "CN=a", 7));
        assert!(!bars("k", "CN=a", 7) && !bars("k", "CN=ab", 0));
    }
}
