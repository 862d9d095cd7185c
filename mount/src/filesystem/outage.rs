//! Accesses during an outage: attributes that the kernel knows and the size of the file system are
//! returned from memory, so that `stat`, `df` and `mountpoint` do not hang. Contents and changes
//! wait for a server.

use std::ffi::OsStr;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use fuser::{Errno, FileAttr};
use parking_lot::Mutex;
use znodefs::SessionId;
use znodefs::client::SessionState;

use super::{Filesystem, LookupReply};
use crate::view::inode_table::Inode;

/// How long to wait for a server before using memory. Most reconnections are faster.
const PATIENCE: Duration = Duration::from_millis(500);

/// The current outage.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// When it was first noticed.
    since: Mutex<Option<Duration>>,
}

/// Which last known states may be returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Memory {
    /// Those without later reported changes.
    Current,
    /// All.
    Last,
}

impl Memory {
    fn permits(self, inode: &Inode) -> bool {
        self == Memory::Last || !inode.is_outdated()
    }
}

impl Outage {
    /// Returns how long an access must wait now.
    fn patience(&self, is_connected: bool, now: Duration) -> Duration {
        let mut since = self.since.lock();
        if is_connected {
            *since = None;
            return PATIENCE;
        }
        let since = *since.get_or_insert(now);
        PATIENCE.saturating_sub(now.saturating_sub(since))
    }
}

impl Filesystem {
    pub(super) fn is_connected(&self) -> bool {
        self.znodes.service().state() == SessionState::Connected
    }

    /// Returns the last known inode of a name, except for ephemeral znodes, whose owner may no
    /// longer be alive.
    pub(super) fn known_entry(
        &self,
        parent: u64,
        name: &OsStr,
        memory: Memory,
    ) -> Option<LookupReply> {
        let name = name.to_str()?;
        let mut view = self.view.lock();
        let known = view.last_known(parent, name)?.clone();
        if !memory.permits(&known) || known.znode.stat.ephemeral_owner != SessionId(0) {
            return None;
        }
        self.show(&mut view, (parent, name), known.view, &known.path, known.znode).ok()
    }

    /// Returns the last known attributes of an inode.
    pub(super) fn last_attributes(&self, number: u64, memory: Memory) -> Option<FileAttr> {
        let mut view = self.view.lock();
        view.inodes.get(number).filter(|inode| memory.permits(inode))?;
        self.attributes(&mut view, number)
    }

    /// Returns the servers' answer or, after a timeout, the last known one.
    pub(super) async fn or_known<T>(
        &self,
        asked: impl Future<Output = Result<T, Errno>>,
        known: impl Fn(Memory) -> Option<T>,
    ) -> Result<T, Errno> {
        let mut asked = pin!(asked);
        let answer = loop {
            let patience = self.outage.patience(self.is_connected(), self.clock.now());
            tokio::select! {
                biased;
                answer = &mut asked => break answer,
                () = self.clock.sleep(patience) => {}
            }
            // A server that is slow may have reported changes, which programs have seen.
            let is_connected = self.is_connected();
            let memory = if is_connected { Memory::Current } else { Memory::Last };
            match known(memory) {
                Some(known) => return Ok(self.remembered(known)),
                None if is_connected => {}
                None => break asked.await,
            }
        };
        match answer {
            Err(Errno::ETIMEDOUT) => {
                known(Memory::Last).map(|known| self.remembered(known)).ok_or(Errno::ETIMEDOUT)
            }
            answer => answer,
        }
    }

    /// Prevents the kernel from caching an answer from memory.
    fn remembered<T>(&self, known: T) -> T {
        self.view.lock().interrupt();
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_looks_of_an_outage_wait() {
        let (outage, start) = (Outage::default(), Duration::from_secs(100));
        let later = |ms| start + Duration::from_millis(ms);
        assert_eq!(outage.patience(true, start), PATIENCE);
        assert_eq!(outage.patience(false, start), PATIENCE);
        assert_eq!(outage.patience(false, later(300)), Duration::from_millis(200));
        assert_eq!(outage.patience(false, later(60_000)), Duration::ZERO);
        assert_eq!(outage.patience(true, later(60_001)), PATIENCE);
        assert_eq!(outage.patience(false, later(60_002)), PATIENCE);
    }
}
