//! Timestamps in UTC for output and file names.

use jiff::Timestamp;
pub(crate) use znodefs_common::history::now_ms;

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
