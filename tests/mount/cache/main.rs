//! Caching in the kernel and the mount: cached data is used, is never older than what a reader has
//! seen, and is not used without a connection, except with `-o stale`.

mod coherence;
mod forgetting;
mod lagging;
mod local_disk;
mod older;
mod outage;
mod paths;
mod reading_ahead;
mod renamed;
mod round_trips;
mod stale;
mod unchanged;
mod unreadable;
mod warm;
mod watch_limit;

use std::path::Path;
use std::time::Duration;

use znodefs_tests::deadline::pause;
use znodefs_tests::{Mount, wait_for};

/// The timeout for expected events.
pub const LIMIT: Duration = Duration::from_secs(30);

/// Returns a number from `@status/stats`.
#[track_caller]
pub fn statistic(mount: &Path, name: &str) -> u64 {
    let text = std::fs::read_to_string(mount.join("@status/stats")).expect("the statistics");
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{name} in {text}"))
}

/// Returns the number of requests sent, once the mount is idle.
#[track_caller]
pub fn sent_when_quiet(mount: &Mount) -> u64 {
    let sent = wait_for(LIMIT, || {
        let before = statistic(mount, "requests_sent");
        pause(Duration::from_millis(200));
        (statistic(mount, "requests_sent") == before).then_some(before)
    });
    sent.expect("the mount stops sending requests")
}
