//! A separate session in which the successor tests its servers and credentials before it disturbs
//! the running mount. The session also records watch events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use znodefs_client::{Client, ClientOptions, ConnectString, Delivery, Error, Operations};
use znodefs_wire::{AddWatchMode, Request, WatchedEvent, Zxid};

use super::Offer;
use super::gap::Recording;
use crate::inotify::supervisor::WatchRefusal;
use crate::kernel::mutex::{Mutex, order};
use crate::ops::Filesystem;
use crate::process::plan::MountPlan;
use crate::process::session;
use crate::process::stop_signals::within_limit;

/// The connect timeout if the predecessor cannot reach the servers either.
const OUTAGE_LIMIT: Duration = Duration::from_secs(1);
/// The maximum rounds of subscribing to the new paths of directories that keep being renamed during
/// a take-over.
const FOLLOW_ROUNDS_MAX: u32 = 32;

pub(super) struct ProbeSession {
    pub client: Client,
    pub recording: Arc<Mutex<Recording, order::TakeOver>>,
}

impl ProbeSession {
    /// Opens a separate session to test the servers and credentials. Returns `None` if no server
    /// responds and the predecessor is disconnected too.
    pub(super) async fn send(
        plan: &MountPlan,
        servers: &ConnectString,
        offer: &Offer,
    ) -> Result<Option<ProbeSession>> {
        let is_outage = offer.is_outage_of(servers);
        let mut options = ClientOptions { read_only: false, ..session::client_options(plan) };
        if is_outage {
            options.connect_timeout = Some(OUTAGE_LIMIT);
        }
        let recording = Arc::<Mutex<Recording, order::TakeOver>>::default();
        let recorder = recording.clone();
        let sink = move |delivery: Delivery<'_>| recorder.lock().record(delivery);
        let client = match Client::connect_with_sink(servers, options, sink).await {
            Err(Error::NoServer { .. }) if is_outage => return Ok(None),
            connected => connected?,
        };
        let probe = ProbeSession { client, recording };
        if let Err(error) = probe.check(servers, offer).await {
            probe.close().await;
            return Err(error);
        }
        Ok(Some(probe))
    }

    async fn check(&self, servers: &ConnectString, offer: &Offer) -> Result<()> {
        ensure!(self.catch_up().await? >= offer.last_zxid, other_ensemble(servers));
        session::check_root(&self.client, servers).await?;
        if offer.has_watches {
            // A placeholder: if the connection is lost from now on, `since` becomes `None`, which
            // marks the recording as incomplete.
            self.recording.lock().since = Some(Zxid::ZERO);
            self.client.add_watch("/", AddWatchMode::PersistentRecursive).await?;
            let since = last_zxid(&self.client).await?;
            if let Some(placeholder) = &mut self.recording.lock().since {
                *placeholder = since;
            }
        }
        Ok(())
    }

    /// Finds out why the predecessor has no watch. Servers without persistent watches close the
    /// connection, so this must be the last request of the session.
    pub(super) async fn watch_refusal(&self) -> WatchRefusal {
        match self.client.add_watch("/", AddWatchMode::PersistentRecursive).await {
            Ok(()) => WatchRefusal::Past,
            Err(error) => session::refusal_of(&error),
        }
    }

    pub(super) async fn close(self) {
        within_limit("closing a session", self.client.close()).await;
    }

    /// Returns a zxid up to which this session has recorded all watch events, and after which the
    /// resumed session gets them itself. First makes the resumed session follow the directories
    /// that were renamed during the take-over.
    pub(super) async fn end_gap(
        &self,
        resumed: &Client,
        filesystem: &Filesystem,
    ) -> Result<Zxid, Error> {
        let mut requested = filesystem.cache.lock().announced_directories();
        let mut followed = BTreeMap::new();
        let counts = |event: &WatchedEvent| {
            !filesystem.tree.is_marker_change(event)
                && filesystem.cache.lock().may_rename(&event.path)
        };
        for _ in 0..FOLLOW_ROUNDS_MAX {
            let end = last_zxid(resumed).await?;
            self.catch_up().await?;
            followed.extend(requested.into_iter().map(|directory| (directory, end)));
            requested = self.recording.lock().escaped(followed.clone(), counts);
            if requested.is_empty() || !resumed.is_filtered() {
                return Ok(end);
            }
            drop(filesystem.tree.follow(&requested));
        }
        // Too many renames: discard the recorded events, and let a comparison find the changes.
        self.recording.lock().since = None;
        last_zxid(resumed).await
    }

    /// Sends a `sync`, and returns a zxid no older than any transaction committed before the call.
    pub(super) async fn catch_up(&self) -> Result<Zxid, Error> {
        let (synced, zxid) = tokio::join!(self.client.sync("/"), last_zxid(&self.client));
        synced.and(zxid)
    }
}

/// Asks a client's server for its last transaction, whose events precede the reply.
async fn last_zxid(client: &Client) -> Result<Zxid, Error> {
    match client.submit(&Request::Exists { path: "/", watch: false }).await {
        Ok(reply) => Ok(reply.zxid),
        Err(error) if error.code().is_some() => Ok(client.last_zxid()),
        Err(error) => Err(error),
    }
}

pub(super) fn other_ensemble(servers: &ConnectString) -> anyhow::Error {
    anyhow!(
        "the servers {servers} do not know the mount's session: they are of another ensemble, or the session has expired"
    )
}
