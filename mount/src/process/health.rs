//! Tells others how the mount is: systemd with a line and a pulse, the fleet with a [`report`], and
//! Prometheus with [`metrics`].

mod metrics;
pub(super) mod report;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use znodefs::client::Client;
use znodefs::program::service_manager;

use super::plan::MountPlan;
use crate::fuse::Served;
use metrics::Metrics;
use report::Reporter;

const INTERVAL: Duration = Duration::from_secs(1);

const POSTPONED: &str =
    "other users get access only after a restart of the mount: a reload cannot add allow_other";

/// What the last check has found. It is sent again after each check that the mount passes.
#[derive(Clone, Default)]
pub(super) struct Pulse {
    pub line: String,
    problems: Vec<String>,
}

impl Pulse {
    pub(super) fn of(served: &Served, client: &Client) -> Pulse {
        let condition = served.condition();
        let mut parts = vec![match client.server_address() {
            _ if condition.is_early => "waiting for the first connection".into(),
            Some(server) if condition.has_quorum => format!("connected to {server}"),
            Some(server) => format!("suspended: {server} has no quorum"),
            None if condition.is_stale => "suspended: no server answers, and reads are old".into(),
            None => "suspended: no server answers".into(),
        }];
        parts.extend(
            (condition.waiting > 0).then(|| format!("waiting calls: {}", condition.waiting)),
        );
        parts.extend(condition.problems.iter().cloned());
        Pulse { line: parts.join("; "), problems: condition.problems }
    }
}

/// Starts the checks, on the thread that also answers calls.
pub(super) fn start(
    plan: &MountPlan,
    served: Served,
    client: Client,
    reporter: Option<Reporter>,
) -> watch::Receiver<Pulse> {
    let (sender, pulses) = watch::channel(Pulse::default());
    let postponed = plan.is_sharing_postponed.then(|| POSTPONED.to_string());
    postponed.iter().for_each(|problem| tracing::warn!("{problem}"));
    let metrics = Arc::new(Metrics::new(plan, served.clone(), client.clone()));
    let mut port = plan.invocation.options.metrics.map(metrics::Port::new);
    if let Some(reporter) = reporter {
        tokio::spawn(reporter.follow(pulses.clone()));
    }
    let interval = service_manager::watchdog_timeout().map_or(INTERVAL, |it| INTERVAL.min(it / 4));
    tokio::spawn(async move {
        let mut in_hand = None;
        let mut states = client.state_changes();
        loop {
            metrics.note_session();
            let closed = port.as_mut().and_then(|port| port.open(&metrics));
            served.set_problems_of_process(closed.into_iter().chain(postponed.clone()).collect());
            let before = std::mem::replace(&mut in_hand, served.request_in_hand());
            if in_hand.is_none() || in_hand != before {
                sender.send_replace(Pulse::of(&served, &client));
            }
            let _ = timeout(interval, states.changed()).await;
        }
    });
    pulses
}

/// Passes a pulse on to systemd. `shown` is the line that it has.
pub(super) fn show(pulse: &Pulse, shown: &mut String) {
    if *shown != pulse.line {
        service_manager::status(&pulse.line);
        shown.clone_from(&pulse.line);
    }
    // A successor does not learn whether the unit has a timer.
    if service_manager::watchdog_timeout().is_some() || service_manager::is_reload() {
        service_manager::alive();
    }
}
