//! Handles accesses while no server answers in time. The attributes of files that the kernel knows,
//! and the size of the file system, are returned from memory, so that `stat`, `df` and `mountpoint`
//! do not hang. Reads of contents and all changes wait for a server. [`CallProgress`] records
//! whether a failed call may be retried.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::Errno;
use znodefs_client::{Error, Reply};
use znodefs_mount_core::naming::MARKER_PREFIX;
use znodefs_mount_core::view::outage::Memory;
use znodefs_wire::response::MultiResult;
use znodefs_wire::{Request, Response, SessionId};

use super::{CallProgress, PendingReply, Tree};
use crate::failure::Result;
use crate::kernel::mutex::Mutex;

/// How long to wait for a server before falling back to cached attributes. Most reconnections are
/// faster.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The time between checks whether an outage has begun or ended.
pub(crate) const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Counts a change in the current [`CallProgress`], unless the client times out before it has sent
/// the change, or the servers refuse it.
pub(super) fn counted(request: &Request<'_>, reply: PendingReply) -> PendingReply {
    use Request::*;
    let is_change = match request {
        Create(create) => !create.path.starts_with(MARKER_PREFIX),
        _ => matches!(request, Delete { .. } | SetData { .. } | SetAcl { .. } | Multi(_)),
    };
    if !is_change {
        return reply;
    }
    let Some(attempt) = CallProgress::current() else { return reply };

    attempt.changes.fetch_add(1, Ordering::Relaxed);
    Box::pin(async move {
        let result = reply.await;
        let is_unapplied = match &result {
            Ok(Reply { response: Response::Multi(results), .. }) => {
                results.iter().any(|result| matches!(result, MultiResult::Error(_)))
            }
            Ok(_) => false,
            Err(error @ Error::Service { .. }) => !error.is_outcome_unknown(),
            Err(error) => matches!(error, Error::TimedOut { .. }),
        };
        if is_unapplied {
            attempt.one_change_unapplied();
        }
        result
    })
}

/// The current outage.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// When the outage was first noticed.
    since: Mutex<Option<Duration>>,
}

impl Outage {
    /// Returns how long to wait for a server before using cached attributes. It shrinks to zero as
    /// the outage goes on.
    fn timeout(&self, is_connected: bool, now: Duration) -> Duration {
        let mut since = self.since.lock();
        if is_connected {
            *since = None;
            return RECONNECT_TIMEOUT;
        }
        let since = *since.get_or_insert(now);
        RECONNECT_TIMEOUT.saturating_sub(now.saturating_sub(since))
    }
}

impl Tree {
    /// Returns the result of the request `asked` or, after a timeout, the cached value from
    /// `known`.
    pub(crate) async fn or_known<T>(
        &self,
        asked: impl Future<Output = Result<T>>,
        known: impl Fn(Memory) -> Option<T>,
    ) -> Result<T> {
        let mut asked = pin!(asked);
        let answer = loop {
            let timeout = self.shared.outage.timeout(self.is_connected(), self.clock.now());
            tokio::select! {
                biased;
                answer = &mut asked => break answer,
                // The async block creates the timer only if the answer is not ready at once.
                () = async { self.clock.sleep(timeout).await } => {}
            }
            // A slow but connected server may have reported changes that programs have seen. So
            // outdated attributes are used only while disconnected.
            let is_connected = self.is_connected();
            let memory = if is_connected { Memory::Current } else { Memory::Last };
            match known(memory) {
                Some(known) => return Ok(known),
                None if is_connected => continue,
                None => break asked.await,
            }
        };
        match answer {
            Err(failure) if failure.errno() == Errno::ETIMEDOUT => {
                known(Memory::Last).ok_or(failure)
            }
            answer => answer,
        }
    }

    /// Returns the time until the current outage has lasted the session timeout. Until then it
    /// counts as a failover. Returns zero before the first session.
    pub(crate) fn failover_left(&self) -> Duration {
        let has_session = self.service.session_id() != SessionId(0);
        let since = self.service.since_suspension().filter(|_| has_session);
        since.map_or(Duration::ZERO, |since| self.service.session_timeout().saturating_sub(since))
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.is_connected() && !self.service.is_read_only()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_accesses_of_an_outage_wait() {
        let (outage, start) = (Outage::default(), Duration::from_secs(100));
        let later = |ms| start + Duration::from_millis(ms);
        assert_eq!(outage.timeout(true, start), RECONNECT_TIMEOUT);
        assert_eq!(outage.timeout(false, start), RECONNECT_TIMEOUT);
        assert_eq!(outage.timeout(false, later(300)), Duration::from_millis(200));
        assert_eq!(outage.timeout(false, later(60_000)), Duration::ZERO);
        assert_eq!(outage.timeout(true, later(60_001)), RECONNECT_TIMEOUT);
        assert_eq!(outage.timeout(false, later(60_002)), RECONNECT_TIMEOUT);
    }
}
