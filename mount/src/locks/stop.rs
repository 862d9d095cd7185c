//! When the mount shuts down, waits for the jobs of `znode fs flock` to end before their locks are
//! released. [`znodefs_common::program::handover`] describes the protocol.

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_common::mount_request::CHECK_OFFSET;
use znodefs_common::program::handover::HANDOVER_DELAY;
use znodefs_mount_core::locks::registry::LockId;

use super::Locks;
use crate::failure::{Result, require};
use crate::tree::outage::POLL_PAUSE;

impl Locks {
    /// Notes a read of a locked file. Fails if it checks the lock, and the mount is stopping.
    pub(crate) fn note_read(&self, id: LockId, offset: u64) -> Result<()> {
        if offset != CHECK_OFFSET {
            return Ok(());
        }
        let mut registry = self.registry();
        require(!registry.is_stopping(), Errno::ENOTCONN)?;
        registry.note_check(id);
        Ok(())
    }

    /// Fails all further checks, and waits until their holders have let go. Plain flock(1) would learn
    /// nothing, so it is not waited for. A second call has the deadline of the first.
    pub(crate) async fn wait_for_jobs(&self) {
        let deadline = self.registry().begin_stop(self.tree.now() + HANDOVER_DELAY);
        while self.registry().has_checked_lock() && self.tree.now() < deadline {
            self.tree.sleep(POLL_PAUSE).await;
        }
    }
}
