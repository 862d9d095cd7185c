//! Durations as users write them in options and name suffixes.

use std::time::Duration;

/// `humantime` panics if the parts of a text add up to exactly 2^64 seconds, which takes more
/// bytes.
const LENGTH_MAX: usize = 20;

/// Parses a duration such as `500ms`, `1.5s`, `2m`, `1h30m` or `1d`. The default unit is seconds.
/// Returns `None` if the text is invalid, or the duration is below a millisecond or above `max`.
pub fn parse(text: &str, max: Duration) -> Option<Duration> {
    // `5M` would be five months, which is rarely what was meant.
    if text.len() > LENGTH_MAX || text.contains('M') {
        return None;
    }
    let unit = if text.contains(char::is_alphabetic) { "" } else { "s" };
    let duration = humantime::parse_duration(&format!("{text}{unit}")).ok()?;
    (Duration::from_millis(1)..=max).contains(&duration).then_some(duration)
}

/// Parses the value of an option like [`parse`]. The error is for the user.
pub fn parse_argument(text: &str) -> Result<Duration, String> {
    // The protocol limits TTLs to 40 bits of milliseconds.
    parse(text, Duration::from_secs(1_000_000_000))
        .ok_or_else(|| "expected a duration such as 500ms, 10s, 2m or 1h".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn the_default_unit_is_seconds() {
        for (text, ms) in
            [("10", 10_000), ("0.5", 500), ("1.5s", 1500), ("5ms", 5), ("1m30s", 90_000)]
        {
            assert_eq!(parse(text, DAY), Some(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_durations_are_rejected() {
        let overflow = "18446744073709551615s1000ms";
        for text in ["", "s", "-1s", "0", "1us", "1h30", "5M", "inf", "nan", "1e300", overflow] {
            assert_eq!(parse(text, Duration::MAX), None, "{text}");
        }
        assert_eq!(parse("1d", DAY), Some(DAY));
        assert_eq!(parse("25h", DAY), None);
    }
}
