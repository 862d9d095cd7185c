//! The values for monitoring under ZooKeeper's names, as the word `mntr` and in the text format of
//! Prometheus. Every value is really measured. Any metric that has no counterpart here
//! (`prep_processor_queue_size`, …) is left out.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use znodefs_common::program::metrics::{header, label, series};
use znodefs_core::zab::ServerId;
use znodefs_wire::Zxid;

use super::version;
use crate::shared::SharedState;
use crate::shared::metrics::{Limit, Summary};
use crate::shared::status::{ReplicaRole, ReplicaStatus};

/// The number of durations up to certain lengths in seconds, and of all.
type Histogram = (Vec<(f64, u64)>, u64);

struct Metric {
    /// ZooKeeper's name where one exists, without the prefix `zk_` of `mntr`.
    name: String,
    about: &'static str,
    value: MetricValue,
}

enum MetricValue {
    /// Grows until `srst` resets it.
    Counter(u64),
    Gauge(String),
    /// A gauge for each other member.
    ByPeer(BTreeMap<ServerId, usize>),
    Text(String),
    Zxid(Zxid),
    Times(Summary, Histogram),
}

#[derive(Default)]
struct MetricList(Vec<Metric>);

impl MetricList {
    fn add(&mut self, name: impl Into<String>, value: MetricValue, about: &'static str) {
        self.0.push(Metric { name: name.into(), about, value });
    }

    fn gauge(&mut self, name: &str, value: impl Display, about: &'static str) {
        self.add(name, MetricValue::Gauge(value.to_string()), about);
    }

    fn counter(&mut self, name: &str, value: u64, about: &'static str) {
        self.add(name, MetricValue::Counter(value), about);
    }

    fn text(&mut self, name: &str, value: impl Display, about: &'static str) {
        self.add(name, MetricValue::Text(value.to_string()), about);
    }
}

/// Returns the answer to `mntr`.
pub(crate) fn monitor(shared: &SharedState) -> String {
    let mut out = String::new();
    for Metric { name, value, .. } in collect(shared).0 {
        match value {
            MetricValue::Counter(value) => line!(out, "zk_{name}\t{value}"),
            MetricValue::Gauge(value) | MetricValue::Text(value) => {
                line!(out, "zk_{name}\t{value}")
            }
            MetricValue::ByPeer(values) => {
                for (peer, value) in &values {
                    line!(out, "zk_{name}_{peer}\t{value}");
                }
            }
            MetricValue::Zxid(zxid) => line!(out, "zk_{name}\t{zxid}"),
            MetricValue::Times(summary, _) => put_statistics(&mut out, &name, &summary),
        }
    }
    out
}

/// Returns the same values in the text format of Prometheus. A text becomes the label `value`.
pub(crate) fn prometheus(shared: &SharedState) -> String {
    let mut out = String::new();
    for Metric { name, about, value } in collect(shared).0 {
        let kind = match value {
            MetricValue::Counter(_) => "counter",
            MetricValue::Times(..) => "summary",
            _ => "gauge",
        };
        out += &header(&name, about, kind);
        match value {
            MetricValue::Counter(value) => out += &series(&name, "", value),
            MetricValue::Gauge(value) => out += &series(&name, "", value),
            MetricValue::ByPeer(values) => {
                for (peer, value) in values {
                    out += &series(&name, &label("peer", peer), value);
                }
            }
            MetricValue::Text(value) => out += &series(&name, &label("value", value), 1),
            MetricValue::Zxid(zxid) => out += &series(&name, "", zxid.0),
            MetricValue::Times(summary, histogram) => {
                put_summary(&mut out, &name, &summary);
                let name = format!("{name}_seconds");
                out += &header(&name, about, "histogram");
                put_histogram(&mut out, &name, &histogram, summary.sum_ms);
            }
        }
    }
    out
}

/// Adds the statistics of a duration in milliseconds under the names that ZooKeeper has in `mntr`.
fn put_statistics(out: &mut String, name: &str, summary: &Summary) {
    let average = summary.sum_ms / summary.count.max(1) as f64;
    line!(out, "zk_avg_{name}\t{:?}", (average * 1e4).round() / 1e4);
    line!(out, "zk_cnt_{name}\t{}", summary.count);
    line!(out, "zk_sum_{name}\t{}", summary.sum_ms.round());
    let quantiles =
        [("min", 0.0), ("p50", 0.5), ("p95", 0.95), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)];
    for (label, quantile) in quantiles {
        line!(out, "zk_{label}_{name}\t{:?}", summary.quantile_ms(quantile).unwrap_or(0.0));
    }
}

