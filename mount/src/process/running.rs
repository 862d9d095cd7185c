//! The life of a running mount: starting it or taking it over, waiting for the events that end it,
//! and shutting it down.

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::OptionFuture;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use znodefs_client::ConnectString;
use znodefs_common::program::mount_table::MountEntry;
use znodefs_common::program::service_manager;
use znodefs_mount_core::kernel::ThreadId;

use super::channel::Channel;
use super::cli::{Access, Listen, MountSource};
use super::embedded::EmbeddedReplica;
use super::fence_files::FenceFiles;
use super::guard::Guard;
use super::health::report::Reporter;
use super::health::{self, Heartbeat};
use super::kernel_mount::{self, KernelMountError, MountIdentity, Unmount, UnmountError};
use super::plan::MountPlan;
use super::stop_signals::{STOP_STEP_LIMIT, StopSignals, within_limit};
use super::take_over::predecessor::{self, ServingMount, TakeOverListener};
use super::take_over::successor::{self, TakenOver};
use super::{idle, mountpoint, session};
use crate::caller::Capability;
use crate::caller::mounts::{Automount, mounts_at};
use crate::caller::process::Proc;
use crate::caller::processes::Processes;
use crate::fuse::session::{ClientService, EventStream};
use crate::fuse::{Served, Watching, serve};
use crate::inotify::supervisor::ReplayHelper;
use crate::kernel::system::SystemTimer;

/// The number of unmount attempts, and the time between them, before a busy mount is detached.
const UNMOUNT_TRIES: u32 = 8;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(100);
/// How long processes can continue to use a detached mount, or a bind mount, before the mount
/// process exits.
const DETACHED_LIMIT: Duration = Duration::from_millis(500);
/// How long `-o early` waits for a server, so that wrong settings usually fail the start.
const EARLY_LIMIT: Duration = Duration::from_secs(1);
/// The mount counts as hung after this long without a heartbeat, or after its session timeout if
/// that is longer.
const HANG_LIMIT: Duration = Duration::from_secs(30);

/// The exit status after a stop that has dropped kept data. The units name it in
/// `RestartPreventExitStatus=`.
pub(super) const DATA_LOST: u8 = 3;

/// The components of a working mount.
pub(super) struct RunningMount<'a> {
    plan: &'a MountPlan,
    pub servers: ConnectString,
    replica: Option<EmbeddedReplica>,
    kernel: KernelSide,
    /// The process from which the mount was taken over. It exits when this is dropped.
    pub predecessor: Option<Channel>,
}

/// The mount in the kernel and what serves it.
struct KernelSide {
    identity: MountIdentity,
    mount: ServingMount,
    take_overs: Option<TakeOverListener>,
    /// Writes the report for `znode ensemble mounts`. `None` unless the start has written the first
    /// one.
    reporter: Option<Reporter>,
}

/// Whether a new mount has its session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    Connected,
    /// `-o early`: no server has answered yet.
    Early,
}

impl<'a> RunningMount<'a> {
    pub(super) async fn start(plan: &'a MountPlan, guard: &mut Guard) -> Result<RunningMount<'a>> {
        if let Some(live) = &plan.live_mount {
            let taken = RunningMount::take_over(plan, live, guard).await;
            return taken
                .with_context(|| format!("cannot take over {}", live.mountpoint.display()));
        }
        let (servers, replica) = match &plan.invocation.source {
            MountSource::Servers(servers) => (servers.clone(), None),
            MountSource::Embedded { directory, listen } => {
                let replica = EmbeddedReplica::start(directory, *listen).await?;
                (servers_of(&replica), Some(replica))
            }
        };
        match RunningMount::start_client(plan, guard, &servers).await {
            Ok(kernel) => Ok(RunningMount { plan, servers, replica, kernel, predecessor: None }),
            Err(error) => {
                if let Some(replica) = replica {
                    within_limit("stopping the replica", replica.stop()).await;
                }
                Err(error)
            }
        }
    }

    async fn take_over(
        plan: &'a MountPlan,
        live: &MountEntry,
        guard: &mut Guard,
    ) -> Result<RunningMount<'a>> {
        let MountSource::Servers(servers) = plan.invocation.source.clone() else {
            anyhow::bail!("--embedded does not support that (unmount it and mount it again)");
        };
        let TakenOver { identity, mount, predecessor } =
            successor::take_over(plan, &servers, live, guard).await?;
        let kernel = KernelSide::new(identity, mount, TakeOverListener::listen(identity.device));
        Ok(RunningMount { plan, servers, replica: None, kernel, predecessor: Some(predecessor) })
    }

