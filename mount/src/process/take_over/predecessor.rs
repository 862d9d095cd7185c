//! The predecessor's side of a take-over.
//!
//! The runtime has one thread for its tasks. [`hand_over`] blocks that thread once the mount is
//! quiesced, which stops every task at an `await`, as SIGSTOP would. They simply continue if the
//! successor fails.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use znodefs_client::{Client, ConnectString, Operations, SessionState};
use znodefs_mount_core::state::{Release, for_release, shared};

use super::{Fixed, Handover, Identities, Offer, VERSION};
use crate::fuse::Served;
use crate::fuse::session::{EventPosition, EventStream};
use crate::process::channel::{self, Channel};
use crate::process::plan::MountPlan;

/// How long an attempt to quiesce holds new requests back while the pending ones drain. The timeout
/// doubles with each attempt, up to the maximum.
const DRAIN_TIMEOUT_MIN: Duration = Duration::from_millis(25);
const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// The time between two attempts to quiesce, in which requests are served as usual.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(25);
const POLL_PAUSE: Duration = Duration::from_micros(200);
/// How long each inode adds to the pause of a take-over, on a slow machine.
const INODE_TIME: Duration = Duration::from_micros(20);
/// How long the successor may take to announce itself to a service manager.
const EXIT_LIMIT: Duration = Duration::from_secs(5);

/// A successor that has checked the mount's settings, and asks to take over.
pub(in crate::process) struct TakeOverRequest {
    channel: Channel,
    quiesce_limit: Duration,
    release: Release,
}

/// Listens for successors.
pub(in crate::process) struct TakeOverListener {
    listener: UnixListener,
    requests: mpsc::UnboundedSender<TakeOverRequest>,
    queue: mpsc::UnboundedReceiver<TakeOverRequest>,
}

/// The parts of a running mount.
#[derive(Clone)]
pub(in crate::process) struct ServingMount {
    pub served: Served,
    pub client: Client,
    /// `None` if the servers have refused the watch.
    pub events: Option<Arc<EventStream>>,
}

impl ServingMount {
    fn is_connected(&self) -> bool {
        self.client.state() == SessionState::Connected && !self.client.is_read_only()
    }
}

impl TakeOverListener {
    pub(in crate::process) fn listen(device: (u32, u32)) -> io::Result<TakeOverListener> {
        let (requests, queue) = mpsc::unbounded_channel();
        Ok(TakeOverListener { listener: channel::listen(device)?, requests, queue })
    }

    /// Sends the mount's settings to each successor that connects, until one asks to take over.
    /// `servers` is `None` with an embedded replica.
    pub(in crate::process) async fn next(
        &mut self,
        plan: &MountPlan,
        servers: Option<&ConnectString>,
        mount: &ServingMount,
    ) -> TakeOverRequest {
        loop {
            let accepted = tokio::select! {
                Some(request) = self.queue.recv() => return request,
                accepted = self.listener.accept() => accepted,
            };
            let Ok(channel) = accepted.and_then(|(stream, _)| Channel::new(stream.into_std()?))
            else {
                // accept(2) fails when the process is out of descriptors, so back off.
                sleep(ATTEMPT_PAUSE).await;
                continue;
            };

            // This send cannot block: the buffer of a new socket is empty.
            let refuse = |reason: &str| drop(channel.greet(Err(reason)));
            if !channel.is_with(nix::unistd::geteuid().as_raw()) {
                refuse("only the mount's owner and root may do that");
                continue;
            }
            let Some(servers) = servers else {
                refuse("the mount has an embedded replica (unmount it and mount it again)");
                continue;
            };

            let offer = Offer {
                fixed: Fixed::of(plan, servers),
                identities: Identities::of(plan),
                servers: servers.servers.clone(),
                is_connected: mount.is_connected(),
                last_zxid: mount.client.last_zxid(),
                has_watches: mount.events.is_some(),
            };
            let requests = self.requests.clone();
            // Ignore errors: a successor that rejects the mount's settings reports the reason
            // itself.
            tokio::task::spawn_blocking(move || {
                channel.greet(Ok(VERSION)).ok()?;
                channel.send(offer).ok()?;
                let (quiesce_limit, release) = channel.receive_limit().ok()?;
                requests.send(TakeOverRequest { channel, quiesce_limit, release }).ok()
            });
        }
    }
}

