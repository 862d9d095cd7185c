//! Timestamps in UTC for output and file names. The only module of the tools that reads the clock.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// Returns the current Unix time in milliseconds.
#[allow(clippy::disallowed_methods, reason = "timestamps for output and file names")]
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Formats a Unix time for file names, such as `20260131T120000Z`.
pub(crate) fn for_names(time_ms: i64) -> String {
    let time = Timestamp::from_millisecond(time_ms).unwrap_or(Timestamp::MAX);
    time.strftime("%Y%m%dT%H%M%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_contain_no_separators() {
        assert_eq!(for_names(4_107_542_400_000), "21000301T000000Z");
    }
}
