//! What the children of [`REVOKED_PATH`](super::REVOKED_PATH) bar. No I/O.
//!
//! A child is the ID of a key, or `SUBJECT;GENERATION`. The second kind bars all certificates of a
//! host with a lower generation, also those whose keys the administrator's directory has forgotten.
//! A host that is added again gets that generation, so no clock decides which came first.

use std::collections::{HashMap, HashSet};
use std::fmt;

/// The file in a dataDir with more entries, one on each line. They hold whatever the tree has.
pub const FILE_NAME: &str = "revoked";

const URI_PREFIX: &str = "znodefs:generation:";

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

/// What revocations know a certificate by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocable {
    key_id: String,
    subject: String,
    generation: u64,
}

impl Revocable {
    /// Creates the record. The subject has the form of ACLs, such as `CN=web1`.
    pub fn new(key_id: String, subject: String, generation: u64) -> Revocable {
        Revocable { key_id, subject, generation }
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

/// A set of entries.
#[derive(Clone, Debug, Default)]
pub struct Revoked {
    keys: HashSet<String>,
    generations: HashMap<String, u64>,
}

impl Revoked {
    /// Returns whether a certificate is revoked.
    pub fn bars(&self, certificate: &Revocable) -> bool {
        self.keys.contains(&certificate.key_id)
            || self
                .generations
                .get(&certificate.subject)
                .is_some_and(|it| certificate.generation < *it)
    }

    /// Returns the barred subjects, each with its first generation that is admitted.
    pub fn generations(&self) -> impl Iterator<Item = (&str, u64)> {
        self.generations.iter().map(|(subject, generation)| (subject.as_str(), *generation))
    }
}

impl<'a> FromIterator<&'a str> for Revoked {
    fn from_iter<T: IntoIterator<Item = &'a str>>(entries: T) -> Revoked {
        let mut revoked = Revoked::default();
        for entry in entries {
            match entry.rsplit_once(';').map(|(subject, number)| (subject, number.parse())) {
                Some((subject, Ok(generation))) => {
                    let known = revoked.generations.entry(subject.into()).or_default();
                    *known = u64::max(*known, generation);
                }
                _ => drop(revoked.keys.insert(entry.into())),
            }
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
