//! The status that a mount publishes for `znode ensemble mounts`, as JSON in [its
//! znode](crate::wire::report). No I/O.

use serde::{Deserialize, Serialize};

use crate::wire::report::LENGTH_MAX;

/// The status of a mount. Its host supplies all fields, and nothing verifies them. Later releases
/// may add fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MountReport {
    /// The hostname of the mount's machine.
    pub machine: String,
    pub mountpoint: String,
    pub version: String,
    pub problems: Vec<String>,
}

impl MountReport {
    /// Shortens the longest texts until the report fits into its znode.
    pub fn encode(mut self) -> Vec<u8> {
        const PROBLEMS_MAX: usize = 16;
        self.problems.truncate(PROBLEMS_MAX);
        loop {
            let encoded = serde_json::to_vec(&self).unwrap_or_default();
            let names = [&mut self.machine, &mut self.mountpoint, &mut self.version];
            match self.problems.iter_mut().chain(names).max_by_key(|text| text.len()) {
                Some(text) if encoded.len() > LENGTH_MAX => {
                    text.truncate(text.floor_char_boundary(text.len() * 3 / 4));
                }
                _ => return encoded,
            }
        }
    }

    /// Decodes a report. Invalid data yields one whose only problem is "invalid report".
    pub fn decode(data: &[u8]) -> MountReport {
        let decoded = serde_json::from_slice(data).ok().filter(|_| data.len() <= LENGTH_MAX);
        decoded.unwrap_or_else(|| MountReport {
            problems: vec!["invalid report".into()],
            ..MountReport::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_report_keeps_its_short_texts() {
        let report = MountReport {
            machine: "web1".into(),
            mountpoint: "/\u{1}é".repeat(1000),
            version: "1.0.0".into(),
            problems: vec!["x".repeat(500); 40],
        };
        let decoded = MountReport::decode(&report.encode());
        assert_eq!((&*decoded.machine, decoded.problems.len()), ("web1", 16));
    }
}
