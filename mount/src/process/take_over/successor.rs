//! The successor's side of a take-over.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::unistd::{Gid, Uid, geteuid, setgroups, setresgid, setresuid};
use tokio::time::{Instant, sleep, timeout_at};
use znodefs_client::{Client, ConnectString};
use znodefs_common::program::mount_table::MountEntry;
use znodefs_mount_core::state::shared;
use znodefs_wire::{SessionId, Zxid};

use super::gap::{Backlog, Gap, Recording};
use super::predecessor::ServingMount;
use super::probe::{ProbeSession, other_ensemble};
use super::{Fixed, Handover, Offer, VERSION, place, rights};
use crate::fuse::session::{ClientService, EventStream, RootEvents, follow_again};
use crate::fuse::take_over::Successor;
use crate::inotify::supervisor::{ReplayHelper, WatchRefusal};
use crate::ops::Filesystem;
use crate::process::channel::{Channel, is_closed, is_late};
use crate::process::cli::Invocation;
use crate::process::fence_files::FenceFiles;
use crate::process::guard::Guard;
use crate::process::kernel_mount::MountIdentity;
use crate::process::plan::MountPlan;
use crate::process::session;

/// How long to search for the process of a mount, which may be starting or changing.
const SEARCH_LIMIT: Duration = Duration::from_secs(2);
const SEARCH_PAUSE: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for the predecessor's replies, in addition to its time to quiesce.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// If running as root, switches to the user who made the mount. FUSE would otherwise deny access to
/// the guard and the replay helper.
pub(in crate::process) fn become_owner(mount: &MountEntry) -> Result<()> {
    let (user, group) = mount.owner().context("the mount has no owner")?;
    let user = Uid::from_raw(user);
    let group = Gid::from_raw(group);
    if geteuid().is_root() && !user.is_root() {
        setgroups(&[group])?;
        setresgid(group, group, group)?;
        setresuid(user, user, user)?;
    }
    Ok(())
}

/// A mount that this process serves.
pub(in crate::process) struct TakenOver {
    pub identity: MountIdentity,
    pub mount: ServingMount,
    /// The predecessor exits when this is dropped.
    pub predecessor: Channel,
}

/// Takes a mount over. After an error, or if this is cancelled, the predecessor goes on.
pub(in crate::process) async fn take_over(
    plan: &MountPlan,
    servers: &ConnectString,
    mount: &MountEntry,
    guard: &mut Guard,
) -> Result<TakenOver> {
    place::check_mountpoint(mount)?;
    let (owner, _) = mount.owner().context("the mount has no owner")?;
    let (channel, offer) = get_offer(mount.device, owner).await?;
    let predecessor = channel.peer();
    place::check_service(predecessor)?;
    offer.fixed.check(&Fixed::of(plan, servers))?;
    let options = &plan.invocation.options;
    if let Some(wanted) = options.fsname.as_ref().filter(|name| **name != mount.source_name) {
        bail!(
            "the mount has the fsname {:?}, not {wanted:?} (unmount it to change that)",
            mount.source_name
        );
    }
    if !offer.has_watches && options.mount.stale.is_some() {
        let mut refusal = WatchRefusal::Unsupported;
        if let Some(probe) = ProbeSession::send(plan, servers, &offer).await? {
            refusal = probe.watch_refusal().await;
            probe.close().await;
        }
        return Err(session::requires_watch("stale", refusal));
    }
    let identity = MountIdentity::at(&mount.mountpoint)?;
    guard.arm(identity)?;
    let probe = ProbeSession::send(plan, servers, &offer).await?;
    let may_lose_rights = !offer.identities.are_kept_by(plan);
    let attempt =
        Attempt { plan, servers, offer, identity, may_lose_rights, probe: probe.as_ref() };
    let taken = attempt.run(channel).await;
    if let Some(probe) = probe {
        // If the mount has no watch, the probe finds out why, for `@status/problems`.
        let unwatched = taken.as_ref().ok().filter(|taken| taken.mount.events.is_none());
        let unwatched = unwatched.map(|taken| taken.mount.served.clone());
        let closing = tokio::spawn(async move {
            if let Some(served) = unwatched {
                served.report_watch_refusal(probe.watch_refusal().await);
            }
            probe.close().await;
        });
        // After a failure this process exits, which must not leave the probe's session behind.
        if taken.is_err() {
            let _ = closing.await;
        }
    }
    if taken.as_ref().is_err_and(is_closed)
        && let Some(other) =
            Channel::find(mount.device, owner).find(|other| other.peer() != predecessor)
    {
        bail!("another take-over came first: process {} has the mount (try again)", other.peer());
    }
    taken
}

