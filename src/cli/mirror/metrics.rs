//! `--metrics`: the mirror's state for Prometheus.

use std::net::SocketAddr;
use std::time::Duration;

use znodefs_client::SessionState;
use znodefs_common::program::metrics::{Port, label, sample};

use super::disk::Order;
use super::follower::Follower;
use super::status::Health;

/// The time between two attempts to open the port.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Starts to serve the metrics, as soon as their port is free.
pub fn start(address: SocketAddr, follower: &Follower<'_>) {
    let Follower { settings, disk, status, .. } = follower;
    let labels = [label("path", &settings.top), label("directory", settings.directory.display())];
    let labels = labels.join(",");
    let status = status.clone();
    disk.send(Order::CountFiles);
    let health = status.health.subscribe();
    let progress = disk.progress.clone();
    let metrics = move || text(&health.borrow(), progress.borrow().file_count, &labels);
    tokio::spawn(async move {
        let mut port = Port::new(address);
        while !port.is_open() {
            let problem = port.open(metrics.clone());
            status.update(|health| health.port = problem);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    });
}

fn text(health: &Health, file_count: Option<usize>, labels: &str) -> String {
    let Health { client, behind_since, command, .. } = health;
    let is_connected =
        client.as_ref().is_some_and(|client| client.state() == SessionState::Connected);
    let running = command.running_since.map_or(0, |since| since.elapsed().as_secs());
    let mut all = vec![
        ("connected", "1 while it has a server with a quorum", u64::from(is_connected)),
        ("behind", "1 while the copy may lack changes", behind_since.is_some().into()),
        (
            "behind_since_seconds",
            "When it fell behind, since 1970, or 0",
            behind_since.unwrap_or(0),
        ),
        (
            "command_failed",
            "1 until a failed or slow command succeeds",
            command.trouble.is_some().into(),
        ),
        ("command_running_seconds", "Duration of the present run of the command", running),
    ];
    all.extend(file_count.map(|count| ("files", "Files and links in the copy", count as u64)));
    let with_version = format!("{labels},{}", label("version", env!("CARGO_PKG_VERSION")));
    let info = sample("znodefs_mirror_info", "Version of the mirror", &with_version, 1);
    let line = |(name, help, value)| sample(&format!("znodefs_mirror_{name}"), help, labels, value);
    all.into_iter().map(line).chain([info]).collect()
}
