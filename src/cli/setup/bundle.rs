//! A bundle: all that one host needs to join, as text that survives mail, Windows and a paste.
//! No I/O.
//!
//! Format 1 is Base64 between two marker lines. It encodes JSON, preceded by its SHA-256.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};
use znodefs_client::ConnectString;
use znodefs_wire::membership::{Member, member_lines, parse_members};

use super::authority::Identity;
use crate::cli::output::format_json;

const FORMAT: u32 = 1;
/// The format follows on the same line.
const BEGIN: &str = "-----BEGIN ZNODEFS BUNDLE FORMAT";
const DASHES: &str = "-----";
pub const END: &str = "-----END ZNODEFS BUNDLE-----";
const BYTES_PER_LINE: usize = 48;

const DAMAGED: &str = "the bundle was edited or damaged (copy it again)";

#[derive(Serialize, Deserialize)]
pub struct Bundle {
    /// The certificate of the authority, which also tells ensembles apart.
    pub authority: String,
    pub identity: Identity,
    /// The `myid` of a replica.
    pub server_id: Option<u8>,
    /// Includes the host itself if it is a replica, even before it has a vote.
    pub members: Members,
    pub client_port: u16,
    /// The certificate for the mounts of a superuser. Bundles of 0.3 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_mounts: Option<Identity>,
    /// For a replica: the entries that bar revoked hosts, also from a new or restored tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revocations: Option<Vec<String>>,
    /// Grows with each change of the members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members_version: Option<i64>,
    /// For a replica: its `maxTreeBytes`. Ensembles from before 0.5 have neither that nor quotas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree_bytes_max: Option<u64>,
    /// For a replica: whether `znode ensemble rebuild` has run, so that the ensemble has had a tree.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rebuilt: bool,
}

/// Stored as `server.N` lines.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Members(pub Vec<Member>);

impl Members {
    pub fn find(&self, server_id: Option<u8>) -> Option<&Member> {
        self.0.iter().find(|member| Some(member.server_id.byte()) == server_id)
    }

    pub fn servers(&self, client_port: u16) -> ConnectString {
        let addresses = self.0.iter().filter_map(|member| member.addresses.first());
        let servers = addresses.map(|(host, ..)| (host.clone(), client_port)).collect();
        ConnectString { servers, chroot: None }
    }
}

impl TryFrom<String> for Members {
    type Error = String;

    fn try_from(lines: String) -> Result<Members, String> {
        match parse_members(&lines)? {
            members if members.is_empty() => Err("no server.N line".into()),
            members => Ok(Members(members)),
        }
    }
}

impl From<Members> for String {
    fn from(members: Members) -> String {
        member_lines(&members.0)
    }
}

impl Bundle {
    pub fn encode(&self) -> String {
        let json = format_json(self);
        let bytes = [&sha256(json.as_bytes()), json.as_bytes()].concat();
        let lines = bytes.chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line) + "\n");
        format!("{BEGIN} {FORMAT}{DASHES}\n{}{END}\n", lines.collect::<String>())
    }

    /// Ignores white space, and text around the markers.
    pub fn decode(bytes: &[u8]) -> Result<Bundle, String> {
        let text = visible(&znodefs_client::text_file::decode(bytes));
        Bundle::parse(&text).map_err(|reason| match znodefs_client::text_file::check(&text) {
            Ok(()) => reason,
            Err(error) => format!("{reason}; the file has {error}"),
        })
    }

    fn parse(text: &str) -> Result<Bundle, String> {
        let (_, rest) = text
            .split_once(&visible(BEGIN))
            .ok_or("not a bundle, or its first line is missing (expected a file HOST.bundle)")?;
        if rest.contains(&visible(BEGIN)) {
            return Err("more than one bundle (give each host only its own)".into());
        }
        let (inside, _) =
            rest.split_once(&visible(END)).ok_or("the bundle is cut off (copy it again)")?;
        let (format, body) = inside.split_once(DASHES).ok_or(DAMAGED)?;
        if format.parse::<u32>().map_err(|_| DAMAGED)? != FORMAT {
            return Err(format!(
                "unsupported bundle format {format} (upgrade znodefs on this host)"
            ));
        }
        let bytes = STANDARD.decode(body).map_err(|_| DAMAGED)?;
        match bytes.split_first_chunk() {
            Some((digest, json)) if *digest == sha256(json) => {
                // The parser's message could quote the private key.
                serde_json::from_slice(json).map_err(|_| DAMAGED.into())
            }
            _ => Err(DAMAGED.into()),
        }
    }
}

fn visible(text: &str) -> String {
    text.replace(|letter: char| letter.is_whitespace() || "\u{200b}\u{feff}".contains(letter), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later versions must read it too. A remark stands in place of the private key.
    const SAMPLE: &str = include_str!("testdata/format-1.bundle");

    #[test]
    fn a_bundle_survives_windows_and_a_paste() {
        let windows = format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"));
        for bytes in [
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into_bytes(),
            SAMPLE.replace('\n', " ").into_bytes(),
            SAMPLE.replace('\n', " \n\n\t").replace(' ', "\u{a0}").into_bytes(),
            format!("$ cat zk1.bundle\n{}$ ", SAMPLE.trim()).into_bytes(),
        ] {
            assert_eq!(Bundle::decode(&bytes).unwrap().encode(), SAMPLE);
        }
    }

    #[test]
    fn invalid_bytes_are_an_error_only_between_the_markers() {
        let (head, tail) = SAMPLE.as_bytes().split_at(100);
        assert!(Bundle::decode(&[b"f\xfcr zk1\n", head, tail].concat()).is_ok());
        let error = Bundle::decode(&[head, b"\xa0", tail].concat()).err().unwrap();
        assert!(error.contains("invalid bytes for UTF-8"), "{error}");
    }

    #[test]
    fn every_cut_and_every_changed_character_is_rejected() {
        let bytes = SAMPLE.trim().as_bytes();
        for index in 0..bytes.len() {
            assert!(Bundle::decode(&bytes[..index]).is_err(), "cut at {index}");
            let mut edited = bytes.to_vec();
            edited[index] = if bytes[index] == b'A' { b'B' } else { b'A' };
            assert!(Bundle::decode(&edited).is_err(), "edited at {index}");
        }
    }

    #[test]
    fn a_later_format_and_a_second_bundle_are_named() {
        let error = |text: String| Bundle::decode(text.as_bytes()).err().unwrap();
        assert!(error(SAMPLE.replace("FORMAT 1", "FORMAT 2")).contains("format 2"));
        assert!(error(SAMPLE.repeat(2)).contains("more than one"));
    }
}