/// Waits for a message without blocking the runtime.
async fn receive<T: Send + 'static>(
    channel: Channel,
    read: impl FnOnce(&Channel) -> Result<T> + Send + 'static,
) -> Result<(Channel, T)> {
    tokio::task::spawn_blocking(move || read(&channel).map(|message| (channel, message))).await?
}

async fn get_offer(device: (u32, u32), owner: u32) -> Result<(Channel, Offer)> {
    let read_offer = |channel: &Channel| {
        channel.set_limit(Some(ANSWER_LIMIT))?;
        let version = channel.receive_greeting()?.map_err(|reason| anyhow!(reason))?;
        ensure!(
            version == VERSION,
            "its process is of a release whose state has version {version}, not {VERSION}, and keeps \
             serving (stop the jobs that hold its locks, and restart the mount)"
        );
        Ok(channel.receive()?)
    };
    let mut started = Instant::now();
    while started.elapsed() < SEARCH_LIMIT {
        if let Some(channel) = Channel::find(device, owner).next() {
            let process = channel.peer();
            match receive(channel, read_offer).await {
                // The process has just handed the mount to another successor. Search for that one.
                Err(error) if is_closed(&error) => started = Instant::now(),
                Err(error) if is_late(&error) => bail!(
                    "its process {process} does not answer (if it is stopped, continue it with \
                     kill -CONT {process})"
                ),
                result => return result,
            }
        }
        sleep(SEARCH_PAUSE).await;
    }
    bail!("cannot reach its process, which may be in another network namespace (restart the mount)")
}

/// Waits until the predecessor has quiesced. Returns its FUSE device and its state.
fn read_state(channel: &Channel) -> Result<(File, Handover)> {
    channel.receive::<Result<(), String>>()?.map_err(|reason| anyhow!(reason))?;
    let device = channel.receive_device()?;
    match shared::scope(|| channel.receive()).map_err(anyhow::Error::from) {
        Err(error) if is_closed(&error) => {
            Err(error.context("its process has not sent the whole state (see its log)"))
        }
        handover => Ok((device, handover?)),
    }
}

/// Enables the watch filter after a take-over in an outage, once a server responds. Events are lost
/// until every directory is followed again, so a comparison is scheduled.
async fn filter_later(client: Client, filesystem: Arc<Filesystem>) {
    loop {
        let reported_up_to = client.last_zxid();
        match client.filter_watch().await {
            Ok(true) => {
                follow_again(&filesystem);
                return filesystem.cache.lock().miss_events_after(reported_up_to);
            }
            Err(error) if error.is_outage() => sleep(RETRY_PAUSE).await,
            _ => return,
        }
    }
}

struct Attempt<'a> {
    plan: &'a MountPlan,
    servers: &'a ConnectString,
    offer: Offer,
    identity: MountIdentity,
    /// Whether this process lacks an identity of the predecessor.
    may_lose_rights: bool,
    probe: Option<&'a ProbeSession>,
}

