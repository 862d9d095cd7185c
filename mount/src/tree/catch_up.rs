//! Waits until the mount has received every change that was acknowledged to any client before a
//! FUSE request arrived. Watch events precede the reply to a `sync`, so the caches are up to date
//! once that reply has arrived.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::OnceCell;
use znodefs_client::Operations;
use znodefs_wire::Request;

use super::{CallProgress, Tree};
use crate::failure::Result;
use crate::kernel::mutex::Mutex;

/// How long a `sync` waits for the one before it, so that calls can join it. In an outage their
/// timeouts must not add up.
const BATCH_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn has_caught_up() -> bool {
    CallProgress::current().is_some_and(|attempt| attempt.has_caught_up.load(Ordering::Relaxed))
}

/// Records that the current call has had the reply to a write or a `sync`, so that it needs no
/// further `sync`. `length_max` is the limit in that reply.
pub(super) fn set_caught_up(length_max: Option<u64>) {
    if let Some(attempt) = CallProgress::current() {
        *attempt.length_max.lock() = length_max;
        attempt.has_caught_up.store(true, Ordering::Relaxed);
    }
}

/// Returns the length up to which the znode can grow that the current call has just created, or has
/// [caught up with](Tree::catch_up_with). `None` if the servers have named no limit.
pub(crate) fn length_max() -> Option<u64> {
    *CallProgress::current()?.length_max.lock()
}

/// The `sync` that the calls of `-o fresh` share.
#[derive(Default)]
pub(super) struct SharedSync {
    /// The result of the next `sync`, which is not sent yet.
    next: Mutex<Arc<OnceCell<Result<()>>>>,
    in_flight: tokio::sync::Mutex<()>,
}

impl Tree {
    /// Sends a `sync`, unless the current call has already caught up. It is sent before the future
    /// is polled, so that reads can be pipelined after it.
    pub(crate) fn catch_up(&self) -> impl Future<Output = Result<()>> + use<> {
        self.at_real_root().catch_up_with("/")
    }

    /// Like [`Tree::catch_up`], and learns the [`length_max`] of a znode.
    pub(crate) fn catch_up_with(&self, path: &str) -> impl Future<Output = Result<()>> + use<> {
        // The `sync` that the calls of `-o fresh` share names no znode.
        let is_due = !has_caught_up() || self.options().fresh && path != "/";
        let synced = is_due.then(|| self.ask_length_max(path));
        async {
            if let Some(synced) = synced {
                set_caught_up(synced.await?);
            }
            Ok(())
        }
    }

    /// Sends a `sync` of a znode. Returns the length up to which it can grow, if it has a limit.
    pub(crate) fn ask_length_max(
        &self,
        path: &str,
    ) -> impl Future<Output = Result<Option<u64>>> + use<> {
        let reply = self.at_real_root().submit(&Request::Sync { path: &self.absolute(path) });
        async { Ok(reply.await?.length_max) }
    }

    /// Like [`Tree::catch_up`], with one `sync` for all calls that arrive before it is sent.
    pub(crate) async fn catch_up_together(&self) -> Result<()> {
        let SharedSync { next, in_flight } = &self.shared.shared_sync;
        let send = || async {
            let _turn = tokio::select! {
                biased;
                turn = in_flight.lock() => Some(turn),
                () = async { self.sleep(BATCH_TIMEOUT).await } => None,
            };
            // Calls that arrive from now on need a later `sync` than this one.
            *next.lock() = Arc::default();
            self.catch_up().await
        };
        let joined = next.lock().clone();
        let result = joined.get_or_init(send).await.clone();
        if result.is_ok() {
            set_caught_up(None);
        }
        result
    }
}
