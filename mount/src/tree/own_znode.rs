//! Removes a znode that this mount has created, and never a later znode at the same path.

use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::Errno;
use znodefs_client::recipe::lock_directory::may_be_lock_directory;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::znode::OwnZnode;
use znodefs_wire::ErrorCode::{BadVersion, NoAuth, NoNode, NotEmpty};
use znodefs_wire::{Request, Zxid, path};

use super::{NO_WATCH, Target, Tree};
use crate::failure::{Failure, Result, Unless};

/// The time between attempts during an outage.
const PAUSE: Duration = Duration::from_millis(100);

impl Tree {
    /// Records that the watch event for a deletion may have been missed, as while disconnected.
    /// Held locks must then be verified again.
    pub(crate) fn note_missed_events(&self) {
        self.shared.event_gaps.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn event_gaps(&self) -> u64 {
        self.shared.event_gaps.load(Ordering::Relaxed)
    }

    /// Deletes a znode unless it was deleted or replaced. Returns false if the servers refuse.
    pub(crate) async fn delete_own(&self, znode: OwnZnode) -> bool {
        // The kernel did not request this deletion, and local programs must be notified.
        let (tree, path) = self.as_remote(&znode.path);
        let with_access = || async {
            let found = tree.stat(&path, NO_WATCH).await?;
            let target = [Target::new(&*path, &found).expired()];
            if !znode.is(&found) {
                Ok(())
            } else if may_be_lock_directory(&found) {
                let (names, _) = tree.get_children(&path, NO_WATCH).await?;
                tree.remove_lock_directory(&target, &names).await
            } else {
                tree.remove(&target, Some(found.version)).await
            }
        };
        let attempt = || async {
            match with_access().await.unless(NoAuth)? {
                Some(()) => Ok(()),
                None => Box::pin(tree.delete_without_access(&path, znode.czxid)).await,
            }
        };

        // Retry only while the session lives: the ephemeral znode ends with it anyway.
        while znode.session == Some(tree.live_session()) {
            match tree.bound_to(znode.session, attempt()).await {
                Ok(()) | Err(Failure::Server(Error::SessionExpired | Error::Closed)) => break,
                Err(Failure::Server(error)) if error.is_outage() => tree.sleep(PAUSE).await,
                Err(Failure::Server(Error::Service { code: NoNode, .. })) => break,
                Err(failure) if matches!(failure.code(), Some(BadVersion | NoNode | NotEmpty)) => {}
                Err(failure) if failure.errno() == Errno::ESTALE => break,
                Err(failure) => {
                    tracing::error!(
                        %path, "cannot delete expired znode: {failure}; it remains until this mount ends"
                    );
                    return false;
                }
            }
        }
        true
    }

    /// Releases a lock after an access rule has denied this host access. The host may still list
    /// and delete its session's ephemeral znodes, which also frees a lock directory.
    async fn delete_without_access(&self, znode: &str, czxid: Option<Zxid>) -> Result<()> {
        let own = self.ephemerals(znode).await?;
        let own = own.iter().filter(|own| path::is_within(own, znode));
        let deletions: Vec<_> = own.map(|path| Request::Delete { path, version: -1 }).collect();
        if deletions.is_empty() {
            return Ok(());
        }
        let target = czxid.map_or_else(|| Target::unique(znode), |czxid| Target::at(znode, czxid));
        self.remove_with(&[target.expired()], deletions).await
    }
}
