//! Checks that this replica could elect and follow each of the other voters. Only the leader's
//! quorum port is in use, so a firewall before another one would go unnoticed until an election.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tracing::{info, warn};
use znodefs_core::zab::ServerId;

use crate::link::quorum_port::PortProbe;
use crate::shared::SharedState;
use crate::shared::status::Reachability;

const INTERVAL: Duration = Duration::from_secs(5);
/// The interval while a voter is out of reach, so that the warning ends soon after its cause.
const INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// A member that restarts is not worth a warning.
const FAILURES_MIN: u32 = 3;

/// Checks until the task is dropped. `loopback` is the address on which this replica listens for
/// peers, if it has no other.
pub(crate) async fn run(
    shared: Arc<SharedState>,
    probe: PortProbe,
    is_linked: impl Fn(ServerId) -> bool,
    loopback: Option<IpAddr>,
) {
    let mut failures = BTreeMap::new();
    loop {
        let mut probes = JoinSet::new();
        for voter in other_voters(&shared) {
            let probe = probe.clone();
            probes.spawn(async move { (voter, probe.connect(voter).await) });
        }
        let mut found = Reachability::default();
        let before = std::mem::take(&mut failures);
        for (voter, port) in BTreeMap::from_iter(probes.join_all().await) {
            if let Some(own) = loopback
                && probe.is_remote(voter).await
            {
                found.only_loopback = Some(own);
            }
            let Some(reason) = describe(port, is_linked(voter)) else { continue };
            let count = before.get(&voter).map_or(1, |count| count + 1);
            failures.insert(voter, count);
            // A replica that does not serve reports what it waits for.
            if count >= FAILURES_MIN && shared.status.borrow().serving {
                found.unreachable.push(format!("voter {voter} {reason}"));
            }
        }
        let interval = if failures.is_empty() { INTERVAL } else { INTERVAL_AFTER_FAILURE };
        let warning = found.warning();
        if std::mem::replace(&mut *shared.reachability.lock(), found).warning() != warning {
            match warning {
                Some(reason) => warn!(%reason, "an election may fail"),
                None if failures.is_empty() => info!("all voters are reachable"),
                None => {}
            }
        }
        tokio::time::sleep(interval).await;
    }
}

fn other_voters(shared: &SharedState) -> Vec<ServerId> {
    let voters = shared.database.members().into_iter().filter(|member| member.votes());
    voters.map(|member| member.server_id).filter(|id| *id != shared.config.server_id).collect()
}

/// Completes a sentence that begins with a voter, unless both of its ports work.
fn describe(quorum_port: Result<(), String>, is_linked: bool) -> Option<String> {
    Some(match (quorum_port, is_linked) {
        (Ok(()), true) => return None,
        (Ok(()), false) => "has no link on its election port".into(),
        (Err(reason), true) => {
            format!("runs, but its quorum port is unreachable ({reason}): check the firewall")
        }
        (Err(_), false) => "is unreachable from here".into(),
    })
}
