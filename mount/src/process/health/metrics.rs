//! `-o metrics`: the mount's state in the text format of Prometheus.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use znodefs_client::Client;
use znodefs_client::tls::certificate;
use znodefs_common::program::metrics;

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
        let label = metrics::label("mountpoint", plan.invocation.mountpoint.display());
        Metrics { served, client, label, session: 0.into(), sessions_lost: 0.into() }
    }

    pub(super) fn note_session(&self) {
        let session = self.client.session_id().0;
        let before = self.session.swap(session, Ordering::Relaxed);
        if before != 0 && before != session {
            self.sessions_lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn text(&self) -> String {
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
            if let Some((_, name, help)) = COUNTS.iter().find(|(known, ..)| *known == counted) {
                all.push((*name, *help, count as u64));
            }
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
    metrics::sample(&format!("znodefs_mount_{name}"), help, labels, value)
}