    async fn start_client(
        plan: &MountPlan,
        guard: &mut Guard,
        servers: &ConnectString,
    ) -> Result<KernelSide> {
        let events = Arc::new(EventStream::default());
        let opening = async {
            let service = Arc::new(session::open(servers, plan, events.clone()).await?);
            let mut reporter = Reporter::new(plan, service.client());
            let report =
                OptionFuture::from(reporter.as_mut().map(|reporter| reporter.update(Vec::new())));
            let (watched, _) = tokio::join!(session::watch_everything(service.client()), report);
            anyhow::Ok((service, watched.map(|()| events), reporter))
        };
        let (service, events, reporter) = tokio::select! {
            opened = opening => opened?,
            () = tokio::time::sleep(EARLY_LIMIT), if plan.invocation.options.early => {
                let events = Arc::new(EventStream::default());
                let service = Arc::new(session::open_later(servers, plan, events.clone())?);
                return KernelSide::mount(plan, guard, service, Some(events), servers, Start::Early);
            }
        };

        let client = service.client().clone();
        let refusal = events.as_ref().err().copied();
        let mounted = match refusal {
            Some(refusal) if plan.invocation.options.mount.stale.is_some() => {
                Err(session::requires_watch("stale", refusal))
            }
            _ => KernelSide::mount(plan, guard, service, events.ok(), servers, Start::Connected),
        };
        if let (Ok(kernel), Some(refusal)) = (&mounted, refusal) {
            kernel.mount.served.report_watch_refusal(refusal);
        }
        if mounted.is_err() {
            within_limit("closing the session", client.close()).await;
        }
        Ok(KernelSide { reporter, ..mounted? })
    }

    pub(super) fn mountpoint(&self) -> &Path {
        &self.plan.invocation.mountpoint
    }

    /// Warns if programs will miss events for remote changes.
    pub(super) async fn check_events(&self) {
        let invocation = &self.plan.invocation;
        let own = ThreadId::main_of(std::process::id());
        // Only root can have CAP_FOWNER, so a warning would not help other users.
        let lacks_fowner = invocation.options.access != Access::Owner
            && nix::unistd::geteuid().is_root()
            && !Proc::default().is_capable(own, Capability::Fowner, 0);
        let check = self.kernel.mount.served.check_replay(lacks_fowner);
        let limit = invocation.options.connect_timeout();
        let Ok(Some(defect)) = tokio::time::timeout(limit, check).await else { return };
        self.plan.warn(&format!("inotify events for remote changes: {defect}"));
    }

    /// Warns if the kernel limits the time of a request. A mount cannot opt out of that.
    pub(super) fn check_request_timeout(&self) {
        if let Some(seconds) = crate::caller::request_timeout_seconds() {
            self.plan.warn(&format!(
                "the kernel aborts this mount if a call waits for {seconds} s, as flock may (set \
                 the sysctls fs.fuse.default_request_timeout and fs.fuse.max_request_timeout to 0, \
                 and mount again)"
            ));
        }
    }

