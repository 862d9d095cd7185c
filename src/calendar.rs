//! Converts Unix times in milliseconds to dates in UTC. Accepts any number, since times come from
//! servers and files. No I/O.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;

/// The period of the Gregorian calendar.
const MS_IN_400_YEARS: i64 = 146_097 * 86_400_000;

/// Formats a Unix time, such as `2026-01-31T12:00:00.250Z`.
pub fn format_time(time_ms: i64) -> String {
    let (year, month, day) = date(time_ms);
    let (hour, minute, second, millisecond) = time_of_day(time_ms);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millisecond:03}Z")
}

/// Converts a Unix time to hour, minute, second and millisecond.
pub fn time_of_day(time_ms: i64) -> (i64, i64, i64, i64) {
    let of_day = time_ms.rem_euclid(86_400_000);
    (of_day / 3_600_000, of_day / 60_000 % 60, of_day / 1000 % 60, of_day % 1000)
}

/// Converts a Unix time to year, month and day in the Gregorian calendar.
pub fn date(time_ms: i64) -> (i64, i64, i64) {
    // jiff ends with the year 9999, so it gets the same day in the period that begins in 1970.
    let in_period = Timestamp::from_millisecond(time_ms.rem_euclid(MS_IN_400_YEARS));
    let date: Date = Offset::UTC.to_datetime(in_period.expect("a time before 2370")).date();
    let year = i64::from(date.year()) + 400 * time_ms.div_euclid(MS_IN_400_YEARS);
    (year, date.month().into(), date.day().into())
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
