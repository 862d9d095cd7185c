//! The interface to the kernel and to the client's [`session`]. The [`adapter`] decodes a request
//! into a [`call`], [`route`] selects its handler (the tree, [`status`] or [`replay`]), and
//! [`reply`] encodes the answer.
//!
//! [`protocol`] negotiates capabilities with the kernel, and [`notify`] invalidates its caches.
//! [`take_over`] quiesces requests so that another process can continue the mount. [`sweep`] evicts
//! unused inodes and cached replies. `hard_mount` blocks calls during an outage, and [`condition`]
//! describes the mount for monitoring.

mod adapter;
pub(crate) mod call;
pub(crate) mod condition;
mod early;
mod hard_mount;
pub(crate) mod interruption;
mod notify;
mod page_leases;
pub(crate) mod problems;
pub(crate) mod protocol;
pub(crate) mod replay;
mod reply;
pub(crate) mod route;
pub(crate) mod session;
mod status;
pub(crate) mod sweep;
pub(crate) mod take_over;

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;
use tokio::sync::watch;
use znodefs_client::Operations;
use znodefs_mount_core::naming::MARKER_PREFIX;

use crate::inotify::supervisor::{EventsDefect, ReplayHelper};
use crate::ops::files::close::hard;
use crate::ops::{Filesystem, files};
use protocol::Protocol;
use route::Router;
use session::EventStream;

/// The components that report remote changes to local programs.
pub(crate) struct Watching {
    /// Receives the session's events.
    pub events: Arc<EventStream>,
    /// The replay helper, which must be started before mounting.
    pub helper: ReplayHelper,
}

/// A tree that is served until the caller unmounts it.
#[derive(Clone)]
pub(crate) struct Served {
    filesystem: Arc<Filesystem>,
    router: Arc<Router>,
    /// A duplicate of the mount's open device.
    device: Arc<File>,
    notifier: fuser::Notifier,
    protocol: Protocol,
    is_disconnected: Arc<AtomicBool>,
    finished: watch::Sender<bool>,
    helper: Option<Arc<ReplayHelper>>,
}

/// Serves a mount that the caller has made and will unmount. `device` is its open `/dev/fuse`.
/// Without `watching`, local programs get no events for remote changes, and nothing is cached.
/// Fails if the handshake with the kernel does.
pub(crate) fn serve(
    filesystem: Filesystem,
    device: OwnedFd,
    runtime: Handle,
    watching: Option<Watching>,
    is_early: bool,
) -> io::Result<Served> {
    let filesystem = Arc::new(filesystem);
    let (events, helper) = watching.map(|watching| (watching.events, watching.helper)).unzip();
    let duplicate = device.try_clone()?.into();
    let (served, session) = Served::new(filesystem, duplicate, helper, device, runtime.clone())?;
    served.protocol.warn_of_missing();
    served.set_early(is_early);
    if let Some(events) = events {
        events.attach(&served.filesystem);
    }
    served.start(session, runtime)?;
    Ok(served)
}

type FuseSession = fuser::Session<adapter::Adapter>;

impl Served {
    /// Performs the FUSE handshake: reads the INIT request from `channel` and replies.
    fn new(
        filesystem: Arc<Filesystem>,
        device: File,
        helper: Option<ReplayHelper>,
        channel: OwnedFd,
        runtime: Handle,
    ) -> io::Result<(Served, FuseSession)> {
        let device = Arc::new(device);
        let helper = helper.map(Arc::new);
        let router = Arc::new(Router::new(helper.clone()));
        let protocol = Arc::<OnceLock<Protocol>>::default();
        let adapter = adapter::Adapter {
            filesystem: filesystem.clone(),
            router: router.clone(),
            runtime,
            protocol: protocol.clone(),
        };
        let mut config = fuser::Config::default();
        // A single thread preserves the kernel's order (a RELEASE before the next OPEN). Handlers
        // never block: they start tasks.
        config.n_threads = Some(1);
        // The adapter checks the user, since `fuser` would refuse fstat(2) of an inherited descriptor.
        let session = fuser::Session::from_fd(adapter, channel, fuser::SessionACL::All, config)?;

        if let Some(helper) = helper.clone() {
            let kernel = notify::MountedKernel::new(session.notifier(), device.clone(), helper);
            filesystem.attach(Arc::new(kernel));
        }
        let served = Served {
            filesystem,
            router,
            device,
            notifier: session.notifier(),
            protocol: *protocol.get().expect("the handshake has called `init`"),
            is_disconnected: Arc::default(),
            finished: watch::Sender::new(false),
            helper,
        };
        Ok((served, session))
    }

