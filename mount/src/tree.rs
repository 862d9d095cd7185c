//! Reads and changes znodes through the mount's session, independently of inodes and handles. Only
//! [`change`] resolves lost replies, using the markers of [`once`]. Each change names its
//! [`Target`]. [`stale`] answers reads while the servers have no quorum.

mod acl_table;
pub(crate) mod barriers;
mod binding;
pub(crate) mod catch_up;
mod change;
mod context;
pub(crate) mod filter;
#[cfg(test)]
pub(crate) mod in_memory;
pub(crate) mod lock_directory;
pub(crate) mod once;
pub(crate) mod outage;
pub(crate) mod own_znode;
mod quota;
mod read;
pub(crate) mod stale;
mod target;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_client::recipe::EventHub;
use znodefs_client::{Error, Operations, Reply, SessionState};
use znodefs_wire::{FRAME_LENGTH_MAX_DEFAULT, Request, SessionId, Stat, Zxid};

use crate::kernel::mutex::Mutex;
use crate::kernel::{Timer, Waiting};
use crate::options::MountOptions;
use acl_table::holder_names;
pub(crate) use binding::Condition;
use change::oversize::Oversize;
pub(crate) use change::{DataUpdate, next_version};
pub(crate) use context::CallProgress;
pub(crate) use target::Target;

/// The argument `watch` of a read that sets no watch.
pub(crate) const NO_WATCH: bool = false;

/// A pending request. It is executed even if the future is dropped.
pub type PendingReply = Waiting<Result<Reply, Error>>;

