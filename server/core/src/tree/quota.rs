//! Quotas: the limits and usage stored below `/zookeeper/quota` (`Quotas`, `StatsTrack`). The
//! request processor enforces the limits. No I/O.
//!
//! The server maintains the usage: the data of `…/zookeeper_stats` always contains the actual
//! numbers of znodes and bytes, whatever a client writes there. Updating it neither changes the
//! znode's version nor raises an event. So usage depends only on the tree, and replaying a log over
//! a fuzzy snapshot has the same result. A znode counts towards the nearest quota at or above it.

use std::ops::Bound;

use znodefs_wire::{ErrorCode, path};

use super::data_tree::{DataTree, QUOTA_PATH, QuotaUsage, Quotas, ZOOKEEPER_PATH};
use super::store::node_store::NodeNumber;

const LIMITS_NAME: &str = "zookeeper_limits";
const STATS_NAME: &str = "zookeeper_stats";

/// The contents of a limits or stats znode; -1 for missing values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaStats {
    /// Number of znodes.
    pub count: i64,
    /// Bytes of data.
    pub bytes: i64,
    /// The largest number of znodes allowed.
    pub count_hard_limit: i64,
    /// The largest number of bytes allowed.
    pub byte_hard_limit: i64,
}

impl QuotaStats {
    /// Parses `count=N,bytes=M` with optional hard limits. Treats invalid values as missing.
    pub fn parse(text: &[u8]) -> QuotaStats {
        let mut stats =
            QuotaStats { count: -1, bytes: -1, count_hard_limit: -1, byte_hard_limit: -1 };
        let text = std::str::from_utf8(text).unwrap_or_default();
        for pair in text.split([',', ';']) {
            // ZooKeeper writes `bytes=M=` before hard limits, for compatibility with old versions.
            let mut parts = pair.trim().split('=');
            let (Some(key), Some(value)) = (parts.next(), parts.next()) else { continue };
            let value = value.parse().unwrap_or(-1);
            match key {
                "count" => stats.count = value,
                "bytes" => stats.bytes = value,
                "countHardLimit" => stats.count_hard_limit = value,
                "byteHardLimit" => stats.byte_hard_limit = value,
                _ => {}
            }
        }
        stats
    }
}

/// Checks the data that a client writes to a znode, if that is a limits or stats znode
/// (`PrepRequestProcessor.validateQuotaData`). Fails with [`ErrorCode::BadArguments`] if the quota
/// has no path, or if a malformed value would remove a limit.
pub fn check_quota_data(path: &str, data: Option<&[u8]>) -> Result<(), ErrorCode> {
    let below = path.strip_prefix(QUOTA_PATH).filter(|below| below.starts_with('/'));
    let is_valid = match (below.and_then(|below| below.rsplit_once('/')), data) {
        (Some(("", LIMITS_NAME | STATS_NAME)), _) | (Some((_, LIMITS_NAME)), None) => false,
        (Some((_, LIMITS_NAME | STATS_NAME)), Some(data)) => {
            std::str::from_utf8(data).is_ok_and(is_well_formed)
        }
        _ => true,
    };
    if is_valid { Ok(()) } else { Err(ErrorCode::BadArguments) }
}

/// Returns whether a text consists of pairs `KEY=NUMBER` (`StatsTrack.isValidStatsData`). Unlike
/// there, white space may follow a pair, such as the newline of `echo`.
fn is_well_formed(text: &str) -> bool {
    let is_pair = |pair: &str| {
        let mut parts = pair.trim_end_matches('=').split('=');
        let (key, value) = (parts.next().unwrap_or_default(), parts.next());
        !key.is_empty() && value.is_some_and(|it| it.is_empty() || it.parse::<i64>().is_ok())
    };
    let text = text.trim_end().trim_end_matches([',', ';']);
    let mut pairs = text.split([',', ';']).filter(|pair| !pair.is_empty());
    !text.starts_with([',', ';']) && pairs.all(|pair| is_pair(pair.trim_end()))
}

/// The limits and usage of a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota<'a> {
    /// The path on which the quota is set.
    pub path: &'a str,
    /// The configured limits.
    pub limits: QuotaStats,
    /// The current number of znodes.
    pub count: i64,
    /// The current length of their data in bytes.
    pub bytes: i64,
}

/// Returns the path whose usage the stats znode `path` contains. Returns `None` for all other
/// znodes, and for the root and `/zookeeper`, which have no quotas.
fn quota_path_of_stats(path: &str) -> Option<&str> {
    let inner = path.strip_prefix(QUOTA_PATH)?.strip_suffix(STATS_NAME)?.strip_suffix('/')?;
    (!inner.is_empty() && !path::is_within(inner, ZOOKEEPER_PATH)).then_some(inner)
}

/// Returns the nearest path at or above `path` that has a quota.
fn covering<'a>(quotas: &Quotas, path: &'a str) -> Option<&'a str> {
    let mut prefix = path;
    while prefix.len() > 1 {
        if quotas.usage.contains_key(prefix) {
            return Some(prefix);
        }
        prefix = path::parent(prefix)?;
    }
    None
}

