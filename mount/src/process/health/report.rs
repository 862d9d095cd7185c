//! Keeps the mount's report in the tree, for `znode ensemble mounts`. It is written once in each
//! session and when the problems change, so an idle mount sends nothing.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::sleep;
use znodefs::client::{Client, Error, Operations, SessionState, if_exists};
use znodefs::mount_report::MountReport;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{Request, Response, report};
use znodefs::{CreateMode, ErrorCode, SessionId};

use super::Heartbeat;
use crate::process::cli::MountSource;
use crate::process::plan::MountPlan;
use crate::tree::once::marker_acl;

/// The delays before writing the report is retried: after an outage, and after the servers have
/// rejected it.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);
const REFUSAL_PAUSE: Duration = Duration::from_secs(5 * 60);

pub(in crate::process) struct Reporter {
    client: Client,
    report: MountReport,
    /// The session in which the report's ephemeral znode was last written.
    stored_in: Option<SessionId>,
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
        Some(Reporter { client: client.clone(), report, stored_in: None, pause: Duration::ZERO })
    }

    pub(super) async fn keep_updated(mut self, mut heartbeats: watch::Receiver<Heartbeat>) {
        while heartbeats.changed().await.is_ok() {
            let problems = heartbeats.borrow().problems.clone();
            match std::mem::take(&mut self.pause) {
                Duration::ZERO => self.update(problems).await,
                pause => sleep(pause).await,
            }
        }
    }

    pub(in crate::process) async fn update(&mut self, problems: Vec<String>) {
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
        match self.store(&report::path_of(session)).await {
            Ok(()) => self.stored_in = Some(session),
            Err(error) => {
                tracing::debug!(%error, "cannot report this mount to the servers");
                self.pause = if error.is_outage() { OUTAGE_PAUSE } else { REFUSAL_PAUSE };
            }
        }
    }

    async fn store(&self, path: &str) -> Result<(), Error> {
        let send = |request: Request<'_>| self.client.submit_unfollowed(&request, true);
        let data = Some(Bytes::from(self.report.clone().encode()));
        let create = |is_private| {
            let acl = marker_acl(is_private);
            send(Request::Create(CreateRequest::new(
                path,
                data.clone(),
                acl,
                CreateMode::Ephemeral,
                0,
            )))
        };
        // The report may already exist, since a predecessor had the same session.
        let found = if_exists(send(Request::GetData { path, watch: false }).await)?;
        let written = match found.map(|reply| reply.response) {
            Some(Response::Data { data: stored, .. }) if stored == data => return Ok(()),
            Some(_) => send(Request::SetData { path, data: data.clone(), version: -1 }).await,
            None => match create(self.client.has_identity()).await {
                // The servers have not asked for our certificate, so the `auth` scheme is invalid.
                // Fall back to an open ACL.
                Err(error) if error.code() == Some(ErrorCode::InvalidAcl) => create(false).await,
                created => created,
            },
        };
        written.map(drop)
    }
}
