//! Serves a mounted tree on its own thread. The file system itself is in `filesystem`; the binary
//! mounts and unmounts.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::filesystem::{Filesystem, MountOptions};
use crate::kernel::MountedKernel;
use crate::kernel::fuse::Adapter;
use crate::kernel::notify::KernelNotifier;
use crate::replay::ReplayHelper;
use crate::replay::replayer;
use crate::service::Service;
use crate::service::events::EventStream;

/// The components that report remote changes to local programs.
pub struct Watching {
    /// Receives the session's events.
    pub events: Arc<EventStream>,
    /// The replay helper, which must be started before mounting.
    pub helper: ReplayHelper,
}

/// A tree that is served until the caller unmounts it.
pub struct Served {
    filesystem: Arc<Filesystem>,
    finished: watch::Receiver<bool>,
    helper: Option<Arc<ReplayHelper>>,
}

/// Serves a mount that the caller has made and will unmount. `device` is its open `/dev/fuse`.
/// Without `watching`, local programs get no events for remote changes, and nothing is cached.
///
/// # Errors
///
/// The handshake with the kernel failed.
pub fn serve(
    service: Arc<dyn Service>,
    options: MountOptions,
    device: OwnedFd,
    runtime: Handle,
    watching: Option<Watching>,
) -> io::Result<Served> {
    let filesystem = Arc::new(Filesystem::new(service, &options));
    let caches = options.cache && watching.is_some();
    let mut replaying = None;
    if let Some(Watching { events, helper }) = watching {
        let (helper, notifier) = (Arc::new(helper), KernelNotifier::new(device.try_clone()?));
        filesystem.attach(Arc::new(MountedKernel::new(notifier, helper.clone())));
        events.attach(&filesystem);
        replaying = Some(helper);
    }
    let adapter = Adapter::new(filesystem.clone(), runtime.clone(), replaying.clone());
    let access = match (options.allow_other, options.allow_root) {
        (true, _) => fuser::SessionACL::All,
        (false, true) => fuser::SessionACL::RootAndOwner,
        (false, false) => fuser::SessionACL::Owner,
    };
    let mut config = fuser::Config::default();
    // A single thread preserves the kernel's order (a release before the next open). Handlers
    // never block: they start tasks.
    config.n_threads = Some(1);
    let session = fuser::Session::from_fd(adapter, device, access, config)?;
    if caches {
        filesystem.start_caching();
    }
    Served::start(session, filesystem, runtime, replaying)
}

impl Served {
    fn start(
        session: fuser::Session<Adapter>,
        filesystem: Arc<Filesystem>,
        runtime: Handle,
        helper: Option<Arc<ReplayHelper>>,
    ) -> io::Result<Served> {
        let (finish, finished) = watch::channel(false);
        let replaying = helper.as_ref().map(|_| runtime.spawn(replayer::run(filesystem.clone())));
        let served = Served { filesystem: filesystem.clone(), finished, helper };
        std::thread::Builder::new().name("fuse".into()).spawn(move || {
            if let Err(error) = session.run() {
                tracing::error!(%error, "FUSE connection failed");
            }
            if let Some(replaying) = replaying {
                replaying.abort();
            }
            // Commits changes from the last closes before the process may exit.
            runtime.block_on(filesystem.settle());
            finish.send_replace(true);
        })?;
        Ok(served)
    }

    /// Commits appends to files that are still open. Call it before closing the session.
    pub async fn commit_at_stop(&self) {
        self.filesystem.commit_at_stop().await;
    }

    /// Stops replay, which would keep the mount busy.
    pub async fn stop_replay(&self) {
        if let Some(helper) = &self.helper {
            helper.stop().await;
        }
    }

    /// Waits until the tree is unmounted and no longer in use.
    pub async fn finished(&self) {
        let mut finished = self.finished.clone();
        // An error means that the thread has ended too.
        let _ = finished.wait_for(|finished| *finished).await;
    }

    /// Returns whether the tree is unmounted and no longer in use.
    pub fn is_finished(&self) -> bool {
        *self.finished.borrow() || self.finished.has_changed().is_err()
    }
}