/// A session with an ensemble, renewed after it has expired.
pub trait Service: Send + Sync + 'static {
    /// Sends a request. Requests are executed and answered in the order of the calls.
    fn submit(&self, request: &Request<'_>) -> PendingReply;

    /// Like [`Service::submit`], with absolute paths, to which the chroot is not added.
    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply;

    /// Like [`Service::submit_absolute`] for a request whose changes below the chroot are those of
    /// `relative`, and must be recognized as this mount's own.
    fn submit_as(&self, absolute: &Request<'_>, _relative: &Request<'_>) -> PendingReply {
        self.submit_absolute(absolute)
    }

    /// Reports that the `relative` changes of [`Service::submit_as`] were made as the transaction
    /// `zxid`, although the reply was lost.
    fn note_recovered(&self, _relative: &Request<'_>, _zxid: Zxid) {}

    /// Like [`Service::submit`] for a read whose result is not cached, so that a filtered watch
    /// need not follow its directories. Nor does it follow those of [`Service::submit_absolute`].
    fn submit_unfollowed(&self, request: &Request<'_>) -> PendingReply {
        self.submit(request)
    }

    /// Returns whether the watch is filtered, or may be on the next connection.
    fn is_filtered(&self) -> bool {
        false
    }

    /// Returns whether the watch reports every change because it followed too many directories.
    fn has_filter_overflowed(&self) -> bool {
        false
    }

    /// Returns whether the servers are known to lack the extensions of `znoded`.
    fn is_apache(&self) -> bool {
        false
    }

    /// Returns the chroot, or an empty string.
    fn chroot(&self) -> &str;

    /// Returns the source of watch events, whose paths include the chroot. Waiting tasks are woken
    /// when the session ends.
    fn events(&self) -> &EventHub;

    /// Returns the current session, which changes after an expiry.
    fn session_id(&self) -> SessionId;

    fn state(&self) -> SessionState;

    /// Returns the time since the session last lost its connection.
    fn since_suspension(&self) -> Option<Duration> {
        None
    }

    /// Returns whether the connected server has no quorum.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Returns whether the servers reject the mount's certificate as revoked or expired.
    fn is_barred(&self) -> bool {
        false
    }

    /// Waits until all servers that the mount reaches reject its key as revoked.
    fn revoked(&self) -> Waiting<()> {
        Box::pin(std::future::pending())
    }

    /// Returns the session timeout on which a lease that begins now can rely.
    fn session_timeout(&self) -> Duration;

    /// Returns the connected server.
    fn server(&self) -> Option<SocketAddr>;

    /// Describes connection failures, and a certificate that expires soon.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the last zxid in any reply.
    fn last_zxid(&self) -> Zxid;

    /// Returns the maximum request length in bytes.
    fn request_length_max(&self) -> usize {
        FRAME_LENGTH_MAX_DEFAULT
    }
}

/// The typed [`Operations`] of the mount's session. Clones share their state.
#[derive(Clone)]
pub(crate) struct Tree {
    service: Arc<dyn Service>,
    clock: Arc<dyn Timer>,
    is_absolute: bool,
    is_followed: bool,
    /// Whether the session has credentials or a certificate.
    has_identity: bool,
    /// The cache of `-o stale`, and whether it may serve the reads of this clone of the tree.
    stale: Option<Arc<stale::Stale>>,
    accepts_stale: bool,
    options: Arc<MountOptions>,
    shared: Arc<Shared>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedTree {
    markers: once::Idle,
    stale: Option<stale::SavedStale>,
    #[serde(default, skip_serializing_if = "znodefs_mount_core::state::is_for_last_release")]
    quota: quota::QuotaData,
}

#[derive(Default)]
struct Shared {
    requests_sent: AtomicU64,
    /// Incremented whenever a watch event may have been missed, so that held locks are verified
    /// again.
    event_gaps: AtomicU64,
    outage: outage::Outage,
    markers: once::Markers,
    pins: acl_table::Pins,
    named: holder_names::Named,
    refusal: target::Refusal,
    /// The znodes of changes in flight whose identity the mount checks itself, because the leader
    /// cannot. They must not overlap with the deletion of an expired lock.
    compared: barriers::Barriers<Target>,
    /// The calls that have lost the reply to a change.
    unsettled: barriers::Barriers<()>,
    shared_sync: catch_up::SharedSync,
    oversize: Oversize,
    /// The last number of znodes that the servers have reported.
    count: AtomicU64,
    is_count_unsupported: AtomicBool,
    /// The quota of the root, as last reported.
    quota: Mutex<quota::QuotaData>,
}

impl Tree {
    pub(crate) fn new(
        service: Arc<dyn Service>,
        clock: Arc<dyn Timer>,
        options: Arc<MountOptions>,
    ) -> Tree {
        let shared = Arc::default();
        Tree {
            service,
            clock,
            is_absolute: false,
            is_followed: true,
            has_identity: false,
            options,
            stale: None,
            accepts_stale: false,
            shared,
        }
    }

    pub(crate) fn with_identity(self, has_identity: bool) -> Tree {
        Tree { has_identity, ..self }
    }

    pub(crate) fn options(&self) -> &MountOptions {
        &self.options
    }

    /// Returns a clone whose paths are absolute: the chroot is not added to them.
    pub(crate) fn at_real_root(&self) -> Tree {
        Tree { is_absolute: true, ..self.clone() }
    }

    /// Returns a clone of the tree and a path through which a change counts as remote. Its event is
    /// then replayed for inotify watchers, instead of being dropped as an echo.
    pub(crate) fn as_remote(&self, path: &str) -> (Tree, String) {
        (self.at_real_root(), self.absolute(path))
    }

    /// Returns a path with the chroot prepended, unless this clone's paths are absolute already.
    pub(crate) fn absolute(&self, path: &str) -> String {
        let chroot = if self.is_absolute { "" } else { self.service.chroot() };
        if path == "/" && !chroot.is_empty() { chroot.into() } else { format!("{chroot}{path}") }
    }

    /// Sends a request to the servers, bypassing the cache of `-o stale`.
    fn send(&self, request: &Request<'_>) -> PendingReply {
        self.shared.requests_sent.fetch_add(1, Ordering::Relaxed);
        let service = &self.service;
        let send = || {
            if self.is_absolute {
                self.send_within_limit(request, "", || service.submit_absolute(request))
            } else if self.is_followed {
                self.send_within_limit(request, service.chroot(), || service.submit(request))
            } else {
                service.submit_unfollowed(request)
            }
        };
        outage::counted(request, self.with_pins(request, send))
    }

    /// Sends a request whose paths include the chroot. `changes` are its effects relative to the
    /// chroot, by which its echo is recognized.
    fn submit_for(&self, absolute: &Request<'_>, changes: &[Request<'_>]) -> PendingReply {
        self.submit_as(absolute, &Request::Multi(changes.to_vec()))
    }

    fn submit_as(&self, absolute: &Request<'_>, relative: &Request<'_>) -> PendingReply {
        self.shared.requests_sent.fetch_add(1, Ordering::Relaxed);
        let send = || {
            self.send_within_limit(absolute, "", || {
                if self.is_absolute {
                    self.service.submit_absolute(absolute)
                } else {
                    self.service.submit_as(absolute, relative)
                }
            })
        };
        outage::counted(absolute, self.with_pins(absolute, send))
    }

    /// Returns the session, or 0 between its expiry and the next one.
    pub(crate) fn live_session(&self) -> SessionId {
        let has_expired = self.service.state() == SessionState::Expired;
        if has_expired { SessionId(0) } else { self.session_id() }
    }

    pub(crate) fn service(&self) -> &dyn Service {
        &*self.service
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.service.state() == SessionState::Connected
    }

    pub(crate) fn requests_sent(&self) -> u64 {
        self.shared.requests_sent.load(Ordering::Relaxed)
    }

    /// Returns the owner of a znode if that is our session.
    pub(crate) fn own_session(&self, stat: &Stat) -> Option<SessionId> {
        let own = self.session_id();
        (stat.ephemeral_owner == own && own != SessionId(0)).then_some(own)
    }

    /// Returns the maximum length of a value that fits into a request for a path.
    pub(crate) fn value_length_max(&self, path: &str) -> usize {
        /// The bytes of a request or reply besides path and value: header, lengths, version, stat,
        /// and the marker with the host's name.
        const OVERHEAD: usize = 192;
        /// The bytes reserved for the path, so that the maximum value length is the same for all
        /// but very long paths.
        const PATH_LENGTH: usize = 1024 - OVERHEAD;
        let path_length = self.service.chroot().len() + path.len();
        self.service.request_length_max().saturating_sub(OVERHEAD + path_length.max(PATH_LENGTH))
    }

    /// Returns the number of znodes as last reported, or 0.
    pub(crate) async fn count(&self) -> u64 {
        let Shared { count, is_count_unsupported, .. } = &*self.shared;
        let last = || count.load(Ordering::Relaxed);
        let asked = async {
            if !is_count_unsupported.load(Ordering::Relaxed) {
                match self.all_children_number("/").await {
                    Ok(below) => count.store(below.max(0) as u64 + 1, Ordering::Relaxed),
                    // Servers before 3.6 close the connection on `getAllChildrenNumber`.
                    Err(error) if error.code().is_some() || error.is_outcome_unknown() => {
                        is_count_unsupported.store(last() == 0, Ordering::Relaxed);
                    }
                    Err(_) => {}
                }
            }
            Ok(last())
        };
        self.or_known(asked, |_| Some(last())).await.unwrap_or(0)
    }

    /// Returns the markers of the session for a take-over. Also returns the quota and the cache of
    /// `-o stale`, which cannot be read again during an outage.
    pub(crate) fn save(&self) -> SavedTree {
        let markers = self.shared.markers.0.lock().clone();
        let quota = self.shared.quota.lock().clone();
        SavedTree { markers, quota, stale: self.stale().map(|stale| stale.save()) }
    }

    pub(crate) fn load(&self, saved: SavedTree) {
        *self.shared.markers.0.lock() = saved.markers;
        *self.shared.quota.lock() = saved.quota;
        if let Some((stale, saved)) = self.stale().zip(saved.stale) {
            stale.load(saved);
        }
    }
}

impl Operations for Tree {
    type Pending = PendingReply;

    fn submit(&self, request: &Request<'_>) -> PendingReply {
        match &self.stale {
            Some(stale) => stale.submit(self, request),
            None => self.send(request),
        }
    }

    fn session_id(&self) -> SessionId {
        self.service.session_id()
    }

    fn has_identity(&self) -> bool {
        self.has_identity
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.clock.sleep(duration)
    }
}
