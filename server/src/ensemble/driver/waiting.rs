//! Describes why a member does not serve clients, for the log (every ten seconds) and the member's
//! status. The protocol provides the cause ([`Zab::waiting`](znodefs_core::zab::Zab::waiting));
//! this module adds addresses and connection errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::warn;
use znodefs_client::answer::DISK_FULL;
use znodefs_core::zab::{ServerId, WaitingReason};

use crate::ensemble::driver::Driver;
use crate::ensemble::member_io::Peers;

/// Time without service before the first log line.
const FIRST_REPORT_MS: u64 = 5_000;
/// Interval between log lines.
const REPORT_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct WaitingReport {
    peers: Peers,
    /// The unreachable members with their addresses and connection errors.
    not_reached: BTreeMap<ServerId, String>,
    /// The cause that `text` describes.
    described: Option<WaitingReason>,
    text: Option<Arc<str>>,
    /// Monotonic time of the next log line in milliseconds.
    report_at_ms: Option<u64>,
}

impl WaitingReport {
    pub(crate) fn set_peers(&mut self, peers: Peers) {
        self.peers = peers;
        self.described = None;
    }

    /// Records a connection error.
    pub(crate) fn not_reached(&mut self, peer: ServerId, reason: String) {
        self.not_reached.insert(peer, reason);
        self.described = None;
    }

    /// Removes the connection error of a member.
    pub(crate) fn reached(&mut self, peer: ServerId) {
        self.not_reached.remove(&peer);
        self.described = None;
    }

    /// Whether to log a line now. Updates the schedule.
    fn is_due(&mut self, waits: bool, now_ms: u64) -> bool {
        if !waits {
            self.report_at_ms = None;
            return false;
        }
        let due_ms = *self.report_at_ms.get_or_insert(now_ms + FIRST_REPORT_MS);
        if now_ms < due_ms {
            return false;
        }
        self.report_at_ms = Some(now_ms + REPORT_INTERVAL_MS);
        true
    }
}

impl Driver {
    /// Describes why this member does not serve clients; `None` if it does.
    pub(super) fn describe_waiting(&mut self) -> Option<Arc<str>> {
        if self.replica.refuses_writes() {
            return None;
        }
        if self.full_disk.is_full() {
            return Some(
                format!("{DISK_FULL}; this replica rejoins the ensemble once there is free space")
                    .into(),
            );
        }
        let waiting = self.zab.waiting()?;
        if self.waiting.described.as_ref() != Some(&waiting) {
            let own = self.shared.config.server_id;
            let addresses = match waiting {
                WaitingReason::Leader { .. } => &self.waiting.peers.quorum,
                _ => &self.waiting.peers.election,
            };
            let name = |id: ServerId| {
                let known = || addresses.get(&id).map(|all| all.join(", "));
                match self.waiting.not_reached.get(&id).cloned().or_else(known) {
                    _ if id == own => format!("{id} (this replica)"),
                    Some(details) => format!("{id} ({details})"),
                    None => id.to_string(),
                }
            };
            let is_connected =
                |leader| self.connections.values().any(|one| one.outgoing && one.peer == leader);
            let text = describe(&waiting, name, is_connected);
            self.waiting.text = Some(text.into());
            self.waiting.described = Some(waiting);
        }
        self.waiting.text.clone()
    }

    /// Logs the reason periodically.
    pub(super) fn report_waiting(&mut self, waiting: Option<&str>) {
        let is_due = self.waiting.is_due(waiting.is_some(), self.now.monotonic_ms);
        if let Some(waiting) = waiting.filter(|_| is_due) {
            warn!(reason = %waiting, "not serving clients");
        }
    }
}

