//! `-o metrics`: the mount's state in the text format of Prometheus.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use znodefs::client::Client;
use znodefs::escape;
use znodefs::tls::certificate;

use crate::fuse::Served;
use crate::process::plan::MountPlan;

/// The numbers of `@status/stats` that are metrics, with their names and meanings.
const COUNTS: [(&str, &str, &str); 8] = [
    ("requests", "calls_total", "Requests of the kernel"),
    ("requests_sent", "requests_total", "Requests to the servers"),
    ("commits", "commits_total", "Commits of files"),
    ("lost_writes", "lost_writes_total", "Times that buffered data was dropped"),
    ("inodes", "inodes", "Inodes that the kernel holds"),
    ("open_handles", "open_handles", "Open files and directories"),
    ("cached_names", "cached_names", "Names in the cache"),
    ("cached_value_bytes", "cached_bytes", "Size of the cached values"),
];

/// After this many failed binds, the metrics port is reported as a problem. The first may fail
/// because a predecessor still has the port.
const ATTEMPTS_MAX: u32 = 3;

pub(super) struct Metrics {
    served: Served,
    client: Client,
    /// The Prometheus label `mountpoint="…"` of every metric.
    label: String,
    session: AtomicI64,
    sessions_lost: AtomicU64,
}

impl Metrics {
    pub(super) fn new(plan: &MountPlan, served: Served, client: Client) -> Metrics {
        let path = escape::whole(plan.invocation.mountpoint.display()).to_string();
        let label = format!("mountpoint=\"{}\"", path.replace('\\', r"\\").replace('"', "\\\""));
        Metrics { served, client, label, session: 0.into(), sessions_lost: 0.into() }
    }

    pub(super) fn note_session(&self) {
        let session = self.client.session_id().0;
        let before = self.session.swap(session, Ordering::Relaxed);
        self.sessions_lost.fetch_add((before != 0 && before != session).into(), Ordering::Relaxed);
    }

    fn text(&self) -> String {
        let now = self.served.condition();
        let (held, lost) = self.served.count_locks();
        let sessions_lost = self.sessions_lost.load(Ordering::Relaxed);
        let mut all = vec![
            ("connected", "1 while it has a server with a quorum", u64::from(now.has_quorum)),
            ("stale", "1 while -o stale answers reads", now.is_stale.into()),
            ("all_events", "1 while watchers get all remote changes", now.has_all_events.into()),
            ("problems", "Problems that @status/problems describes", now.problems.len() as u64),
            ("waiting_calls", "Calls that wait for a server without a limit", now.waiting as u64),
            ("timeouts_total", "Calls that have failed with ETIMEDOUT", now.timeouts),
            ("sessions_lost_total", "Sessions that have expired", sessions_lost),
            ("locks", "Locks and ephemeral znodes of programs", held as u64),
            ("lost_locks", "Lost locks whose holders are fenced", lost as u64),
        ];
        for (counted, count) in self.served.counts() {
            let known = COUNTS.iter().find(|(known, ..)| *known == counted);
            all.extend(known.map(|(_, name, help)| (*name, *help, count as u64)));
        }
        let expiry = self.client.tls().and_then(|tls| certificate::expiry(&tls.certificates()));
        if let Some(time) = expiry {
            all.push((
                "certificate_expiry_seconds",
                "End of the certificate, since 1970",
                time.max(0) as u64,
            ));
        }
        let labels = format!("{},version=\"{}\"", self.label, env!("CARGO_PKG_VERSION"));
        let lines =
            all.into_iter().map(|(name, help, value)| metric(name, help, &self.label, value));
        lines.chain([metric("info", "Version of the mount", &labels, 1)]).collect()
    }
}

fn metric(name: &str, help: &str, labels: &str, value: u64) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let name = format!("znodefs_mount_{name}");
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{{{labels}}} {value}\n")
}

/// The port of the metrics. A mount also works without it: at boot, its address may not exist yet.
pub(super) struct Port {
    address: SocketAddr,
    /// The number of failed binds; `None` once the port is open.
    failures: Option<u32>,
}

impl Port {
    pub(super) fn new(address: SocketAddr) -> Port {
        Port { address, failures: Some(0) }
    }

    pub(super) fn is_open(&self) -> bool {
        self.failures.is_none()
    }

    /// Starts serving metrics, unless the port is already open. Returns an error message once
    /// several attempts have failed.
    pub(super) fn open(&mut self, metrics: &Arc<Metrics>) -> Option<String> {
        let failures = self.failures.take()?.saturating_add(1);
        let metrics = metrics.clone();
        let error = znodefs_server::serve_metrics(self.address, move || metrics.text()).err()?;
        self.failures = Some(failures);
        let problem = format!("cannot serve metrics on {}: {error}", self.address);
        if failures == ATTEMPTS_MAX {
            tracing::warn!("{problem}");
        }
        (failures >= ATTEMPTS_MAX).then_some(problem)
    }
}