    /// Starts the background tasks, and the thread that reads the kernel's requests.
    fn start(&self, session: FuseSession, runtime: Handle) -> io::Result<()> {
        let Served { filesystem, is_disconnected, finished, .. } = self.clone();
        if filesystem.tree.options().cache {
            filesystem.cache.start_caching();
        }
        let tasks = [
            runtime.spawn(filesystem.replayer.clone().run()),
            runtime.spawn(crate::ops::names::renamed_locks::follow_all(filesystem.clone())),
            runtime.spawn(filesystem.tree.clone().refresh_stale()),
            runtime.spawn(sweep::run(filesystem.clone())),
            runtime.spawn(sweep::schedule(filesystem.clone())),
        ];

        std::thread::Builder::new().name("fuse".into()).spawn(move || {
            if let Err(error) = session.run() {
                tracing::error!(%error, "FUSE connection failed");
            }
            is_disconnected.store(true, Ordering::Release);
            for task in &tasks {
                task.abort();
            }
            // Commits changes from the last closes before the process may exit.
            runtime.block_on(hard::settle(&filesystem));
            finished.send_replace(true);
        })?;
        Ok(())
    }

    /// Tells the jobs of `znode fs flock` that the mount stops, and waits a moment for them to end.
    pub(crate) async fn end_jobs(&self) {
        self.filesystem.locks.wait_for_jobs().await;
    }

    /// Reports the data that is kept for closed files as lost, and returns the number of these files.
    pub(crate) fn drop_kept(&self) -> usize {
        files::stop::drop_kept(&self.filesystem)
    }

    /// Commits appends to files that are still open. Call it before closing the session.
    pub(crate) async fn commit_at_stop(&self) {
        files::stop::commit_at_stop(&self.filesystem).await;
    }

    /// Runs a test replay. Returns the reason if inotify watchers will miss remote changes.
    pub(crate) async fn check_replay(&self, lacks_fowner: bool) -> Option<EventsDefect> {
        let helper = self.helper.as_ref()?;
        helper.check(lacks_fowner).await;
        helper.defect()
    }

    /// Returns false if the session certainly owns neither ephemeral znodes of programs nor locks.
    pub(crate) async fn may_own_znodes(&self) -> bool {
        // A mount without a helper may have servers without persistent watches (before ZooKeeper
        // 3.6). Such servers close the connection on `getEphemerals`.
        if self.helper.is_none() {
            return true;
        }
        let Ok(owned) = self.filesystem.tree.at_real_root().ephemerals("/").await else {
            return true;
        };
        owned.iter().any(|path| !path.starts_with(MARKER_PREFIX))
    }

    /// Stops the replay helper, and fails the calls that wait for a server. Both would keep the
    /// mount busy during the unmount.
    pub(crate) async fn stop_replay(&self) {
        self.router.waiters.is_stopping.store(true, Ordering::Relaxed);
        if let Some(helper) = &self.helper {
            helper.stop().await;
        }
    }

    /// Returns whether the kernel has ended the connection. Commits may still be pending.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.is_disconnected.load(Ordering::Acquire)
    }

    /// Waits for the commits of closed files.
    pub(crate) async fn settle(&self) {
        hard::settle(&self.filesystem).await;
    }

    /// Waits until the tree is unmounted and no longer in use.
    pub(crate) async fn finished(&self) {
        // The wait cannot fail, since `self` owns the channel's sender.
        let _ = self.finished.subscribe().wait_for(|finished| *finished).await;
    }

    /// Returns whether the tree is unmounted and no longer in use.
    pub(crate) fn is_finished(&self) -> bool {
        *self.finished.borrow()
    }
}