/// Formats the reason. `name` adds a member's address and connection error.
fn describe(
    waiting: &WaitingReason,
    name: impl Fn(ServerId) -> String,
    is_connected: impl Fn(ServerId) -> bool,
) -> String {
    let voters = |ids: &[ServerId]| {
        let noun = if ids.len() == 1 { "voter" } else { "voters" };
        let names: Vec<String> = ids.iter().map(|id| name(*id)).collect();
        format!("{noun} {}", names.join(", "))
    };
    match waiting {
        WaitingReason::NewEnsemble { missing } => format!(
            "waiting for {}; a new ensemble forms once all its voters are up with an empty dataDir. If \
             none of them has ever had data, a majority started with --initialize forms it without the \
             others",
            voters(missing)
        ),
        WaitingReason::Quorum { missing, needed, without_vote } => {
            let mut text = match missing.len() {
                0 => "no quorum: too few voters have data".to_string(),
                all if all == *needed => format!("no quorum: waiting for {}", voters(missing)),
                _ => format!("no quorum: waiting for {needed} of {}", voters(missing)),
            };
            if !without_vote.is_empty() {
                text += &format!("; no data and therefore no vote: {}", voters(without_vote));
            }
            if *needed > missing.len() {
                text += "; see 'A lost quorum' in docs/backup.md";
            }
            text
        }
        WaitingReason::Disk => {
            "the disk does not respond or is too slow; this replica rejoins once its writes complete"
                .into()
        }
        WaitingReason::Election => "electing a leader".into(),
        WaitingReason::Followers { missing } => {
            format!("elected as leader; waiting for {} to connect", voters(missing))
        }
        WaitingReason::Leader { leader, .. } if !is_connected(*leader) => {
            format!("connecting to leader {}", name(*leader))
        }
        WaitingReason::Leader { leader, has_quorum: false } => {
            format!("leader {leader} is waiting for more voters to connect")
        }
        WaitingReason::Leader { leader, has_quorum: true } => {
            format!("catching up with leader {leader}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(waiting: &WaitingReason) -> String {
        let name = |id: ServerId| format!("{id} (zoo{id}:3888: connection refused)");
        describe(waiting, name, |leader| leader.0 == 2)
    }

    fn ids(numbers: &[u32]) -> znodefs_core::zab::Voters {
        numbers.iter().map(|id| ServerId(*id)).collect()
    }

    #[test]
    fn every_reason_names_the_members_and_the_fix() {
        let new = text(&WaitingReason::NewEnsemble { missing: ids(&[3]) });
        assert!(new.starts_with("waiting for voter 3 (zoo3:3888: connection refused); "), "{new}");
        assert!(new.contains("--initialize"), "{new}");
        let quorum = |missing: &[u32], needed, without_vote: &[u32]| {
            let (missing, without_vote) = (ids(missing), ids(without_vote));
            text(&WaitingReason::Quorum { missing, needed, without_vote })
        };
        assert_eq!(
            quorum(&[3], 1, &[]),
            "no quorum: waiting for voter 3 (zoo3:3888: connection refused)"
        );
        assert!(quorum(&[1, 2, 3], 2, &[]).starts_with("no quorum: waiting for 2 of voters 1 ("));
        let lost = quorum(&[], 1, &[1]);
        assert!(lost.contains("voter 1 (") && lost.contains("A lost quorum"), "{lost}");
        let leader =
            |id, has_quorum| text(&WaitingReason::Leader { leader: ServerId(id), has_quorum });
        assert!(leader(2, true).contains("catching up with leader 2"));
        assert!(leader(2, false).contains("leader 2 is waiting for more voters"));
        assert!(
            leader(1, false).contains("connecting to leader 1 (zoo1:3888: connection refused)")
        );
    }

    #[test]
    fn lines_are_logged_after_five_seconds_and_then_every_ten() {
        let mut report = WaitingReport::default();
        let lines = (0..60_000).step_by(100).filter(|now| report.is_due(true, *now)).count();
        assert_eq!(lines, 6);
        assert!(
            !report.is_due(false, 60_000) && !report.is_due(true, 70_000),
            "the schedule restarts after service"
        );
    }
}
