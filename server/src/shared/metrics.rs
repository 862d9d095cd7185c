//! Counters of a replica for the four-letter words and the admin server. The names in the comments
//! are those of `mntr`. Relaxed atomics: nothing waits here, and nothing is decided by these
//! numbers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use crate::persistence::LogStatistics;

pub(crate) use crate::base::distribution::{Distribution, Summary};

/// A number that grows until it is reset.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Returns the sum since the start or the last reset.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A limit with a counter in `mntr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Connections closed before they sent a ConnectRequest.
    Handshakes,
    Sessions,
    Watches,
    /// Writes rejected for a quota or the number of ephemeral znodes.
    Quotas,
    /// `auth` requests rejected for their length or number.
    Identities,
    /// Times that a connection had to wait for buffer memory.
    Buffers,
    /// Connections closed because the client did not read its replies.
    Readers,
}

impl Limit {
    /// All limits in declaration order.
    pub const ALL: [Limit; 7] = [
        Limit::Handshakes,
        Limit::Sessions,
        Limit::Watches,
        Limit::Quotas,
        Limit::Identities,
        Limit::Buffers,
        Limit::Readers,
    ];

    /// Returns the name of the counter, which `mntr` prefixes with `zk_limited_`.
    pub fn name(self) -> &'static str {
        match self {
            Limit::Handshakes => "handshakes",
            Limit::Sessions => "sessions",
            Limit::Watches => "watches",
            Limit::Quotas => "quotas",
            Limit::Identities => "identities",
            Limit::Buffers => "buffers",
            Limit::Readers => "readers",
        }
    }
}

/// Minimum, mean and maximum of a time in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LatencySummary {
    pub min_ms: u64,
    pub average_ms: f64,
    pub max_ms: u64,
}

impl LatencySummary {
    /// Returns the mean with at most four decimals, as ZooKeeper prints it: `0.0`, `7.75`.
    pub fn average(&self) -> String {
        format!("{:?}", (self.average_ms * 1e4).round() / 1e4)
    }
}

/// Latencies of one connection; the caller holds a lock.
#[derive(Clone, Copy, Debug)]
pub struct LatencyMeter {
    count: u64,
    total_ms: u64,
    min_ms: u64,
    max_ms: u64,
}

impl Default for LatencyMeter {
    fn default() -> LatencyMeter {
        LatencyMeter { count: 0, total_ms: 0, min_ms: u64::MAX, max_ms: 0 }
    }
}

impl LatencyMeter {
    /// Adds `count` requests with the same latency.
    pub fn add(&mut self, latency_ms: u64, count: u64) {
        self.count += count;
        self.total_ms += latency_ms * count;
        self.min_ms = self.min_ms.min(latency_ms);
        self.max_ms = self.max_ms.max(latency_ms);
    }

    /// Returns minimum, mean and maximum.
    pub fn summary(&self) -> LatencySummary {
        summary(self.count, self.total_ms, self.min_ms, self.max_ms)
    }
}

fn summary(count: u64, total_ms: u64, min_ms: u64, max_ms: u64) -> LatencySummary {
    if count == 0 {
        return LatencySummary::default();
    }
    LatencySummary { min_ms, average_ms: total_ms as f64 / count as f64, max_ms }
}

/// The last, the smallest and the greatest of some sizes in bytes; `None` before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes(Option<[u64; 3]>);

impl Sizes {
    pub fn add(&mut self, size: u64) {
        self.merge(Sizes(Some([size; 3])));
    }

    /// Adds sizes that came later.
    pub fn merge(&mut self, later: Sizes) {
        let Some([last, min, max]) = later.0 else { return };
        self.0 = Some(match self.0 {
            Some([_, own_min, own_max]) => [last, own_min.min(min), own_max.max(max)],
            None => [last, min, max],
        });
    }

    /// Returns the last, smallest and greatest value, or -1 if there is none, as in ZooKeeper.
    pub fn values(&self) -> [i64; 3] {
        self.0.map_or([-1; 3], |sizes| sizes.map(|size| size as i64))
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [last, min, max] = self.values();
        write!(f, "{last}/{min}/{max}")
    }
}

/// Packets sent to a client that are not counted yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct SentPackets {
    /// Replies and notifications.
    pub count: u64,
    /// Bytes of all frames, without their lengths.
    pub bytes: u64,
    /// Sizes of the frames, without their lengths.
    pub sizes: Sizes,
}

impl SentPackets {
    /// Adds a frame of `length` bytes, the four of its length included.
    pub fn add(&mut self, length: usize) {
        let size = (length as u64).saturating_sub(4);
        self.count += 1;
        self.bytes += size;
        self.sizes.add(size);
    }
}

