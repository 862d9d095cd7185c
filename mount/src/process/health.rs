//! Publishes the mount's health: a status line and a heartbeat for systemd, a [`report`] for
//! `znode ensemble mounts`, and [`metrics`] for Prometheus.

mod metrics;
pub(super) mod report;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use znodefs_client::Client;
use znodefs_common::program::metrics::Port;
use znodefs_common::program::service_manager;

use super::plan::MountPlan;
use crate::fuse::Served;
use metrics::Metrics;
use report::Reporter;

/// The time between two health checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while the mount is connected and nothing changes.
const STEADY_INTERVAL: Duration = Duration::from_secs(5);

/// A heartbeat, with the mount's status line and problems. Each health check sends one, unless the
/// FUSE thread may be stuck.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Heartbeat {
    pub line: String,
    problems: Vec<String>,
    is_connected: bool,
}

impl Heartbeat {
    pub(super) fn of(served: &Served, client: &Client) -> Heartbeat {
        let condition = served.condition();
        let mut parts = vec![match client.server_address() {
            _ if condition.is_early => "waiting for the first connection".into(),
            Some(server) if condition.has_quorum => format!("connected to {server}"),
            Some(server) => format!("suspended: {server} has no quorum"),
            None if condition.is_stale => "suspended: no server answers, and reads are old".into(),
            None => "suspended: no server answers".into(),
        }];
        if condition.waiting > 0 {
            parts.push(format!("waiting calls: {}", condition.waiting));
        }
        parts.extend(condition.problems.iter().cloned());
        let is_connected = condition.has_quorum && !condition.is_early;
        Heartbeat { line: parts.join("; "), problems: condition.problems, is_connected }
    }
}

/// Starts the periodic health checks. They run on the thread that serves calls, so the heartbeats
/// stop if that thread hangs.
pub(super) fn start(
    plan: &MountPlan,
    served: Served,
    client: Client,
    reporter: Option<Reporter>,
) -> watch::Receiver<Heartbeat> {
    let (sender, heartbeats) = watch::channel(Heartbeat::default());
    let metrics = Arc::new(Metrics::new(plan, served.clone(), client.clone()));
    let mut port = plan.invocation.options.metrics.map(Port::new);
    if let Some(reporter) = reporter {
        tokio::spawn(reporter.keep_updated(heartbeats.clone()));
    }

    let interval_max = watchdog_interval().unwrap_or(Duration::MAX);
    tokio::spawn(async move {
        let mut current = None;
        let mut states = client.state_changes();
        loop {
            metrics.note_session();
            let shared = metrics.clone();
            let port_problem = port.as_mut().and_then(|port| port.open(move || shared.text()));
            served.set_problems_of_process(port_problem.into_iter().collect());

            let before = std::mem::replace(&mut current, served.current_request());
            let mut is_steady = current.is_none() && port.iter().all(Port::is_open);
            // A busy thread counts as alive only once it has moved on to another request.
            if current.is_none() || before.is_some() && current != before {
                let heartbeat = Heartbeat::of(&served, &client);
                is_steady &= heartbeat.is_connected && heartbeat == *sender.borrow();
                sender.send_replace(heartbeat);
            }

            let interval = if is_steady { STEADY_INTERVAL } else { INTERVAL };
            tokio::select! {
                () = tokio::time::sleep(interval.min(interval_max)) => {}
                Ok(()) = states.changed() => {}
            }
        }
    });
    heartbeats
}

/// Forwards a heartbeat to systemd. `shown` is the status line that was last sent.
pub(super) fn show(heartbeat: &Heartbeat, shown: &mut String) {
    if *shown != heartbeat.line {
        service_manager::status(&heartbeat.line);
        shown.clone_from(&heartbeat.line);
    }
    if watchdog_interval().is_some() {
        service_manager::alive();
    }
}

/// Returns how often systemd must be pinged. A successor that `systemctl reload` has started is not
/// told whether the unit has `WatchdogSec=`, so it assumes a short one.
fn watchdog_interval() -> Option<Duration> {
    let known = service_manager::watchdog_timeout().map(|timeout| timeout / 4);
    known.or(service_manager::is_reload().then_some(INTERVAL))
}
