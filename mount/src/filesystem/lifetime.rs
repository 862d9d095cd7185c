//! Deletes znodes that end with an open file or a process. Their table is in [`crate::lifetimes`].

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use parking_lot::Mutex;
use znodefs::client::{Error, Operations};
use znodefs::{ErrorCode, SessionId, Stat, Zxid, path};

use super::Filesystem;
use super::create::COUNTER_DIGITS;
use crate::lifetimes::process::Process;
use crate::lifetimes::{Doomed, LifetimeId, LifetimeTable};
use crate::open_file::handle_table::Unsettled;
use crate::service::errno;
use crate::service::{NewZnode, Znodes};

/// The time between attempts during an outage.
const PAUSE: Duration = Duration::from_millis(100);

/// The table, shared with the tasks that wait for processes.
pub(super) type SharedLifetimes = Arc<Mutex<LifetimeTable>>;

/// A znode to delete after its file was closed.
pub struct PendingDeletion {
    doomed: Doomed,
    inode: u64,
    unsettled: Unsettled,
}

impl Filesystem {
    /// Ends a new znode with a process.
    pub(super) fn follow_process(&self, id: LifetimeId, process: Process) {
        let (lifetimes, znodes) = (self.lifetimes.clone(), self.znodes.clone());
        tokio::spawn(async move {
            process.ended().await;
            let doomed = lifetimes.lock().end(id);
            if let Some(doomed) = doomed {
                delete(&znodes, &doomed).await;
            }
        });
    }

    /// Returns what to delete now that a file of this inode is closed.
    pub(super) fn ending_of(&self, handle: u64, inode: u64) -> Option<PendingDeletion> {
        let doomed = self.lifetimes.lock().closed(handle)?;
        Some(PendingDeletion { doomed, inode, unsettled: self.handles.unsettle(inode) })
    }

    /// Deletes the znode of a closed file.
    pub async fn end_closed(&self, ending: PendingDeletion) {
        delete(&self.znodes, &ending.doomed).await;
        self.view.lock().inodes.update(ending.inode, None);
        drop(ending.unsettled);
    }

    /// Finds an ephemeral znode whose creation was not confirmed. `session` requested it when the
    /// last known transaction was `before`. The kernel allows only one creation at a time in a
    /// directory, so any later znode of the session there is the requested one.
    pub(super) async fn find_unconfirmed(
        &self,
        new: &NewZnode<'_>,
        session: SessionId,
        before: Zxid,
    ) -> Result<Option<(String, Stat)>, Errno> {
        loop {
            match self.try_to_find(new, session, before).await {
                // The next server may answer.
                Err(Error::ConnectionLoss { .. }) => {}
                result => return result.map_err(|error| errno::from_service(&error)),
            }
        }
    }

    async fn try_to_find(
        &self,
        new: &NewZnode<'_>,
        session: SessionId,
        before: Zxid,
    ) -> Result<Option<(String, Stat)>, Error> {
        // The next server may lag.
        let synced = self.znodes.sync(path::parent(new.path).unwrap_or("/"));
        let is_own = |stat: &Stat| stat.ephemeral_owner == session && stat.czxid > before;
        synced.await?;
        if !new.mode.is_sequential() {
            return match self.znodes.stat(new.path, false).await {
                Ok(stat) => Ok(is_own(&stat).then(|| (new.path.to_string(), stat))),
                Err(Error::Service { code: ErrorCode::NoNode, .. }) => Ok(None),
                Err(error) => Err(error),
            };
        }
        let (directory, prefix) = new.path.rsplit_once('/').unwrap_or_default();
        let directory = if directory.is_empty() { "/" } else { directory };
        let (mut names, _) = self.znodes.get_children(directory, false).await?;
        names.retain(|name| {
            let counter = name.strip_prefix(prefix).unwrap_or_default();
            counter.len() == COUNTER_DIGITS.len() && counter.bytes().all(|b| b.is_ascii_digit())
        });
        names.sort_unstable_by(|one, other| other.cmp(one));
        for name in names {
            let path = path::join(directory, &name);
            match self.znodes.stat(&path, false).await {
                Ok(stat) if is_own(&stat) => return Ok(Some((path, stat))),
                // Those with lower counters are even older.
                Ok(stat) if stat.czxid <= before => return Ok(None),
                Ok(_) | Err(Error::Service { code: ErrorCode::NoNode, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// Deletes a znode unless it was deleted or replaced. The server can only check the version of the
/// data, so a znode that is deleted by another client and recreated by this session at the same
/// moment is deleted too.
async fn delete(znodes: &Znodes, doomed: &Doomed) {
    // The kernel did not request this deletion, so its event must count as remote to notify local
    // programs. Only requests below the chroot are recognized as our own.
    let path = &format!("{}{}", znodes.service().chroot(), doomed.path);
    let znodes = znodes.at_real_root();
    // It is deleted together with its session.
    while znodes.service().session_id() == doomed.session {
        let result = match znodes.stat(path, false).await {
            Ok(found) if doomed.is(&found) => znodes.delete(path, Some(found.version)).await,
            Ok(_) => return,
            Err(error) => Err(error),
        };
        match result {
            Ok(()) | Err(Error::Service { code: ErrorCode::NoNode, .. }) => return,
            Err(Error::Service { code: ErrorCode::BadVersion, .. }) => {}
            Err(Error::ConnectionLoss { .. } | Error::TimedOut { .. }) => {
                tokio::time::sleep(PAUSE).await;
            }
            Err(Error::SessionExpired | Error::Closed) => return,
            Err(error) => {
                tracing::error!(
                    %path,
                    "cannot delete expired znode: {error}; it remains until this mount ends"
                );
                return;
            }
        }
    }
}
