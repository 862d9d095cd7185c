//! A point in the history, as users write it after `--to`, `--at` and `--since`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use serde::{Deserialize, Serialize};
use znodefs_wire::Zxid;

const EXPECTED: &str = "expected a zxid such as 0x100000001, a time such as 2026-12-26T10:15:00Z, a \
                        local time such as '2026-12-26 10:15', or a time ago such as 10m";
const AGO_MAX: Duration = Duration::from_secs(1000 * 366 * 86_400);

/// Returns the current Unix time in milliseconds.
#[allow(clippy::disallowed_methods, reason = "users' times are those of the real clock")]
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    Zxid(Zxid),
    /// Milliseconds since 1970.
    Time(i64),
}

impl Moment {
    pub fn parse(text: &str) -> Result<Moment, String> {
        let ago = || {
            let text = text.strip_suffix("ago").unwrap_or(text).trim();
            // A number without a unit is a zxid.
            let text = Some(text).filter(|text| text.ends_with(char::is_alphabetic))?;
            let ago = znodefs_file_view::duration::parse(text, AGO_MAX)?;
            Some(now_ms() - ago.as_millis() as i64)
        };
        if let Ok(zxid) = parse_zxid(text) {
            return Ok(Moment::Zxid(zxid));
        }
        let Some((clock, offset)) = date_and_time(text) else {
            return Ok(Moment::Time(ago().ok_or(EXPECTED)?));
        };
        let at = |offset: Offset| match offset.to_timestamp(clock) {
            Ok(time) => Ok(Moment::Time(time.as_millisecond())),
            Err(_) => Err(EXPECTED.to_string()),
        };
        if let Some(offset) = offset {
            return at(offset);
        }
        match local_zone()?.to_ambiguous_timestamp(clock).offset() {
            AmbiguousOffset::Unambiguous { offset } => at(offset),
            AmbiguousOffset::Gap { .. } => {
                Err("this local time does not exist, since the clocks were put forward".into())
            }
            AmbiguousOffset::Fold { before, after } => Err(format!(
                "this local time is ambiguous, since the clocks were put back: write {} or {}",
                at(before)?,
                at(after)?
            )),
        }
    }

    /// Says how a time was understood, since users forget its zone.
    pub fn explanation(self) -> Option<String> {
        let Moment::Time(time_ms) = self else { return None };
        let time = Timestamp::from_millisecond(time_ms).ok()?;
        let offset = local_zone().ok().map(|zone| zone.to_offset(time));
        let local = offset.filter(|offset| *offset != Offset::UTC).map(|offset| {
            format!(", which is {} in local time", offset.to_datetime(time).strftime("%F %T%.3f"))
        });
        Some(format!("--to selects {self}{}", local.unwrap_or_default()))
    }

    /// Whether a transaction had happened by then.
    pub fn includes(self, zxid: Zxid, time_ms: i64) -> bool {
        match self {
            Moment::Zxid(last) => zxid <= last,
            Moment::Time(last_ms) => time_ms <= last_ms,
        }
    }
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Moment::Zxid(zxid) => write!(f, "transaction {zxid}"),
            Moment::Time(time_ms) => f.write_str(&crate::timestamp::format_time(*time_ms)),
        }
    }
}

pub fn parse_zxid(text: &str) -> Result<Zxid, String> {
    let number = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    number
        .map(|number| Zxid(number as i64))
        .map_err(|_| format!("invalid zxid '{text}': expected a number such as 0x100000001"))
}

/// Parses `DATE HH:MM[:SS[.FRACTION]][Z|+HH:MM]`. A local time has no offset.
fn date_and_time(text: &str) -> Option<(DateTime, Option<Offset>)> {
    let text = text.to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' '])?;
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-', '[']).unwrap_or(rest.len()));
    let clock =
        format!("{date}T{}", time.trim_end()).parse().ok().filter(|_| time.contains(':'))?;
    if zone.is_empty() {
        return Some((clock, None));
    }
    let digits = if zone == "Z" { "+0000".into() } else { zone.replacen(':', "", 1) };
    let offset = strtime::parse("%z", digits).ok()?.offset()?;
    (offset.seconds().abs() < 86_400).then_some((clock, Some(offset)))
}

/// Returns the machine's time zone, which is UTC if none is configured.
fn local_zone() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| match std::env::var_os("TZ") {
        Some(name) => Err(format!("unknown time zone TZ={name:?}: end the time with Z or +HH:MM")),
        None => Ok(TimeZone::UTC),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zxids_and_times_are_told_apart() {
        const TIME_MS: i64 = 1_798_280_100_000;
        for (text, moment) in [
            ("0x10d", Moment::Zxid(Zxid(0x10d))),
            ("600", Moment::Zxid(Zxid(600))),
            ("2026-12-26T10:15:00Z", Moment::Time(TIME_MS)),
            ("2026-12-26t10:15:00.250z", Moment::Time(TIME_MS + 250)),
            ("2026-12-26T15:45:00+05:30", Moment::Time(TIME_MS)),
            ("2026-12-26 02:15 -0800", Moment::Time(TIME_MS)),
        ] {
            assert_eq!(Moment::parse(text), Ok(moment), "{text}");
        }
        for text in ["10m", "10m ago", "600s"] {
            let before = now_ms();
            let Ok(Moment::Time(time_ms)) = Moment::parse(text) else { panic!("{text}") };
            assert!((before..=now_ms()).contains(&(time_ms + 600_000)), "{text}");
        }
        for text in [
            "",
            "ago",
            "10 ago",
            "0xg",
            "10:15",
            "2026-02-30 10:15",
            "2026-12-26 10:15+25:00",
            "2026-12-26 10",
            "2026-12-26 10:15-20",
            "2026-12-26 10:15[Asia/Tokyo]",
            "é Té",
        ] {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }
}
