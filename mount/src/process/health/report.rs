//! Publishes the mount's status report in the tree, for `znode ensemble mounts`. The report is
//! written once in each session, and again when the problems or the name of the mount's key change,
//! so an idle mount sends nothing.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use znodefs_client::tls::ClientTls;
use znodefs_client::{Client, SessionState};
use znodefs_common::mount_report::MountReport;
use znodefs_wire::SessionId;

use super::Heartbeat;
use crate::fuse::problems;
use crate::process::cli::MountSource;
use crate::process::plan::MountPlan;

/// The delays before writing the report is retried: after an outage, and after the servers have
/// rejected it.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);
const REFUSAL_PAUSE: Duration = Duration::from_secs(5 * 60);

pub(in crate::process) struct Reporter {
    client: Client,
    report: MountReport,
    /// The session in which the report's ephemeral znode was last written.
    stored_in: Option<SessionId>,
    /// The subject of the certificate with which this process has started.
    first_subject: Option<String>,
    states: watch::Receiver<SessionState>,
    /// The backoff after a failed write of the report; zero after a success.
    pause: Duration,
}

impl Reporter {
    pub(in crate::process) fn new(plan: &MountPlan, client: &Client) -> Option<Reporter> {
        let invocation = &plan.invocation;
        if invocation.options.no_report || matches!(invocation.source, MountSource::Embedded { .. })
        {
            return None;
        }
        let mut report = MountReport::default();
        report.machine = nix::sys::utsname::uname().ok()?.nodename().to_string_lossy().into();
        report.mountpoint = invocation.mountpoint.to_string_lossy().into();
        report.version = env!("CARGO_PKG_VERSION").into();
        Some(Reporter {
            client: client.clone(),
            report,
            stored_in: None,
            first_subject: client.tls().and_then(ClientTls::subject),
            states: client.state_changes(),
            pause: Duration::ZERO,
        })
    }

    pub(super) async fn keep_updated(mut self, mut heartbeats: watch::Receiver<Heartbeat>) {
        while heartbeats.changed().await.is_ok() {
            let problems = heartbeats.borrow().problems.clone();
            if self.pause.is_zero() {
                self.update(problems).await;
            } else {
                // This heartbeat is skipped. The first one after the pause updates the report.
                sleep(std::mem::take(&mut self.pause)).await;
            }
        }
    }

    pub(in crate::process) async fn update(&mut self, mut problems: Vec<String>) {
        if !problems.is_empty() {
            let planned = problems::planned_expiry(&self.client);
            problems.retain(|problem| Some(problem) != planned.as_ref());
        }
        // Each new connection presents the key that is in the file by then.
        if self.states.borrow_and_update().has_changed()
            && self.client.tls().and_then(ClientTls::subject) != self.first_subject
        {
            self.stored_in = None;
        }
        let session = self.client.session_id();
        let is_current = self.stored_in == Some(session) && self.report.problems == problems;
        if is_current
            || self.client.state() != SessionState::Connected
            || self.client.is_read_only()
        {
            return;
        }
        self.report.problems = problems;
        self.stored_in = None;
        match self.report.clone().store(&self.client, session).await {
            Ok(()) => self.stored_in = Some(session),
            Err(error) => {
                tracing::debug!(%error, "cannot report this mount to the servers");
                self.pause = if error.is_outage() { OUTAGE_PAUSE } else { REFUSAL_PAUSE };
            }
        }
    }
}
