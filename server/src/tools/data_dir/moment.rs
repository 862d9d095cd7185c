//! A point in the history, as users write it after `--to`.

use std::time::{Duration, UNIX_EPOCH};

use znodefs::Zxid;
use znodefs_core::txn::Txn;

use crate::tools::report::timestamp;

const EXPECTED: &str = "expected a zxid such as 0x100000001, a time such as 2026-12-26T10:15:00Z, a \
                        local time such as '2026-12-26 10:15', or a time ago such as 10m";
const AGO_MAX: Duration = Duration::from_secs(1000 * 366 * 86_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    Zxid(Zxid),
    /// Milliseconds since 1970.
    Time(i64),
}

impl Moment {
    pub(crate) fn parse(text: &str) -> Result<Moment, String> {
        let ago = || {
            let text = text.strip_suffix("ago").unwrap_or(text).trim();
            // A number without a unit is a zxid.
            let text = Some(text).filter(|text| text.ends_with(char::is_alphabetic))?;
            let ago = znodefs::duration::parse(text, AGO_MAX)?;
            Some(timestamp::now_ms() - ago.as_millis() as i64)
        };
        if let Ok(zxid) = parse_zxid(text) {
            return Ok(Moment::Zxid(zxid));
        }
        let times = date_and_time(text).or_else(|| Some(vec![ago()?])).ok_or(EXPECTED)?;
        match times[..] {
            [] => Err("this local time does not exist, since the clocks were put forward".into()),
            [time_ms] => Ok(Moment::Time(time_ms)),
            [first_ms, .., last_ms] => Err(format!(
                "this local time is ambiguous, since the clocks were put back: write {} or {}",
                Moment::Time(first_ms),
                Moment::Time(last_ms)
            )),
        }
    }

    /// Says how a time was understood, since users forget its zone.
    pub(crate) fn explanation(self) -> Option<String> {
        let Moment::Time(time_ms) = self else { return None };
        let offset = local_offset(time_ms / 1000).filter(|offset| *offset != 0);
        let local = offset.map(|offset| {
            let clock = Moment::Time(time_ms + offset * 1000).to_string().replace('T', " ");
            format!(", which is {} in local time", clock.trim_end_matches('Z'))
        });
        Some(format!("--to selects {self}{}", local.unwrap_or_default()))
    }

    /// Whether a transaction had happened by then.
    pub(crate) fn includes(self, txn: &Txn) -> bool {
        match self {
            Moment::Zxid(zxid) => txn.zxid <= zxid,
            Moment::Time(time_ms) => txn.time_ms <= time_ms,
        }
    }
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Moment::Zxid(zxid) => write!(f, "transaction {zxid}"),
            Moment::Time(time_ms) => f.write_str(&znodefs::calendar::format_time(*time_ms)),
        }
    }
}

pub(crate) fn parse_zxid(text: &str) -> Result<Zxid, String> {
    let number = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    number
        .map(|number| Zxid(number as i64))
        .map_err(|_| format!("invalid zxid '{text}': expected a number such as 0x100000001"))
}

/// Parses `DATE HH:MM[:SS[.FRACTION]][Z|+HH:MM]`. Without a zone, the time is local, and
/// may occur twice or never.
fn date_and_time(text: &str) -> Option<Vec<i64>> {
    let text = text.to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' '])?;
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let time = time.trim_end();
    let seconds = if time.len() == "HH:MM".len() { ":00" } else { "" };
    let as_utc = humantime::parse_rfc3339(&format!("{date}T{time}{seconds}Z")).ok()?;
    let as_utc_ms = as_utc.duration_since(UNIX_EPOCH).ok()?.as_millis() as i64;
    match zone {
        "" => Some(local_to_utc(as_utc_ms)),
        "Z" => Some(vec![as_utc_ms]),
        _ => Some(vec![as_utc_ms - offset_minutes(zone)? * 60_000]),
    }
}

/// Parses `+HH:MM` or `-HHMM`.
fn offset_minutes(zone: &str) -> Option<i64> {
    let digits = zone.strip_prefix(['+', '-'])?.replacen(':', "", 1);
    let is_valid = digits.len() == 4 && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number: i64 = digits.parse().ok().filter(|_| is_valid)?;
    let minutes =
        (number < 2400 && number % 100 < 60).then_some(number / 100 * 60 + number % 100)?;
    Some(if zone.starts_with('-') { -minutes } else { minutes })
}

/// Returns the times at which local clocks show what UTC shows at `clock_ms`, in order.
fn local_to_utc(clock_ms: i64) -> Vec<i64> {
    const DAY: i64 = 86_400;
    let clock = clock_ms / 1000;
    let offsets = [clock - DAY, clock + DAY].into_iter().filter_map(local_offset);
    let valid = offsets.filter(|offset| local_offset(clock - offset) == Some(*offset));
    let mut times: Vec<i64> = valid.map(|offset| clock_ms - offset * 1000).collect();
    times.dedup();
    times
}

/// Returns the seconds by which local clocks are ahead of UTC at a Unix time.
fn local_offset(seconds: i64) -> Option<i64> {
    // SAFETY: zeros are a valid `tm`, and the pointers are valid during the call.
    unsafe {
        let mut fields: libc::tm = std::mem::zeroed();
        let is_valid = !libc::localtime_r(&seconds, &mut fields).is_null();
        is_valid.then_some(fields.tm_gmtoff)
    }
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
            let before = timestamp::now_ms();
            let Ok(Moment::Time(time_ms)) = Moment::parse(text) else { panic!("{text}") };
            assert!((before..=timestamp::now_ms()).contains(&(time_ms + 600_000)), "{text}");
        }
        for text in [
            "",
            "ago",
            "10 ago",
            "0xg",
            "10:15",
            "2026-02-30 10:15",
            "2026-12-26 10:15+25:00",
            "é Té",
        ] {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }
}
