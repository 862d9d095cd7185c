//! Decides when a member without a quorum serves reads (`readonlymode.enabled`), and when to record
//! the last committed transaction on disk. After a restart, read-only mode shows the tree up to
//! there, and a shorter log is reported as damaged. No I/O; time is an argument.

use znodefs_wire::Zxid;

use znodefs_core::zab::RoleKind;

/// Minimum time without a leader before serving reads, in milliseconds.
const WAIT_MS_MIN: u64 = 2_000;

/// Interval for recording the last committed transaction in milliseconds.
const RECORD_INTERVAL_MS: u64 = 1_000;

/// Read-only mode of a member.
#[derive(Debug)]
pub(super) struct ReadOnlyMode {
    enabled: bool,
    wait_ms: u64,
    looking_since: Option<u64>,
    /// Whether the tree reflects a single transaction, unlike after restoring a fuzzy snapshot.
    tree_is_consistent: bool,
    serves: bool,
    recorded: Zxid,
    record_at_ms: u64,
}

impl ReadOnlyMode {
    /// Creates the state after a start.
    pub(crate) fn new(enabled: bool, tick_ms: u64, tree_is_consistent: bool) -> ReadOnlyMode {
        ReadOnlyMode {
            enabled,
            wait_ms: tick_ms.max(WAIT_MS_MIN),
            looking_since: None,
            tree_is_consistent,
            serves: false,
            recorded: Zxid::ZERO,
            record_at_ms: 0,
        }
    }

    /// Whether the member serves reads only.
    pub(crate) fn serves(&self) -> bool {
        self.serves
    }

    /// Updates the role. A leader without followers still counts as looking.
    pub(crate) fn role_changed(&mut self, role: RoleKind, now_ms: u64) {
        match role {
            RoleKind::Looking => {
                self.looking_since.get_or_insert(now_ms);
            }
            RoleKind::Leading => {}
            RoleKind::Following(_) | RoleKind::Observing(_) | RoleKind::Retired => {
                self.looking_since = None;
            }
        }
    }

    /// Called when the member serves all clients: the tree is consistent then.
    pub(crate) fn service_started(&mut self) {
        self.looking_since = None;
        self.tree_is_consistent = true;
        self.record_now();
    }

    /// Called after installing a fuzzy snapshot, which is consistent only once the following
    /// transactions are applied.
    pub(crate) fn tree_replaced(&mut self) {
        self.tree_is_consistent = false;
    }

    /// Starts read-only mode if it is due; returns whether it has started.
    pub(crate) fn start_if_due(&mut self, role: RoleKind, now_ms: u64) -> bool {
        let due = role == RoleKind::Looking && self.start_at_ms() <= now_ms;
        self.serves |= due;
        due
    }

    /// Stops read-only mode; returns whether it was active.
    pub(crate) fn stop(&mut self) -> bool {
        std::mem::take(&mut self.serves)
    }

    /// Makes the next record due immediately.
    pub(crate) fn record_now(&mut self) {
        self.record_at_ms = 0;
    }

    /// Returns the last committed transaction if it has to be recorded now.
    pub(crate) fn record(&mut self, delivered: Zxid, now_ms: u64) -> Option<Zxid> {
        let due = delivered > self.recorded && self.record_at_ms <= now_ms;
        if !due || !self.tree_is_consistent {
            return None;
        }
        self.recorded = delivered;
        self.record_at_ms = now_ms + RECORD_INTERVAL_MS;
        Some(delivered)
    }

    /// Returns the monotonic time of the next action in milliseconds.
    pub(crate) fn next_due_ms(&self, delivered: Zxid) -> u64 {
        let is_new = self.tree_is_consistent && delivered > self.recorded;
        let record = if is_new { self.record_at_ms } else { u64::MAX };
        self.start_at_ms().min(record)
    }

    fn start_at_ms(&self) -> u64 {
        match self.looking_since {
            Some(since) if self.enabled && self.tree_is_consistent && !self.serves => {
                since + self.wait_ms
            }
            _ => u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Epoch;

    use super::*;
    use znodefs_core::zab::ServerId;

    fn looking(enabled: bool, whole: bool) -> ReadOnlyMode {
        let mut mode = ReadOnlyMode::new(enabled, 500, whole);
        mode.role_changed(RoleKind::Looking, 1_000);
        mode
    }

    #[test]
    fn read_only_mode_starts_after_two_seconds_without_a_leader() {
        let mut mode = looking(true, true);
        assert_eq!(mode.next_due_ms(Zxid::ZERO), 3_000);
        assert!(!mode.start_if_due(RoleKind::Looking, 2_999));
        assert!(mode.start_if_due(RoleKind::Looking, 3_000) && mode.serves());
        assert_eq!(mode.next_due_ms(Zxid::ZERO), u64::MAX, "already started");
        assert!(mode.stop() && !mode.serves() && !mode.stop());
    }

    #[test]
    fn following_a_leader_resets_the_wait_but_an_unsuccessful_candidacy_does_not() {
        let mut mode = looking(true, true);
        mode.role_changed(RoleKind::Leading, 2_000);
        assert!(!mode.start_if_due(RoleKind::Leading, 9_000));
        mode.role_changed(RoleKind::Looking, 9_000);
        assert!(mode.start_if_due(RoleKind::Looking, 9_000));
        let mut mode = looking(true, true);
        mode.role_changed(RoleKind::Following(ServerId(2)), 2_000);
        mode.role_changed(RoleKind::Looking, 9_000);
        assert!(!mode.start_if_due(RoleKind::Looking, 10_999));
        assert!(mode.start_if_due(RoleKind::Looking, 11_000));
    }

    #[test]
    fn read_only_mode_needs_a_consistent_tree_and_the_setting() {
        assert!(!looking(false, true).start_if_due(RoleKind::Looking, u64::MAX - 1));
        let mut mode = looking(true, false);
        assert!(!mode.start_if_due(RoleKind::Looking, u64::MAX - 1));
        mode.service_started();
        mode.role_changed(RoleKind::Looking, 5_000);
        assert!(mode.start_if_due(RoleKind::Looking, 7_000));
        mode.stop();
        mode.tree_replaced();
        assert!(!mode.start_if_due(RoleKind::Looking, u64::MAX - 1));
    }

    #[test]
    fn the_last_committed_transaction_is_recorded_once_per_second() {
        let zxid = |counter| Zxid::new(Epoch(1), counter);
        let mut mode = ReadOnlyMode::new(true, 2_000, true);
        assert_eq!(mode.record(zxid(1), 10), Some(zxid(1)));
        assert_eq!((mode.record(zxid(1), 5_000), mode.record(zxid(2), 1_009)), (None, None));
        assert_eq!(mode.next_due_ms(zxid(2)), 1_010);
        mode.record_now();
        assert_eq!(mode.record(zxid(2), 1_009), Some(zxid(2)));
        mode.tree_replaced();
        assert_eq!(mode.record(zxid(9), 9_999), None);
    }
}
