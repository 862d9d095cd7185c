//! Converts Unix times in milliseconds to dates in UTC. Accepts any number, since times come from
//! servers and files. No I/O.

use std::time::{Duration, UNIX_EPOCH};

/// The period of the Gregorian calendar.
const MS_IN_400_YEARS: i64 = 146_097 * 86_400_000;

/// Formats a Unix time, such as `2026-01-31T12:00:00.250Z`.
pub fn format_time(time_ms: i64) -> String {
    let (year, rest) = split_year(time_ms);
    format!("{year:04}{rest}")
}

/// Converts a Unix time to hour, minute, second and millisecond.
pub fn time_of_day(time_ms: i64) -> (i64, i64, i64, i64) {
    let of_day = time_ms.rem_euclid(86_400_000);
    (of_day / 3_600_000, of_day / 60_000 % 60, of_day / 1000 % 60, of_day % 1000)
}

/// Converts a Unix time to year, month and day in the Gregorian calendar.
pub fn date(time_ms: i64) -> (i64, i64, i64) {
    let (year, rest) = split_year(time_ms);
    (year, number(&rest[1..3]), number(&rest[4..6]))
}

/// Returns the year and the rest of the text of RFC 3339. `humantime` knows only the years from
/// 1970 to 9999, so it gets the same day in the period that begins in 1970.
fn split_year(time_ms: i64) -> (i64, String) {
    let in_period = Duration::from_millis(time_ms.rem_euclid(MS_IN_400_YEARS).unsigned_abs());
    let mut year = humantime::format_rfc3339_millis(UNIX_EPOCH + in_period).to_string();
    let rest = year.split_off(4);
    (number(&year) + 400 * time_ms.div_euclid(MS_IN_400_YEARS), rest)
}

fn number(digits: &str) -> i64 {
    digits.parse().expect("a field of RFC 3339")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_in_the_gregorian_calendar() {
        for (milliseconds, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (-1, "1969-12-31T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_123, "2024-02-29T23:59:59.123Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(format_time(milliseconds), text);
        }
        assert_eq!(date(i64::MIN), (-292_275_055, 5, 16));
        assert_eq!(date(i64::MAX), (292_278_994, 8, 17));
    }
}