/// Counters of the whole replica.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Frames and four-letter words from clients (`packets_received`).
    pub packets_received: Counter,
    /// Their bytes (`bytes_received_count`).
    pub bytes_received: Counter,
    /// Replies and notifications to clients (`packets_sent`).
    pub packets_sent: Counter,
    /// Their bytes (`response_bytes`).
    pub bytes_sent: Counter,
    /// ConnectRequests (`connection_request_count`).
    pub connection_requests: Counter,
    /// ConnectRequests that continue a session (`connection_revalidate_count`).
    pub connections_revalidated: Counter,
    /// Connections refused because of a limit (`connection_rejected`).
    pub connections_rejected: Counter,
    /// Connections with a session that the client closed without ending it
    /// (`connection_drop_count`).
    pub connections_dropped: Counter,
    /// Connections without a ConnectRequest in time (`sessionless_connections_expired`).
    pub sessionless_expired: Counter,
    /// Waits of connections because of `globalOutstandingLimit` (`request_throttle_wait_count`).
    pub throttle_waits: Counter,
    /// Failed authentications (`auth_failed_count`).
    pub auth_failures: Counter,
    /// TLS handshakes with clients that failed (`unsuccessful_handshake`).
    pub failed_tls_handshakes: Counter,
    /// TLS handshakes above their limit (`tls_handshake_exceeded`).
    pub tls_handshakes_exceeded: Counter,
    /// Clients that named this ensemble (`ensemble_auth_success`).
    pub ensemble_names_accepted: Counter,
    /// Clients that named another one (`ensemble_auth_fail`).
    pub ensemble_names_rejected: Counter,
    /// Names that were empty or not checked (`ensemble_auth_skip`).
    pub ensemble_names_skipped: Counter,
    /// Transactions proposed by this replica (`proposal_count`).
    pub proposals: Counter,
    /// Transactions of this replica that were committed (`commit_count`).
    pub commits: Counter,
    /// How often the replica began to look for a leader (`looking_count`).
    pub elections: Counter,
    /// Learners that were brought up to date with transactions (`diff_count`).
    pub learners_sent_log: Counter,
    /// Learners that were brought up to date with a snapshot (`snap_count`).
    pub learners_sent_snapshot: Counter,
    /// Sessions that learners asked the leader about (`revalidate_count`).
    pub sessions_revalidated: Counter,
    /// From the arrival of a read to its answer (`readlatency`).
    pub reads: Distribution,
    /// From the arrival of a write to its answer (`updatelatency`).
    pub updates: Distribution,
    /// From the leader's preparation of a transaction until it is applied here
    /// (`propagation_latency`).
    pub propagation: Distribution,
    /// For writing snapshots (`snapshottime`).
    pub snapshots: Distribution,
    /// Without a leader (`election_time`).
    pub election_times: Distribution,
    log: parking_lot::Mutex<Arc<LogStatistics>>,
    response_sizes: parking_lot::Mutex<Sizes>,
    proposal_sizes: parking_lot::Mutex<Sizes>,
    latency: Latency,
    outstanding: AtomicI64,
    local_sessions: AtomicU64,
    /// The free bytes on the log's disk at the last check; 0 if unknown.
    log_space: AtomicU64,
    limited: [Counter; Limit::ALL.len()],
}

#[derive(Debug)]
struct Latency {
    count: AtomicU64,
    total_ms: AtomicU64,
    min_ms: AtomicU64,
    max_ms: AtomicU64,
}

impl Default for Latency {
    fn default() -> Latency {
        let zero = AtomicU64::default;
        Latency {
            count: zero(),
            total_ms: zero(),
            min_ms: AtomicU64::new(u64::MAX),
            max_ms: zero(),
        }
    }
}

impl Metrics {
    /// Uses the counters of a new log.
    pub fn watch_log(&self, statistics: &Arc<LogStatistics>) {
        *self.log.lock() = Arc::clone(statistics);
    }

    pub(crate) fn set_log_space(&self, free_bytes: Option<u64>) {
        self.log_space.store(free_bytes.unwrap_or(0), Relaxed);
    }

    pub(crate) fn log_space(&self) -> Option<u64> {
        Some(self.log_space.load(Relaxed)).filter(|free_bytes| *free_bytes > 0)
    }

