//! Converts Unix times in milliseconds to dates in UTC. Accepts any number, since times come from
//! servers and files; `humantime` panics before 1970 and fails after 9999. No I/O.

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

/// Converts a Unix time to year, month and day in the Gregorian calendar. Counts years from the
/// first of March, which puts the leap day last and makes the lengths of months regular.
pub fn date(time_ms: i64) -> (i64, i64, i64) {
    const DAYS_TO_1970_FROM_MARCH_OF_0: i64 = 719_468;
    const DAYS_IN_400_YEARS: i64 = 146_097;
    let days = time_ms.div_euclid(86_400_000) + DAYS_TO_1970_FROM_MARCH_OF_0;
    let (era, of_era) = (days.div_euclid(DAYS_IN_400_YEARS), days.rem_euclid(DAYS_IN_400_YEARS));
    let year_of_era =
        (of_era - of_era / 1460 + of_era / 36_524 - of_era / (DAYS_IN_400_YEARS - 1)) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    (year, month, day)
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
        format_time(i64::MIN);
        format_time(i64::MAX);
    }
}
