//! Unix times as text. No I/O.

use jiff::Timestamp;

/// Formats a Unix time in UTC, such as `2026-01-31T12:00:00.250Z`. Times come from servers and
/// files, so one beyond the year 9999 is shown as its number.
pub fn format_time(time_ms: i64) -> String {
    match Timestamp::from_millisecond(time_ms) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => format!("{time_ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_is_formatted() {
        for (milliseconds, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (-1, "1969-12-31T23:59:59.999Z"),
            (1_709_251_199_123, "2024-02-29T23:59:59.123Z"),
            (i64::MIN, "-9223372036854775808ms"),
            (i64::MAX, "9223372036854775807ms"),
        ] {
            assert_eq!(format_time(milliseconds), text);
        }
    }
}
