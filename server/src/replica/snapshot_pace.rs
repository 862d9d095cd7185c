//! Decides when the next snapshot is due. No I/O.
//! The cost of a snapshot is proportional to the size of the tree. It saves the replay and the disk
//! space of the log before it. So by default, a snapshot is due when the log since the last one is
//! as large as the tree. This limits disk usage to a multiple of the tree's size, and at most
//! doubles the amount of data written.

use crate::config::ServerConfig;

/// The schedule of snapshots.
pub(super) struct SnapshotPace {
    /// Transactions since the last snapshot began.
    pub txns: u64,
    /// Their length in the log in bytes.
    pub bytes: u64,
    pub txns_due: u64,
    pub bytes_due: u64,
    pub running: bool,
    /// The monotonic time in microseconds at which the last one began.
    pub begun_us: u64,
    random: fastrand::Rng,
}

impl SnapshotPace {
    pub(crate) fn new(seed: u64) -> SnapshotPace {
        let (txns_due, bytes_due) = (u64::MAX, u64::MAX);
        let (txns, bytes, running, begun_us) = (0, 0, false, 0);
        let random = fastrand::Rng::with_seed(seed);
        SnapshotPace { txns, bytes, txns_due, bytes_due, running, begun_us, random }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.txns >= self.txns_due || self.bytes >= self.bytes_due
    }

    /// Resets the counters when a snapshot begins. The next one is due at a random point in the
    /// second half of each limit, so that replicas do not write snapshots at the same time.
    pub(crate) fn begin(&mut self, config: &ServerConfig, tree_size: u64) {
        self.txns = 0;
        self.bytes = 0;
        self.txns_due = match config.snapshot_txns {
            0 => u64::MAX,
            txns => self.spread(txns),
        };
        self.bytes_due = match config.snapshot_log_bytes {
            // A log file is preallocated anyway.
            0 => self.spread(tree_size.max(config.log_preallocation)),
            u64::MAX => u64::MAX,
            bytes => self.spread(bytes),
        };
    }

    fn spread(&mut self, most: u64) -> u64 {
        let half = (most / 2).max(1);
        half + self.random.u64(..half)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(config: &ServerConfig, tree_size: u64) -> (u64, u64) {
        let mut pace = SnapshotPace::new(5);
        pace.begin(config, tree_size);
        (pace.txns_due, pace.bytes_due)
    }

    #[test]
    fn the_limit_is_the_size_of_the_tree_unless_configured() {
        let mut config = ServerConfig::standalone("/none", "127.0.0.1:0".parse().unwrap());
        config.log_preallocation = 1 << 20;
        for (tree_size, most) in [(0, 1 << 20), (1 << 30, 1 << 30)] {
            let (txns, bytes) = due(&config, tree_size);
            assert_eq!(txns, u64::MAX);
            assert!((most / 2..most).contains(&bytes), "{tree_size}: {bytes}");
        }
        (config.snapshot_txns, config.snapshot_log_bytes) = (1_000, u64::MAX);
        let (txns, bytes) = due(&config, 1 << 30);
        assert!((500..1_000).contains(&txns) && bytes == u64::MAX);
        config.snapshot_log_bytes = 4_000;
        assert!((2_000..4_000).contains(&due(&config, 1 << 30).1));
    }
}
