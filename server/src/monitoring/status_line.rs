//! The state of the replica in one line, for `systemctl status`.

use std::time::Duration;

use znodefs_common::program::service_manager;

use super::four_letter_word::warning_lines;
use crate::shared::SharedState;
use crate::shared::status::ReplicaRole;

const INTERVAL: Duration = Duration::from_secs(1);

/// Sends the status line to systemd whenever it changes.
pub(crate) async fn keep_current(shared: &SharedState) -> ! {
    if !service_manager::is_present() {
        std::future::pending::<!>().await;
    }
    let mut shown = String::new();
    loop {
        let line = line(shared);
        if line != shown {
            service_manager::status(&line);
            shown = line;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn line(shared: &SharedState) -> String {
    let status = shared.status.borrow().clone();
    let role = match (status.role, status.leader) {
        _ if !status.serves_any_client() => "not serving".into(),
        (ReplicaRole::Leader, _) => {
            format!("leader, {} of {} voters in sync", status.synced_followers + 1, status.voters)
        }
        (ReplicaRole::Follower | ReplicaRole::Observer, Some(leader)) => {
            format!("{} of server.{}", status.name(), leader.0)
        }
        _ => status.name().into(),
    };
    let warnings = warning_lines(shared, &status);
    let parts = [&*role].into_iter().chain(status.waiting.as_deref()).chain(warnings.lines());
    parts.collect::<Vec<_>>().join("; ")
}
