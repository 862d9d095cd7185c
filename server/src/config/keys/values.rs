//! Parsers for the values of settings, in the forms that ZooKeeper accepts. No I/O.

use std::time::Duration;

use super::NumberRange;

/// The range of a Java `int`.
pub(super) const ANY: NumberRange = (i32::MIN as i64, i32::MAX as i64);

/// Parses `true` or `false` in any case, and also `yes` and `no`, which ZooKeeper accepts for some
/// keys.
pub(in super::super) fn boolean(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "yes" => Ok(true),
        "false" | "no" => Ok(false),
        _ => Err("expected true or false".into()),
    }
}

/// Parses an integer like `Integer.decode`: decimal, or hexadecimal after `0x` or `#`. Unlike
/// there, a leading zero does not mean octal, since ZooKeeper mostly uses `Integer.parseInt`.
fn integer(value: &str) -> Option<i64> {
    let (sign, digits) = match value.as_bytes().first()? {
        b'-' => (-1, &value[1..]),
        b'+' => (1, &value[1..]),
        _ => (1, value),
    };
    let hexadecimal = ["0x", "0X", "#"].iter().find_map(|prefix| digits.strip_prefix(prefix));
    let (digits, radix) = hexadecimal.map_or((digits, 10), |digits| (digits, 16));
    // Java rejects a second sign.
    let number =
        i64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with(['+', '-']));
    number.map(|number| sign * number)
}

/// Parses an integer within `range`.
pub(super) fn number(value: &str, range: NumberRange) -> Result<i64, String> {
    let (least, most) = range;
    let expected = || match range {
        ANY => "expected an integer".to_string(),
        _ => format!("expected an integer from {least} to {most}"),
    };
    integer(value).filter(|number| (least..=most).contains(number)).ok_or_else(expected)
}

/// Parses a positive number of milliseconds.
pub(super) fn milliseconds(value: &str) -> Result<Duration, String> {
    let number = integer(value).filter(|number| (1..=i64::from(i32::MAX)).contains(number));
    let number = number.and_then(|number| u64::try_from(number).ok());
    number
        .map(Duration::from_millis)
        .ok_or_else(|| format!("expected a number of milliseconds from 1 to {}", i32::MAX))
}

/// Parses a number of hours, or a number with a unit (`Time.parseTimeInterval`). A negative time
/// becomes zero.
pub(super) fn interval(value: &str) -> Result<Duration, String> {
    const HOUR_MS: u64 = 3_600_000;
    let units =
        [("", HOUR_MS), ("ms", 1), ("s", 1000), ("m", 60_000), ("h", HOUR_MS), ("d", 24 * HOUR_MS)];
    let value = value.to_ascii_lowercase();
    let found = units.into_iter().find_map(|(unit, ms)| {
        let count = number(value.strip_suffix(unit)?, ANY).ok()?;
        Some(Duration::from_millis(count.max(0) as u64 * ms))
    });
    found.ok_or_else(|| "expected a number of hours, or one with a unit: ms, s, m, h or d".into())
}

/// Describes syntax of other formats that has become part of a value.
pub(super) fn stray_syntax(value: &str) -> Option<&'static str> {
    if value.contains(['#', '!']) {
        Some("a comment needs a line of its own")
    } else if value.contains(['"', '\'']) {
        Some("quotes are part of the value: remove them")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_parsed_like_in_java() {
        for (text, number) in [
            ("60", 60),
            ("-1", -1),
            ("+7", 7),
            ("0xfffff", 0xf_ffff),
            ("0X10", 16),
            ("#10", 16),
            ("-0x10", -16),
            ("007", 7),
        ] {
            assert_eq!(integer(text), Some(number), "{text}");
        }
        for text in ["", "-", "0x", "--1", "0x-1", "1 0", "1k", "1.5", "1_000", "٣"] {
            assert_eq!(integer(text), None, "{text}");
        }
    }

    #[test]
    fn booleans_ignore_case() {
        assert_eq!((boolean("TRUE"), boolean("yes")), (Ok(true), Ok(true)));
        assert_eq!((boolean("False"), boolean("No")), (Ok(false), Ok(false)));
        assert!(boolean("1").is_err() && boolean("").is_err() && boolean("on").is_err());
    }
}