    /// Returns the text for standard output.
    pub(super) fn announcement(&self) -> String {
        let mountpoint = self.mountpoint().display();
        let done = if self.plan.live_mount.is_some() { "took over" } else { "mounted" };
        let mut text = format!("{done} {} on {mountpoint}\n", self.servers);
        if let Some(replica) = &self.replica {
            let address = replica.address();
            let command =
                if nix::unistd::geteuid().is_root() { "umount" } else { "fusermount3 -u" };
            let clients = match &self.plan.invocation.source {
                MountSource::Embedded { listen: Listen::Private(_), .. } => {
                    " for you and root only"
                }
                _ => "",
            };
            text.push_str(&format!(
                "embedded replica listens on {address}{clients}; try: znode -s {address} ls /\n\
                 to unmount and stop it: {command} {mountpoint}\n"
            ));
        }
        text
    }

    pub(super) fn log_start(&self) {
        // In the foreground, the line on standard output makes this log entry redundant.
        if !self.plan.invocation.foreground {
            tracing::info!(
                source = %self.servers, mountpoint = %self.mountpoint().display(),
                "{}", if self.plan.live_mount.is_none() { "mounted" } else { "took the mount over" }
            );
        }
    }

    pub(super) async fn serve_until_the_end(
        mut self,
        guard: &mut Guard,
        signals: &mut StopSignals,
    ) -> ExitCode {
        let mut take_overs = self.kernel.take_overs.take();
        let (mut heartbeats, mut shown) = self.announce_health();
        let mut unusable = self.connect_if_early();
        loop {
            tokio::select! {
                request = self.next_take_over(&mut take_overs) => {
                    if self.hand_over(request, guard).await {
                        return ExitCode::SUCCESS;
                    }
                }
                never = self.keep_guarded(guard, &mut heartbeats, &mut shown) => match never {},
                Some(error) = unusable.recv() => {
                    tracing::error!(error = %format_args!("{error:#}"), "cannot use the tree; exiting");
                    return self.leave(guard).await;
                }
                never = crate::fuse::problems::log(&self.kernel.mount.served, &self.kernel.mount.client) => match never {},
                never = idle::prevent_idle_unmount(self.mountpoint(), &self.kernel.mount.served) => match never {},
                () = self.kernel.mount.served.finished() => {
                    return self.end_after_disconnection(guard).await;
                }
                reason = self.replica_failed() => {
                    tracing::error!(%reason, "embedded replica failed; exiting");
                    return self.leave(guard).await;
                }
                name = signals.next() => break tracing::info!(signal = %name, "unmounting"),
            }
        }
        drop(take_overs);
        guard.expect_heartbeat(None);
        self.stop(signals).await
    }

    /// Returns whether the successor has the mount.
    async fn hand_over(&self, request: predecessor::TakeOverRequest, guard: &mut Guard) -> bool {
        let Ok(wake_mount) = guard.mount_waker() else { return false };
        // No task runs during the transfer, so the heartbeats stop.
        guard.expect_heartbeat(None);
        predecessor::hand_over(request, self.kernel.mount.clone(), wake_mount).await
    }

    /// Exits after the FUSE connection has ended: by an unmount, or because the kernel has aborted it.
    async fn end_after_disconnection(self, guard: &mut Guard) -> ExitCode {
        if self.is_left_behind() {
            tracing::error!("the kernel closed the FUSE connection; exiting");
            return self.leave(guard).await;
        }
        tracing::info!(mountpoint = %self.mountpoint().display(), "unmounted; exiting");
        service_manager::stopping();
        self.kernel.mount.served.stop_replay().await;
        self.close().await
    }

    /// Tells systemd that the mount is ready. Returns the receiver of heartbeats, and the initial
    /// status line.
    fn announce_health(&mut self) -> (watch::Receiver<Heartbeat>, String) {
        let ServingMount { served, client, .. } = self.kernel.mount.clone();
        let Heartbeat { line, .. } = Heartbeat::of(&served, &client);
        if self.plan.live_mount.is_none() || service_manager::is_reload() {
            service_manager::ready_with(&line);
        } else {
            service_manager::ready();
        }
        let reporter = self.kernel.reporter.take().or_else(|| Reporter::new(self.plan, &client));
        (health::start(self.plan, served, client, reporter), line)
    }