/// Adds a summary in milliseconds, as ZooKeeper does.
fn put_summary(out: &mut String, name: &str, summary: &Summary) {
    for quantile in [0.5, 0.9, 0.99] {
        let value = summary.quantile_ms(quantile).unwrap_or(f64::NAN);
        *out += &series(name, &label("quantile", quantile), value);
    }
    *out += &series(&format!("{name}_sum"), "", summary.sum_ms);
    *out += &series(&format!("{name}_count"), "", summary.count);
}

/// Adds a histogram in seconds, which queries can aggregate over replicas.
fn put_histogram(out: &mut String, name: &str, (bounds, count): &Histogram, sum_ms: f64) {
    let bucket = format!("{name}_bucket");
    for (bound, below) in bounds {
        *out += &series(&bucket, &label("le", bound), below);
    }
    *out += &series(&bucket, &label("le", "+Inf"), count);
    *out += &series(&format!("{name}_sum"), "", sum_ms / 1000.0);
    *out += &series(&format!("{name}_count"), "", count);
}

fn collect(shared: &SharedState) -> MetricList {
    let mut all = MetricList::default();
    let status = shared.status.borrow().clone();
    all.text("version", version(), "Version of the server");
    all.text("server_state", status.name(), "Role of the replica");
    let watch_count = shared.database.watches.lock().watch_count();
    let (filters, followed) = shared.database.watches.lock().filter_counts();
    all.gauge("filtered_watch_count", filters, "Filtered watches of mounts");
    all.gauge("followed_directory_count", followed, "Directories that filtered watches follow");
    let last_applied = {
        let tree = shared.database.tree.read();
        all.gauge("znode_count", tree.node_count(), "Znodes");
        all.gauge("watch_count", watch_count, "Watches of clients of this replica");
        all.gauge("ephemerals_count", tree.ephemerals_count(), "Ephemeral znodes");
        let size = tree.approximate_data_size();
        all.gauge("approximate_data_size", size, "Bytes of all paths and values");
        all.gauge("tree_bytes", tree.size(), "Size of the tree, as maxTreeBytes counts it");
        all.gauge("max_tree_bytes", shared.config.limits.tree_bytes, "Its limit; 0 for none");
        all.gauge("global_sessions", tree.session_count(), "Sessions of the ensemble");
        tree.last_applied()
    };
    let since_ms = status.since_ms.max(shared.started_ms);
    let uptime_ms = shared.clock.monotonic_ms().saturating_sub(since_ms);
    add_load(shared, uptime_ms, &mut all);
    all.gauge("disk_full", u8::from(status.disk_full), "1 while the disk is too full for writes");
    let has_lost_files = u8::from(shared.lost_files.lock().is_some());
    all.gauge("data_files_missing", has_lost_files, "1 while files that a restart needs are gone");
    let unreachable = shared.reachability.lock().unreachable.len();
    all.gauge("unreachable_voters", unreachable, "Voters with a port that cannot be reached");
    add_history(shared, &mut all);
    add_traffic(shared, &mut all);
    add_handshakes(shared, &mut all);
    add_certificates(shared, &mut all);
    let now_ms = shared.clock.monotonic_ms();
    shared.metrics.each_distribution(|name, about, times| {
        all.add(name, MetricValue::Times(times.summary(now_ms), times.histogram()), about);
    });
    if status.role != ReplicaRole::Standalone {
        all.add("last_zxid", MetricValue::Zxid(last_applied), "Last applied transaction");
        let earlier = MetricValue::Zxid(shared.trends.lock().zxid_minute_ago);
        all.add("zxid_minute_ago", earlier, "Last applied transaction of a minute ago");
        add_member(shared, &status, &mut all);
    }
    if status.role == ReplicaRole::Leader {
        add_leader(shared, &status, uptime_ms, &mut all);
    }
    all
}

