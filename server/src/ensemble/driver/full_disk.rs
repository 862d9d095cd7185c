//! Handles a full disk: the member stops acknowledging, leaves the ensemble (a leader hands over
//! first) and keeps running; if configured, it serves reads. Once there is space, it rejoins with
//! the state on its disk.
//!
//! A failed `fdatasync` is different: its effect is unknown, so the process exits.

use tracing::{info, warn};
use znodefs_core::zab;
use znodefs_wire::Zxid;

use crate::ensemble::CoreResult;
use crate::ensemble::driver::Driver;
use crate::error::FatalError;

/// Free space in bytes that a member needs to rejoin; with less it would soon leave again.
const SPACE_NEEDED: u64 = 4 << 20;

/// Limits of the pause between checks for free space. It doubles each time the disk is full again
/// within [`BACKOFF_RESET_MS`].
const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 30_000;
const BACKOFF_RESET_MS: u64 = 60_000;

/// Schedule of the checks for free space. No I/O.
#[derive(Debug)]
pub(super) struct FullDisk {
    /// Time of the next check; `None` unless the disk is full.
    check_at_ms: Option<u64>,
    is_full: bool,
    pause_ms: u64,
    over_at_ms: Option<u64>,
}

impl FullDisk {
    pub(crate) fn new() -> FullDisk {
        FullDisk { check_at_ms: None, is_full: false, pause_ms: PAUSE_MS_MIN, over_at_ms: None }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the monotonic time of the next check in milliseconds.
    pub(crate) fn next_due_ms(&self) -> u64 {
        self.check_at_ms.unwrap_or(u64::MAX)
    }

    fn start(&mut self, now_ms: u64) {
        let relapse = self.over_at_ms.is_some_and(|at| now_ms < at + BACKOFF_RESET_MS);
        self.pause_ms = if relapse { (self.pause_ms * 2).min(PAUSE_MS_MAX) } else { PAUSE_MS_MIN };
        self.is_full = true;
        self.check_at_ms = Some(now_ms + self.pause_ms);
    }

    fn is_check_due(&mut self, now_ms: u64) -> bool {
        let due = self.next_due_ms() <= now_ms;
        if due {
            self.check_at_ms = Some(now_ms + self.pause_ms);
        }
        due
    }

    fn space_found(&mut self) {
        self.check_at_ms = None;
    }

    fn end(&mut self, now_ms: u64) {
        self.is_full = false;
        self.check_at_ms = None;
        self.over_at_ms = Some(now_ms);
    }
}

impl Driver {
    /// Leaves the ensemble if the disk has just become full.
    pub(super) fn leave_if_disk_is_full(&mut self) -> CoreResult {
        let Some(reason) = self.disk.take_newly_full() else { return Ok(()) };
        self.full_disk.start(self.now.monotonic_ms);
        self.step(zab::Event::DiskFull)?;
        let needed_mib = SPACE_NEEDED >> 20;
        if self.replica.refuses_writes() {
            warn!(needed_mib, %reason, "rejecting writes until space is free");
        } else {
            warn!(needed_mib, %reason, "leaving the ensemble until space is free");
        }
        Ok(())
    }

    /// Resumes the log if there is space.
    pub(super) fn check_full_disk(&mut self) -> CoreResult {
        if !self.full_disk.is_check_due(self.now.monotonic_ms) || !self.disk.has_space(SPACE_NEEDED)
        {
            return Ok(());
        }
        let saved = self.disk.save_pending_configuration();
        if !saved.map_err(|error| FatalError::SaveConfiguration(error.into()))? {
            return Ok(());
        }
        self.full_disk.space_found();
        if self.disk.resume() { self.rejoin(Zxid::ZERO) } else { Ok(()) }
    }

    /// Rejoins the ensemble; `last` is the last transaction in the log.
    pub(super) fn rejoin(&mut self, last: Zxid) -> CoreResult {
        info!(last_logged = %last, "disk space available again");
        self.full_disk.end(self.now.monotonic_ms);
        let found = self.disk.unblock(last);
        self.step(zab::Event::DiskHasRoom(found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_full_disks_increase_the_pause_between_checks() {
        let mut disk = FullDisk::new();
        assert_eq!(disk.next_due_ms(), u64::MAX);
        disk.start(1_000);
        assert!(disk.is_full() && !disk.is_check_due(1_999) && disk.is_check_due(2_000));
        assert_eq!(disk.next_due_ms(), 3_000, "still full");
        disk.space_found();
        assert_eq!(disk.next_due_ms(), u64::MAX, "waiting for the log");
        for (began, pause) in [(10_000, 2_000), (20_000, 4_000), (30_000, 8_000), (40_000, 16_000)]
        {
            disk.end(began - 1_000);
            assert!(!disk.is_full());
            disk.start(began);
            assert_eq!(disk.next_due_ms(), began + pause);
        }
        disk.end(50_000);
        disk.start(50_000 + BACKOFF_RESET_MS);
        assert_eq!(
            disk.next_due_ms(),
            50_000 + BACKOFF_RESET_MS + 1_000,
            "the disk was not full for a long time"
        );
    }
}