    /// Passes the name and meaning of each distribution to `each`.
    pub fn each_distribution(&self, mut each: impl FnMut(&str, &'static str, &Distribution)) {
        let log = Arc::clone(&self.log.lock());
        each("readlatency", "Latency of reads", &self.reads);
        each("updatelatency", "Latency of writes", &self.updates);
        each("propagation_latency", "Age of transactions when they are applied", &self.propagation);
        each("fsynctime", "Time for writing the log to disk", &log.sync_times);
        each("snapshottime", "Time for writing a snapshot", &self.snapshots);
        each("election_time", "Time without a leader", &self.election_times);
    }

    /// Adds packets sent to a client.
    pub fn add_sent(&self, sent: &SentPackets) {
        if sent.count > 0 {
            self.packets_sent.add(sent.count);
            self.bytes_sent.add(sent.bytes);
            self.response_sizes.lock().merge(sent.sizes);
        }
    }

    /// Adds a proposal of `size` bytes.
    pub fn add_proposal(&self, size: usize) {
        self.proposals.add(1);
        self.proposal_sizes.lock().add(size as u64);
    }

    /// Adds `count` requests that were answered after `latency_ms`.
    pub fn add_latency(&self, latency_ms: u64, count: u64) {
        if count == 0 {
            return;
        }
        let latency = &self.latency;
        latency.count.fetch_add(count, Relaxed);
        if latency_ms > 0 {
            latency.total_ms.fetch_add(latency_ms * count, Relaxed);
            latency.max_ms.fetch_max(latency_ms, Relaxed);
        }
        // Nearly always already at its minimum: a load is cheaper than a read-modify-write.
        if latency.min_ms.load(Relaxed) > latency_ms {
            latency.min_ms.fetch_min(latency_ms, Relaxed);
        }
    }

    /// Adds requests that were handed to the core or, negative, answered by it.
    pub fn add_outstanding(&self, count: i64) {
        self.outstanding.fetch_add(count, Relaxed);
    }

    /// Sets the number of sessions that only this replica knows.
    pub fn set_local_sessions(&self, count: usize) {
        self.local_sessions.store(count as u64, Relaxed);
    }

    /// Returns the number of sessions that only this replica knows.
    pub fn local_sessions(&self) -> u64 {
        self.local_sessions.load(Relaxed)
    }

    /// Counts that a client has reached a limit.
    pub fn add_limited(&self, limit: Limit) {
        self.limited[limit as usize].add(1);
    }

    /// Returns how often clients have reached a limit.
    pub fn limited(&self, limit: Limit) -> u64 {
        self.limited[limit as usize].get()
    }

    /// Returns the number of requests that the core has not answered yet.
    pub fn outstanding(&self) -> u64 {
        self.outstanding.load(Relaxed).max(0) as u64
    }

    /// Returns the sizes of frames sent to clients.
    pub fn response_sizes(&self) -> Sizes {
        *self.response_sizes.lock()
    }

    pub fn proposal_sizes(&self) -> Sizes {
        *self.proposal_sizes.lock()
    }

    /// Returns the latencies since the start or the last reset.
    pub fn latency(&self) -> LatencySummary {
        let Latency { count, total_ms, min_ms, max_ms } = &self.latency;
        summary(
            count.load(Relaxed),
            total_ms.load(Relaxed),
            min_ms.load(Relaxed),
            max_ms.load(Relaxed),
        )
    }

    /// Sets everything to zero except the requests under way (`srst`).
    pub fn reset(&self) {
        let counters = [
            &self.packets_received,
            &self.bytes_received,
            &self.packets_sent,
            &self.bytes_sent,
            &self.connection_requests,
            &self.connections_revalidated,
            &self.connections_rejected,
            &self.connections_dropped,
            &self.sessionless_expired,
            &self.throttle_waits,
            &self.auth_failures,
            &self.failed_tls_handshakes,
            &self.tls_handshakes_exceeded,
            &self.ensemble_names_accepted,
            &self.ensemble_names_rejected,
            &self.ensemble_names_skipped,
            &self.proposals,
            &self.commits,
            &self.elections,
            &self.learners_sent_log,
            &self.learners_sent_snapshot,
            &self.sessions_revalidated,
        ];
        counters.into_iter().chain(&self.limited).for_each(|counter| counter.0.store(0, Relaxed));
        *self.response_sizes.lock() = Sizes::default();
        *self.proposal_sizes.lock() = Sizes::default();
        let Latency { count, total_ms, min_ms, max_ms } = &self.latency;
        for value in [count, total_ms, max_ms] {
            value.store(0, Relaxed);
        }
        min_ms.store(u64::MAX, Relaxed);
        self.each_distribution(|_, _, times| times.reset());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn means_have_at_most_four_decimals_and_at_least_one() {
        let text =
            |average_ms| LatencySummary { average_ms, ..LatencySummary::default() }.average();
        let means = [0.0, 7.75, 1.0 / 3.0, 2.0 / 3.0, 12.0].map(text);
        assert_eq!(means, ["0.0", "7.75", "0.3333", "0.6667", "12.0"]);
    }

    #[test]
    fn sizes_are_last_smallest_and_greatest() {
        let mut sizes = Sizes::default();
        assert_eq!(sizes.to_string(), "-1/-1/-1");
        for size in [89, 48, 60] {
            sizes.add(size);
        }
        assert_eq!(sizes.to_string(), "60/48/89");
    }
}