fn add_load(shared: &SharedState, uptime_ms: u64, all: &mut MetricList) {
    let (metrics, latency) = (&shared.metrics, shared.metrics.latency());
    let (open, most) = file_descriptors();
    all.gauge("avg_latency", latency.average(), "Mean latency of requests in milliseconds");
    all.gauge("max_latency", latency.max_ms, "Maximum latency of requests in milliseconds");
    all.gauge("min_latency", latency.min_ms, "Minimum latency of requests in milliseconds");
    all.counter("packets_received", metrics.packets_received.get(), "Packets from clients");
    all.counter("packets_sent", metrics.packets_sent.get(), "Packets to clients");
    all.gauge("num_alive_connections", shared.connections.len(), "Connections of clients");
    all.gauge("outstanding_requests", metrics.outstanding(), "Requests without an answer yet");
    all.gauge("local_sessions", metrics.local_sessions(), "Sessions on this replica only");
    all.gauge("open_file_descriptor_count", open, "Open file descriptors");
    all.gauge("max_file_descriptor_count", most, "Limit on open file descriptors");
    all.gauge("uptime", uptime_ms, "Milliseconds in this role");
}

fn add_history(shared: &SharedState, all: &mut MetricList) {
    let history = *shared.history.lock();
    let reach_ms = history.since_ms.map_or(0, |since_ms| shared.clock.wall_ms() - since_ms);
    all.gauge("history_reach", reach_ms.max(0) / 1000, "Seconds that the history reaches back");
    all.gauge("history_size", history.bytes, "Bytes of the files that only the history needs");
    let is_cut = u64::from(super::history_note(shared).is_some());
    all.gauge(
        "history_cut",
        is_cut,
        "1 while a lack of space has cut the history to less than half",
    );
}

fn add_traffic(shared: &SharedState, all: &mut MetricList) {
    let metrics = &shared.metrics;
    let [last, min, max] = metrics.response_sizes().values();
    all.gauge("last_client_response_size", last, "Bytes of the last response, or -1");
    all.gauge("max_client_response_size", max, "Bytes of the largest response, or -1");
    all.gauge("min_client_response_size", min, "Bytes of the smallest response, or -1");
    let counters = [
        ("auth_failed_count", &metrics.auth_failures, "Failed authentications"),
        ("unsuccessful_handshake", &metrics.failed_tls_handshakes, "Failed TLS handshakes"),
        ("connection_request_count", &metrics.connection_requests, "Requests to connect"),
        (
            "connection_revalidate_count",
            &metrics.connections_revalidated,
            "Requests to connect that continue a session",
        ),
        (
            "connection_rejected",
            &metrics.connections_rejected,
            "Connections rejected because of a limit",
        ),
        (
            "connection_drop_count",
            &metrics.connections_dropped,
            "Connections closed by clients without ending the session",
        ),
        (
            "sessionless_connections_expired",
            &metrics.sessionless_expired,
            "Connections closed because they did not ask for a session in time",
        ),
        (
            "request_throttle_wait_count",
            &metrics.throttle_waits,
            "Times that a connection waited because too many writes were in progress",
        ),
        ("bytes_received_count", &metrics.bytes_received, "Bytes from clients"),
        ("response_bytes", &metrics.bytes_sent, "Bytes to clients"),
        ("proposal_count", &metrics.proposals, "Transactions proposed by this replica"),
        ("commit_count", &metrics.commits, "Committed transactions of this replica"),
    ];
    for (name, counter, about) in counters {
        all.counter(name, counter.get(), about);
    }
    let used = shared.limits.buffers.used_bytes();
    all.gauge("client_buffer_bytes", used, "Bytes in the buffers of clients");
    for limit in Limit::ALL {
        let count = MetricValue::Counter(metrics.limited(limit));
        all.add(
            format!("limited_{}", limit.name()),
            count,
            "Times that clients reached this limit",
        );
    }
}

fn add_handshakes(shared: &SharedState, all: &mut MetricList) {
    let (metrics, handshakes) = (&shared.metrics, shared.limits.tls_handshakes_in_progress());
    all.gauge("outstanding_tls_handshake", handshakes, "TLS handshakes in progress");
    let counters = [
        (
            "tls_handshake_exceeded",
            &metrics.tls_handshakes_exceeded,
            "TLS handshakes rejected because of their limit",
        ),
        (
            "ensemble_auth_success",
            &metrics.ensemble_names_accepted,
            "Clients that named this ensemble",
        ),
        (
            "ensemble_auth_fail",
            &metrics.ensemble_names_rejected,
            "Clients that named another ensemble",
        ),
        (
            "ensemble_auth_skip",
            &metrics.ensemble_names_skipped,
            "Names of ensembles that were empty or not checked",
        ),
    ];
    for (name, counter, about) in counters {
        all.counter(name, counter.get(), about);
    }
}