/// Quiesces the mount and transfers it. Returns whether the successor has it. If so, no task runs
/// again, and the process must exit without dropping anything that would answer a request or close
/// the session. `wake_mount` must cause a request to the mount.
pub(in crate::process) async fn hand_over(
    request: TakeOverRequest,
    mount: ServingMount,
    wake_mount: impl Fn() + Send + Sync + 'static,
) -> bool {
    let (report, outcome) = oneshot::channel();
    tokio::spawn(async move {
        let TakeOverRequest { channel, quiesce_limit, release } = request;
        let successor = channel.peer();
        let _quiesced = match quiesce(&mount, quiesce_limit, &wake_mount).await {
            Ok(quiesced) => quiesced,
            Err(error) => {
                let _ = channel.send(Err::<(), _>(error.to_string()));
                return tracing::warn!(successor, %error, "take-over failed; continuing");
            }
        };
        if let Err(error) = transfer(&channel, release, &mount) {
            return tracing::warn!(successor, %error, "take-over failed; continuing");
        }
        tracing::info!(successor, "handed the mount over; exiting");
        // systemd must know the new main process before the old one exits.
        let _ = channel.set_limit(Some(EXIT_LIMIT)).and_then(|()| channel.receive::<()>());
        let _ = report.send(());
        // Keep the runtime's only worker blocked, so that no task runs until the process exits.
        loop {
            std::thread::park();
        }
    });
    outcome.await.is_ok()
}

/// Pauses replay, stops reading FUSE requests, and waits until only lock requests are pending.
/// Replay and reading resume when the result is dropped. Other tasks may run again at the caller's
/// next `await`.
async fn quiesce(
    mount: &ServingMount,
    limit: Duration,
    wake_mount: &(dyn Fn() + Sync),
) -> Result<impl Send + use<>> {
    let ServingMount { served, client, .. } = mount;
    let inodes = served.prune_for_take_over().await;
    let started = Instant::now();
    ensure!(
        INODE_TIME * u32::try_from(inodes).unwrap_or(u32::MAX) <= max_time_without_pings(client),
        "the kernel holds {inodes} of its inodes, too many to hand over within the session timeout \
         (LIBMOUNT_FORCE_MOUNT2=always mount -i -o remount MOUNTPOINT frees the unused ones)"
    );

    if mount.is_connected() {
        // Catch up on the watch events from before the successor began to record them, so that none
        // is lost in between.
        let _ = timeout(DRAIN_TIMEOUT_MAX, async {
            tokio::join!(client.sync("/"), client.exists("/", false))
        })
        .await;
    }

    let timed_out = || {
        anyhow!(
            "the mount did not come to rest within {limit:?}: calls still wait for a server (try again)"
        )
    };
    let replay = timeout(limit, served.pause_replay()).await.map_err(|_| timed_out())?;

    let mut drain_timeout = DRAIN_TIMEOUT_MIN;
    while started.elapsed() < limit {
        ensure!(!served.is_disconnected(), "it was unmounted");
        // During an outage the pending calls cannot drain, so holding new requests back would be
        // useless.
        if mount.is_connected() || served.is_quiesced() || served.only_waits() {
            let gate = served.close_gate();
            let closed = Instant::now();
            wake_mount();
            while closed.elapsed() < drain_timeout {
                if gate.has_stopped() && served.is_quiesced() {
                    return Ok((gate, replay));
                }
                if gate.has_stopped() && served.only_waits() {
                    served.recall().context(
                        "calls wait for a server, and only Linux 6.9 can pass them on (try again \
                         after the outage, or stop the programs that wait)",
                    )?;
                }
                sleep(POLL_PAUSE).await;
            }
            drain_timeout = DRAIN_TIMEOUT_MAX.min(2 * drain_timeout);
        }
        sleep(ATTEMPT_PAUSE).await;
    }
    Err(timed_out())
}

/// Returns how long the session can do without pings.
fn max_time_without_pings(client: &Client) -> Duration {
    client.negotiated_timeout() / 2
}

fn transfer(channel: &Channel, release: Release, mount: &ServingMount) -> io::Result<()> {
    // No ping is sent during the transfer, so all steps share one deadline.
    let deadline = Instant::now() + max_time_without_pings(&mount.client);
    let limit_next = || {
        let left = deadline.saturating_duration_since(Instant::now());
        channel.set_limit(Some(left.max(POLL_PAUSE)))
    };

    limit_next()?;
    let ticket = mount.client.ticket();
    let reported = mount.events.as_ref().map(|events| events.position()).unwrap_or_default();
    let position = reported.max(EventPosition::end_of(ticket.last_zxid()));
    channel.send(Ok::<_, String>(()))?;
    channel.send_device(mount.served.device())?;

    // The successor needs the other half of the time, to load the state and resume the session. An
    // abandoned encoding runs on beside the tasks, but only reads.
    let handover = Handover { ticket, position, mount: mount.served.save() };
    let limit = deadline.saturating_duration_since(Instant::now()) / 2;
    let sent = channel.within(limit, move |channel| {
        for_release(release, || shared::scope(|| channel.send(handover)))
    })?;
    sent.ok_or_else(|| {
        io::Error::other(format!(
            "cannot send the state within {limit:.1?}, and a longer pause would endanger the \
             session (try again when fewer large files are open)"
        ))
    })?;

    // The successor says that it is ready, and the answer gives the mount up for good.
    limit_next()?;
    channel.receive::<()>()?;
    channel.send(())
}