impl Attempt<'_> {
    async fn run(self, channel: Channel) -> Result<TakenOver> {
        let Attempt { plan, servers, identity, .. } = self;
        if self.may_lose_rights {
            rights::check_root(self.probe).await?;
        }
        let helper = self.start_helper()?;
        let quiesce_limit = plan.invocation.options.connect_timeout();
        channel.set_limit(Some(quiesce_limit + ANSWER_LIMIT))?;
        channel.send_limit(quiesce_limit)?;
        let (channel, (device, handover)) = receive(channel, read_state).await?;
        let Handover { mut ticket, position, mount } = handover;
        if let Some(probe) = self.probe {
            probe.client.recommend_server(&mut ticket);
        }

        let events = Arc::new(EventStream::default());
        let chroot = servers.chroot.as_deref();
        let outside = RootEvents::new(chroot.unwrap_or_default());
        let backlog = Backlog::new(outside.clone(), events.clone());
        let watched = self.offer.has_watches.then_some(chroot.unwrap_or("/"));
        let options = session::client_options(plan);
        // The jobs of `znode fs flock` have leases for the old timeout. They learn the new one from
        // `@status/session` at once, and the servers only when those leases have run out.
        let granted = self.probe.map(|probe| probe.client.negotiated_timeout());
        ticket.delay_shorter_timeout(granted.unwrap_or(options.session_timeout));
        let client =
            Client::resume(servers, options, &ticket, watched.as_slice(), backlog.clone())?;
        let timeout = client.negotiated_timeout();
        if ticket.session_id() != SessionId(0) && granted.is_some_and(|granted| granted > timeout) {
            plan.warn(&format!(
                "jobs and waiting calls keep the timeout of {timeout:?} until the next session \
                 (restart the mount)"
            ));
        }
        client.abandon_writes_on_slow_servers();
        // Dropping the last clone would close the session, which the predecessor may still need.
        std::mem::forget(client.clone());
        let service = Arc::new(ClientService::new(client.clone(), outside, events.clone()));
        let filesystem = Arc::new(plan.filesystem(service, mount.clock(), identity));
        let successor = Successor::load(filesystem.clone(), device, helper, mount)?;
        let is_early = ticket.session_id() == SessionId(0) && ticket.last_zxid() == Zxid::ZERO;
        successor.served().set_early(is_early);
        let resumed = if is_early {
            None
        } else {
            self.wait_for_session(&client, &filesystem, ticket.session_id()).await?
        };
        let end = resumed.as_ref().map(|(end, _)| *end);
        let gap = resumed.and_then(|(end, recording)| {
            let is_marker = |event: &_| filesystem.tree.is_marker_change(event);
            Some(Gap { events: recording.between(position, end, is_marker)?, end })
        });

        // The point of no return: no `await` below can be cancelled, and once the predecessor has
        // agreed, only spawning a thread can fail.
        nix::sys::prctl::set_pdeathsig(None)?;
        channel.set_limit(None)?;
        let agreed = channel.send(()).and_then(|()| channel.receive::<()>());
        agreed.context("the mount's process did not agree")?;
        let events = self.offer.has_watches.then_some(events);
        let served = successor.start(|| {
            let Invocation { mountpoint, options, .. } = &plan.invocation;
            FenceFiles::of(mountpoint).take_over(&filesystem.locks, options.mount.fence);
            let Some(events) = &events else { return backlog.release(None) };
            if gap.is_none() {
                filesystem.cache.lock().miss_events_after(ticket.last_zxid());
            }
            events.attach(&filesystem);
            backlog.release(gap);
            if end.is_none() && !is_early {
                tokio::spawn(filter_later(client.clone(), filesystem.clone()));
            }
        })?;
        let mount = ServingMount { served, client, events };
        Ok(TakenOver { identity, mount, predecessor: channel })
    }

    /// Starts a replay helper, unless the mount has no watch.
    fn start_helper(&self) -> Result<Option<ReplayHelper>> {
        if !self.offer.has_watches {
            return Ok(None);
        }
        let helper = ReplayHelper::start(&self.plan.invocation.mountpoint)
            .context("cannot start the replay helper process")?;
        helper.arm(self.identity.device);
        Ok(Some(helper))
    }

    /// Checks that the servers know the session. Returns a zxid after which its watch reports every
    /// change, with the recorded events up to that zxid; `None` during an outage.
    async fn wait_for_session(
        &self,
        client: &Client,
        filesystem: &Filesystem,
        session: SessionId,
    ) -> Result<Option<(Zxid, Recording)>> {
        let Some(probe) = self.probe else { return Ok(None) };
        let resuming = async {
            if self.offer.has_watches {
                client.filter_watch().await?;
                follow_again(filesystem);
            }
            probe.end_gap(client, filesystem).await
        };
        let deadline = Instant::now() + client.negotiated_timeout() / 3;
        let failure = match timeout_at(deadline, resuming).await {
            Ok(Ok(end)) if client.session_id() == session => {
                // Servers without persistent watches cannot list ephemeral znodes either.
                if self.may_lose_rights && self.offer.has_watches {
                    let checked = timeout_at(deadline, rights::check_locks(client)).await;
                    checked.context("cannot check the new credentials")??;
                }
                return Ok(Some((end, std::mem::take(&mut *probe.recording.lock()))));
            }
            Ok(Ok(_)) => other_ensemble(self.servers),
            Ok(Err(error)) => anyhow!(error).context("cannot resume the session"),
            Err(_) => anyhow!("cannot resume the session: no server answered in time"),
        };
        // An ensemble that requires certificates with roles may have been restored on other hosts,
        // without our session. Continuing is safe, since its servers reject the certificates of
        // another tree.
        let may_have_moved = !self.offer.is_connected && self.plan.has_role();
        if may_have_moved || self.offer.is_outage_of(self.servers) {
            Ok(None)
        } else {
            Err(failure)
        }
    }
}
