//! The IDs of the scheme `digest`: a user name and a hash of the password. No I/O.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha1::Sha1;
use sha2::digest::Digest;
use sha2::{Sha224, Sha256, Sha384, Sha512};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};

/// The hash in the IDs of an ensemble (`DigestAuthenticationProvider.digestAlg`).
#[derive(Clone, Copy)]
pub struct DigestAlgorithm {
    /// The name as in Java.
    name: &'static str,
    hash: fn(&[u8]) -> Vec<u8>,
}

fn hash<D: Digest>(text: &[u8]) -> Vec<u8> {
    D::digest(text).to_vec()
}

const SHA1: DigestAlgorithm = DigestAlgorithm { name: "SHA1", hash: hash::<Sha1> };

static ALGORITHMS: &[DigestAlgorithm] = &[
    SHA1,
    DigestAlgorithm { name: "SHA-224", hash: hash::<Sha224> },
    DigestAlgorithm { name: "SHA-256", hash: hash::<Sha256> },
    DigestAlgorithm { name: "SHA-384", hash: hash::<Sha384> },
    DigestAlgorithm { name: "SHA-512", hash: hash::<Sha512> },
    DigestAlgorithm { name: "SHA3-224", hash: hash::<Sha3_224> },
    DigestAlgorithm { name: "SHA3-256", hash: hash::<Sha3_256> },
    DigestAlgorithm { name: "SHA3-384", hash: hash::<Sha3_384> },
    DigestAlgorithm { name: "SHA3-512", hash: hash::<Sha3_512> },
];

impl DigestAlgorithm {
    /// Returns the ID for `user:password`: `user:base64(hash("user:password"))`.
    pub fn id(self, user_and_password: &str) -> String {
        let user = user_and_password.split_once(':').map_or(user_and_password, |(user, _)| user);
        let hash = (self.hash)(user_and_password.as_bytes());
        format!("{user}:{}", BASE64.encode(hash))
    }

    /// Returns every algorithm that servers may use.
    pub fn all() -> impl Iterator<Item = DigestAlgorithm> {
        ALGORITHMS.iter().copied()
    }
}

/// Returns whether `id` is `USER:HASH` with the hash of some algorithm, including Java's MD5.
pub(crate) fn has_hash(id: &str) -> bool {
    let hash = id.split_once(':').and_then(|(_, hash)| BASE64.decode(hash).ok());
    hash.is_some_and(|hash| [16, 20, 28, 32, 48, 64].contains(&hash.len()))
}

impl PartialEq for DigestAlgorithm {
    fn eq(&self, other: &DigestAlgorithm) -> bool {
        self.name == other.name
    }
}

impl Eq for DigestAlgorithm {}

impl Default for DigestAlgorithm {
    fn default() -> DigestAlgorithm {
        SHA1
    }
}

impl fmt::Debug for DigestAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl FromStr for DigestAlgorithm {
    type Err = String;

    /// Ignores case and hyphens, since Java also accepts `SHA-1` and `sha-256`.
    fn from_str(text: &str) -> Result<DigestAlgorithm, String> {
        let bare = |name: &str| name.replace('-', "").to_ascii_uppercase();
        let wanted = bare(text);
        ALGORITHMS.iter().find(|known| bare(known.name) == wanted).copied().ok_or_else(|| {
            let names: Vec<_> = ALGORITHMS.iter().map(|known| known.name).collect();
            format!("expected one of {}", names.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values that ZooKeeper's own tests expect.
    #[test]
    fn ids_are_those_of_zookeeper() {
        for (name, id) in [
            ("SHA1", "super:D/InIHSb7yEEbrWz8b9l71RjZJU="),
            ("SHA-256", "super:wjySwxg860UATFtciuZ1lpzrCHrPeov6SPu/ZD56uig="),
            ("sha3-256", "super:cRy/KPYuDpW/dtsepniTMpuiuupnWgdU9txltIfv3hA="),
        ] {
            let algorithm: DigestAlgorithm = name.parse().unwrap();
            assert_eq!(algorithm.id("super:test"), id, "{name}");
        }
    }

    #[test]
    fn names_are_those_of_java() {
        let name = |text: &str| text.parse().map(|found: DigestAlgorithm| found.name);
        assert_eq!((name("SHA-1"), name("sha-512")), (Ok("SHA1"), Ok("SHA-512")));
        assert!(name("RipeMD160").unwrap_err().contains("SHA3-512"));
    }
}