fn add_certificates(shared: &SharedState, all: &mut MetricList) {
    let health = shared.certificates.lock().clone();
    for (name, state) in [("quorum", &health.for_replicas), ("client", &health.for_clients)] {
        if let Some(state) = state {
            let about = "End of this replica's certificate in seconds since 1970";
            all.gauge(&format!("{name}_certificate_expiry_time"), state.expiry, about);
        }
    }
    if let Some(has_problem) = health.has_problem(shared.clock.wall_ms()) {
        let about = "1 while a certificate is invalid, or its files cannot be reloaded";
        all.gauge("certificate_problem", u8::from(has_problem), about);
    }
}

/// Adds the values that only members of an ensemble have.
fn add_member(shared: &SharedState, status: &ReplicaStatus, all: &mut MetricList) {
    let state = match status.role {
        ReplicaRole::Standalone | ReplicaRole::Looking => "looking",
        ReplicaRole::Leader => "leading - broadcast",
        ReplicaRole::Follower => "following - broadcast",
        ReplicaRole::Observer => "observing - broadcast",
    };
    all.gauge("server_id", shared.config.server_id, "Server ID of the replica");
    all.text("peer_state", state, "State of the replica in the ensemble");
    let stalled = u8::from(status.disk_stalled);
    all.gauge(
        "disk_stalled",
        stalled,
        "1 after leaving the ensemble because the disk does not respond or is too slow",
    );
    all.gauge("quorum_size", status.voters, "Voters of the ensemble");
    let backlogs = MetricValue::ByPeer(shared.backlogs.lock().clone());
    all.add("backlog_bytes", backlogs, "Bytes that wait to be sent to the leader or a learner");
    all.gauge("current_epoch", status.epoch.0, "Current epoch");
    all.counter("looking_count", shared.metrics.elections.get(), "Elections joined");
    if let Some(leader) = status.leader {
        all.gauge("leader_id", leader, "Server ID of the leader");
        if status.role == ReplicaRole::Observer {
            all.gauge("observer_master_id", leader, "Server ID of the replica that is observed");
        }
    }
    if let Some(waiting) = &status.waiting {
        all.text("waiting", waiting, "Reason for not serving all clients");
    }
}

fn add_leader(shared: &SharedState, status: &ReplicaStatus, uptime_ms: u64, all: &mut MetricList) {
    let metrics = &shared.metrics;
    let followers = status.learners.saturating_sub(status.synced_observers.len());
    let [last, min, max] = metrics.proposal_sizes().values();
    all.gauge("learners", status.learners, "Connected learners");
    all.gauge("followers", followers, "Connected followers");
    all.gauge("synced_followers", status.synced_followers, "Synchronized followers");
    // A replica that joins counts as an observer until it has a vote.
    all.gauge("synced_non_voting_followers", 0, "Synchronized followers without a vote");
    all.gauge("synced_observers", status.synced_observers.len(), "Synchronized observers");
    all.gauge("pending_syncs", status.pending_syncs, "Sync requests without a quorum yet");
    all.gauge("leader_uptime", uptime_ms, "Milliseconds as the leader");
    all.gauge("last_proposal_size", last, "Bytes of the last proposal, or -1");
    all.gauge("max_proposal_size", max, "Bytes of the largest proposal, or -1");
    all.gauge("min_proposal_size", min, "Bytes of the smallest proposal, or -1");
    let [log, snapshot] = [&metrics.learners_sent_log, &metrics.learners_sent_snapshot];
    all.counter("diff_count", log.get(), "Learners synchronized with transactions");
    all.counter("snap_count", snapshot.get(), "Learners synchronized with a snapshot");
    let revalidated = metrics.sessions_revalidated.get();
    all.counter("revalidate_count", revalidated, "Sessions that learners asked the leader about");
}

/// Returns the number of open file descriptors and the soft limit; 0 where the system does not say.
fn file_descriptors() -> (usize, u64) {
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limits = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
    (open, limits.map_or(0, |(soft, _)| soft))
}