impl DataTree {
    /// Returns the quota that applies to a path, whether or not it exists.
    pub fn quota<'a>(&self, path: &'a str) -> Option<Quota<'a>> {
        if self.quotas.usage.is_empty() {
            return None;
        }
        let path = covering(&self.quotas, path)?;
        let usage = self.quotas.usage.get(path)?;
        let limits = self.node(&format!("{QUOTA_PATH}{path}/{LIMITS_NAME}"))?;
        let limits = QuotaStats::parse(limits.data().unwrap_or_default());
        Some(Quota { path, limits, count: usage.count, bytes: usage.bytes })
    }

    /// Updates the usage after a znode was created.
    pub(super) fn quota_created(&mut self, path: &str, number: NodeNumber) {
        match quota_path_of_stats(path) {
            Some(inner) => self.track_quota(inner, number),
            None => {
                let bytes = self.store.view(number).data_length() as i64;
                self.quota_changed(path, 1, bytes);
            }
        }
    }

    /// Updates the usage after a znode was deleted.
    pub(super) fn quota_deleted(&mut self, path: &str, data_length: usize) {
        match quota_path_of_stats(path) {
            Some(inner) => {
                if let Some(QuotaUsage { count, bytes, .. }) = self.quotas.usage.remove(inner) {
                    self.quota_changed(inner, count, bytes);
                }
            }
            None => self.quota_changed(path, -1, -(data_length as i64)),
        }
    }

    /// Updates the usage after data was replaced.
    pub(super) fn quota_data_set(&mut self, path: &str, old_length: usize, new_length: usize) {
        match quota_path_of_stats(path) {
            Some(inner) => self.write_usage(inner),
            None => self.quota_changed(path, 0, new_length as i64 - old_length as i64),
        }
    }

    fn quota_changed(&mut self, path: &str, count: i64, bytes: i64) {
        if self.quotas.usage.is_empty() {
            return;
        }
        let Some(covering) = covering(&self.quotas, path) else { return };
        if let Some(usage) = self.quotas.usage.get_mut(covering) {
            usage.count += count;
            usage.bytes += bytes;
        }
        self.write_usage(covering);
    }

    /// Adds a quota, which takes over a part of the usage of the quota above it.
    fn track_quota(&mut self, path: &str, stats_node: NodeNumber) {
        let (count, bytes) = self.uncovered_usage(path);
        self.quota_changed(path, -count, -bytes);
        self.quotas.usage.insert(path.into(), QuotaUsage { stats_node, count, bytes });
        self.write_usage(path);
    }

    /// Returns the number of znodes and bytes at and below a path that no nested quota counts. Uses
    /// the totals in the tree, so its cost depends only on the number of quotas.
    fn uncovered_usage(&self, path: &str) -> (i64, i64) {
        let Some(top) = self.find(path) else { return (0, 0) };
        let node = self.store.view(top);
        let below = node.below();
        let total =
            (1 + i64::from(below.count), node.data_length() as i64 + below.data_length as i64);
        let prefix = format!("{path}/");
        let nested =
            self.quotas.usage.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        nested
            .take_while(|(other, _)| other.starts_with(&prefix))
            .fold(total, |(count, bytes), (_, usage)| (count - usage.count, bytes - usage.bytes))
    }

    fn write_usage(&mut self, path: &str) {
        let Some(usage) = self.quotas.usage.get(path) else { return };
        let text = format!("count={},bytes={}", usage.count, usage.bytes);
        self.data_size -= self.store.view(usage.stats_node).data_length() as u64;
        self.data_size += text.len() as u64;
        self.store.set_data(usage.stats_node, Some(text.as_bytes()));
    }

    /// Finds all quotas after a snapshot was restored.
    pub(super) fn rebuild_quotas(&mut self) {
        let Some(top) = self.find(QUOTA_PATH) else { return };
        let mut found = Vec::new();
        self.walk(top, |number| {
            if self.store.view(number).name() == STATS_NAME {
                found.push((self.path_of(number), number));
            }
            true
        });
        found.sort();
        for (path, number) in found {
            if let Some(inner) = quota_path_of_stats(&path) {
                self.track_quota(inner, number);
            }
        }
    }
}

#[cfg(test)]
impl DataTree {
    /// Panics if the usage of a quota differs from the result of counting its znodes.
    pub(super) fn check_quota_usage(&self) {
        for (path, usage) in &self.quotas.usage {
            let (mut count, mut bytes) = (0, 0);
            if let Some(top) = self.find(path) {
                self.walk(top, |number| {
                    if covering(&self.quotas, &self.path_of(number)) == Some(path) {
                        count += 1;
                        bytes += self.store.view(number).data_length() as i64;
                    }
                    true
                });
            }
            assert_eq!((usage.count, usage.bytes), (count, bytes), "{path}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_quota_format_of_zookeeper_is_parsed() {
        let plain = QuotaStats::parse(b"count=4,bytes=-1");
        assert_eq!((plain.count, plain.bytes, plain.count_hard_limit), (4, -1, -1));
        let hard = QuotaStats::parse(b"count=4,bytes=5=;byteHardLimit=10;countHardLimit=7");
        assert_eq!((hard.count, hard.bytes), (4, 5));
        assert_eq!((hard.count_hard_limit, hard.byte_hard_limit), (7, 10));
        assert_eq!(QuotaStats::parse(b"nonsense=,,=").count, -1);
    }
}