    /// With `-o early`, waits for the first connection in the background. The returned channel gets
    /// the error if the tree turns out to be unusable.
    fn connect_if_early(&self) -> mpsc::Receiver<anyhow::Error> {
        let (failed, failure) = mpsc::channel(1);
        let ServingMount { served, client, .. } = self.kernel.mount.clone();
        let servers = self.servers.clone();
        if served.is_early() {
            tracing::info!("no server has answered yet; calls wait for the first connection");
            tokio::spawn(async move {
                match session::first_connection(&client, &servers).await {
                    Ok(()) => served.end_early().await,
                    Err(error) => drop(failed.send(error).await),
                }
            });
        }
        failure
    }

    async fn next_take_over(
        &self,
        take_overs: &mut Option<TakeOverListener>,
    ) -> predecessor::TakeOverRequest {
        let Some(take_overs) = take_overs else { return std::future::pending().await };
        let servers = self.replica.is_none().then_some(&self.servers);
        take_overs.next(self.plan, servers, &self.kernel.mount).await
    }

    /// Waits until the embedded replica fails, and returns the reason. Never returns if the mount
    /// has none.
    async fn replica_failed(&self) -> String {
        match &self.replica {
            Some(replica) => replica.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Forwards heartbeats to the guard and systemd, and restarts the guard whenever it is killed.
    /// Probes the replay helper after each SIGCHLD, which also reports that a child was stopped.
    async fn keep_guarded(
        &self,
        guard: &mut Guard,
        heartbeats: &mut watch::Receiver<Heartbeat>,
        shown: &mut String,
    ) -> ! {
        let Ok(mut child_changed) = signal(SignalKind::child()) else {
            std::future::pending::<!>().await;
        };
        let ServingMount { served, client, .. } = &self.kernel.mount;
        let hang_limit = || Some(HANG_LIMIT.max(client.negotiated_timeout()));
        served.probe_helper();
        guard.expect_heartbeat(hang_limit());
        let mut has_failed = false;
        loop {
            tokio::select! {
                // A failed start of the guard may raise SIGCHLD too. To avoid a busy loop, retry
                // only at the next heartbeat.
                _ = child_changed.recv(), if !has_failed => served.probe_helper(),
                Ok(()) = heartbeats.changed(), if has_failed || service_manager::is_present() => {
                    guard.expect_heartbeat(hang_limit());
                    let heartbeat = heartbeats.borrow().clone();
                    health::show(&heartbeat, shown);
                }
            }

            if !guard.has_ended() {
                continue;
            }
            let started = Guard::start(self.mountpoint(), &self.plan.log).and_then(|mut new| {
                new.arm(self.kernel.identity)?;
                Ok(new)
            });
            match started {
                Ok(new) => {
                    *guard = new;
                    has_failed = false;
                    guard.expect_heartbeat(hang_limit());
                    tracing::warn!("restarted the guard process, which was killed");
                }
                Err(_) if has_failed => {}
                Err(error) => {
                    has_failed = true;
                    tracing::error!(%error, "cannot restart the guard process; retrying");
                }
            }
        }
    }

    /// Unmounts, closes the session and stops the replica, each with a timeout. Fails if the
    /// mount remains.
    pub(super) async fn stop(self, signals: &mut StopSignals) -> ExitCode {
        let mut is_left = false;
        service_manager::stopping();
        // Before the unmount, so that their cleanups find the tree and not the directory below.
        self.kernel.mount.served.end_jobs().await;
        self.kernel.mount.served.stop_replay().await;
        if !self.kernel.mount.served.is_finished() || self.is_mounted() {
            if let Err(error) = self.unmount(signals).await {
                tracing::error!(path = %self.mountpoint().display(), %error, "cannot unmount");
                is_left = true;
            }
            tokio::select! {
                () = self.wait_for_users() => {}
                name = signals.next() => tracing::warn!(
                    signal = %name,
                    "second signal; exiting at once"
                ),
            }
        }
        let status = self.close().await;
        if is_left { ExitCode::FAILURE } else { status }
    }

    /// Waits briefly for the last users of an unmounted tree, and then for the commits of the files
    /// that they have closed.
    async fn wait_for_users(&self) {
        let served = &self.kernel.mount.served;
        let _ = tokio::time::timeout(DETACHED_LIMIT, served.finished()).await;
        if served.is_disconnected() {
            let limit = self.kernel.mount.client.negotiated_timeout() + STOP_STEP_LIMIT;
            let _ = tokio::time::timeout(limit, served.finished()).await;
            return;
        }
        tracing::warn!(
            "the mount is still in use or bound elsewhere; its users get ENOTCONN, and their \
             inotify watches get no event until they release it"
        );
        let _ = tokio::time::timeout(DETACHED_LIMIT, served.settle()).await;
    }

    /// Exits after a failure without unmounting, so that programs cannot write to the directory
    /// below until the next start replaces the mount.
    async fn leave(self, guard: &mut Guard) -> ExitCode {
        service_manager::stopping();
        guard.leave_mount();
        self.kernel.mount.served.stop_replay().await;
        // This status comes first, since it makes systemd replace the dead mount.
        let _ = self.close().await;
        ExitCode::from(1)
    }

    /// Ends the session, and returns the exit status of a stop that has not failed otherwise.
    async fn close(self) -> ExitCode {
        self.kernel.mount.served.end_jobs().await;
        let lost = self.kernel.mount.served.drop_kept();
        within_limit("committing open files", self.kernel.mount.served.commit_at_stop()).await;
        within_limit("closing the session", self.kernel.mount.client.close()).await;
        if let Some(replica) = self.replica {
            within_limit("stopping the replica", replica.stop()).await;
        }
        if lost == 0 { ExitCode::SUCCESS } else { ExitCode::from(DATA_LOST) }
    }

    fn is_mounted(&self) -> bool {
        MountIdentity::at(self.mountpoint()).is_ok_and(|found| found == self.kernel.identity)
    }

    /// Returns whether the mount is still there after its connection has ended. At an automount
    /// point, the stat may find the next mount instead, which can have the same identity before
    /// Linux 6.8. So there, the mount must also be dead.
    fn is_left_behind(&self) -> bool {
        let place = self.mountpoint();
        self.is_mounted()
            && (Automount::of(place).is_none() || kernel_mount::dead_mount(place).is_some())
    }

    /// Retries for a while, then detaches the mount. A second signal detaches it at once.
    async fn unmount(&self, signals: &mut StopSignals) -> Result<(), UnmountError> {
        for _ in 0..UNMOUNT_TRIES {
            match self.unmount_once(Unmount::UnlessBusy).await {
                Ok(()) | Err(UnmountError::NotMounted) => return Ok(()),
                Err(UnmountError::Busy) => {}
                Err(UnmountError::Other(reason)) => {
                    tracing::warn!(path = %self.mountpoint().display(), %reason, "cannot unmount");
                    break;
                }
            }
            tokio::select! {
                () = tokio::time::sleep(UNMOUNT_PAUSE) => {}
                _ = signals.next() => break,
            }
        }
        match self.unmount_once(Unmount::Detach).await {
            Ok(()) => {
                let place = self.mountpoint().display();
                tracing::warn!(
                    mountpoint = %place,
                    "mountpoint busy; detached it, open files become unusable"
                );
                Ok(())
            }
            Err(UnmountError::NotMounted) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn unmount_once(&self, mode: Unmount) -> Result<(), UnmountError> {
        let identity = self.kernel.identity;
        let is_served = !self.kernel.mount.served.is_disconnected();
        // A directory above the mountpoint may have been renamed. The mount can only be located while
        // it is served: afterwards, the kernel reuses its numbers.
        let moved = if is_served { identity.locate() } else { None };
        let mountpoint = moved.unwrap_or_else(|| self.mountpoint().to_owned());

        // Use a blocking thread, since the kernel may send requests to this process as it unmounts.
        let unmounting = move || match kernel_mount::unmount(&mountpoint, identity, mode) {
            Err(UnmountError::NotMounted)
                if is_served
                    && mounts_at(&mountpoint).any(|entry| entry.device == identity.device) =>
            {
                Err(UnmountError::Other("another mount covers it".into()))
            }
            result => result,
        };
        match tokio::task::spawn_blocking(unmounting).await {
            Ok(result) => result,
            Err(error) => Err(UnmountError::Other(error.to_string())),
        }
    }
}

impl KernelSide {
    fn new(
        identity: MountIdentity,
        mount: ServingMount,
        take_overs: io::Result<TakeOverListener>,
    ) -> KernelSide {
        if let Err(error) = &take_overs {
            tracing::warn!(%error, "cannot listen for a successor; --take-over will fail");
        }
        KernelSide { identity, mount, take_overs: take_overs.ok(), reporter: None }
    }

    /// Mounts and serves the tree. Any process can use the mount when this returns.
    fn mount(
        plan: &MountPlan,
        guard: &mut Guard,
        service: Arc<ClientService>,
        events: Option<Arc<EventStream>>,
        servers: &ConnectString,
        start: Start,
    ) -> Result<KernelSide> {
        let request = plan.mount_request(&servers.to_string());
        let client = service.client().clone();
        let watching = match events.clone() {
            Some(events) => {
                let helper = ReplayHelper::start(&request.mountpoint)
                    .context("cannot start the replay helper process")?;
                Some(Watching { events, helper })
            }
            None => None,
        };

        let lock = kernel_mount::lock(&request.mountpoint);
        // Another process may have mounted while this one has waited for a server.
        mountpoint::check_vacant(&request.mountpoint, &plan.invocation.options)?;
        let device = kernel_mount::mount(&request)?;
        drop(lock);

        let mountpoint = request.mountpoint;
        let identity = MountIdentity::at(&mountpoint).map_err(|error| {
            KernelMountError::Vanished { mountpoint: mountpoint.clone(), error }
        })?;
        let take_overs = TakeOverListener::listen(identity.device);

        let serving = || -> Result<Served> {
            guard.arm(identity)?;
            if let Some(watching) = &watching {
                watching.helper.arm(identity.device);
            }
            let runtime = tokio::runtime::Handle::current();
            let filesystem = plan.filesystem(service, SystemTimer::start(), identity);
            if filesystem.tree.options().fence {
                FenceFiles::of(&mountpoint).restore(&filesystem.locks);
                filesystem.locks.review_all();
            }

            let is_early = start == Start::Early;
            let served = serve(filesystem, device, runtime, watching, is_early)
                .context("FUSE handshake with the kernel failed")?;
            guard.check_access(plan.invocation.options.connect_timeout())?;
            Ok(served)
        };

        match serving() {
            Ok(served) => {
                Ok(KernelSide::new(identity, ServingMount { served, client, events }, take_overs))
            }
            Err(error) => {
                // Ignore a failed unmount: the caller gets the original error, and the guard can
                // unmount too.
                let _ = kernel_mount::unmount(&mountpoint, identity, Unmount::Detach);
                Err(error)
            }
        }
    }
}

/// Returns the address to connect to: loopback if the replica listens on all addresses.
fn servers_of(replica: &EmbeddedReplica) -> ConnectString {
    let mut address = replica.address();
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            std::net::SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            std::net::SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        });
    }
    ConnectString { servers: vec![(address.ip().to_string(), address.port())], chroot: None }
}
