//! Parses the suffixes of names that create special znodes: `NAME@eph,seq`. No I/O. Escaping is in
//! [`super::names`].

use std::time::Duration;

use znodefs_wire::CreateMode;

/// The suffixes, without their values.
pub const KEYS: [&str; 6] = ["eph", "seq", "fd", "pid", "ttl", "container"];

/// Splits the text after the `@` into keys and their values.
fn items(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    text.split(',')
        .map(|item| item.split_once('=').map_or((item, None), |(key, value)| (key, Some(value))))
}

/// Returns the keys in the text after the `@`, whether or not they are valid.
pub fn keys(text: &str) -> impl Iterator<Item = &str> {
    items(text).map(|(key, _)| key)
}

/// Returns whether a text is a list of suffixes, possibly with invalid values.
pub fn is_suffix(text: &str) -> bool {
    keys(text).all(|key| KEYS.contains(&key))
}

/// How to create a znode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Suffix {
    /// `@eph`: deleted with the session.
    pub ephemeral: bool,
    /// `@seq`: a counter is appended to the name.
    pub sequential: bool,
    /// `@fd`: deleted when the file that created it is closed.
    pub file_descriptor: bool,
    /// `@pid=N`: deleted when the process ends.
    pub process: Option<u32>,
    /// `@ttl=30s`: deleted if not changed for this long.
    pub time_to_live: Option<Duration>,
    /// `@container`: deleted after its last child.
    pub container: bool,
}

/// Why a suffix is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuffixError {
    /// An unknown suffix, as in `@foo`.
    #[error("unknown suffix: expected eph, seq, fd, pid=N, ttl=TIME or container")]
    Unknown,
    /// A duplicate suffix, as in `@eph,eph`.
    #[error("duplicate suffix")]
    Twice,
    /// A value for a suffix that takes none, as in `@eph=1`.
    #[error("suffix takes no value: only pid=N and ttl=TIME do")]
    Value,
    /// A missing or invalid TTL, as in `@ttl` or `@ttl=x`.
    #[error("invalid TTL: expected a number with ms, s, m, h or d, at most 12725d, as in @ttl=30s")]
    TimeToLive,
    /// A missing or invalid PID, as in `@pid` or `@pid=0`.
    #[error("invalid process ID: expected a number, as in @pid=$$")]
    Process,
    /// Suffixes that exclude each other, as in `@eph,ttl=30s`.
    #[error(
        "conflicting suffixes: ttl excludes eph, fd, pid and container; container excludes seq and fd"
    )]
    Contradiction,
    /// Suffixes that are not joined with a comma, as in `@eph@seq`.
    #[error("multiple suffixes: join them with commas, as in @seq,eph")]
    Nested,
}

/// The longest TTL that servers store: 40 bits of milliseconds.
const TIME_TO_LIVE_MS_MAX: u64 = (1 << 40) - 1;

impl Suffix {
    /// Parses the text after the `@`.
    ///
    /// # Errors
    ///
    /// Unknown, duplicate or conflicting suffixes, and invalid values.
    pub fn parse(text: &str) -> Result<Suffix, SuffixError> {
        let mut suffix = Suffix::default();
        for item in items(text) {
            match item {
                ("pid", value) => {
                    let number = value.and_then(parse_process).ok_or(SuffixError::Process)?;
                    set_once(&mut suffix.process, number)?;
                }
                ("ttl", value) => {
                    let time = value.and_then(parse_ttl).ok_or(SuffixError::TimeToLive)?;
                    set_once(&mut suffix.time_to_live, time)?;
                }
                (key, value) => {
                    let flag = suffix.flag(key).ok_or(SuffixError::Unknown)?;
                    if value.is_some() {
                        return Err(SuffixError::Value);
                    }
                    if std::mem::replace(flag, true) {
                        return Err(SuffixError::Twice);
                    }
                }
            }
        }
        if suffix.is_consistent() { Ok(suffix) } else { Err(SuffixError::Contradiction) }
    }

    fn flag(&mut self, key: &str) -> Option<&mut bool> {
        match key {
            "eph" => Some(&mut self.ephemeral),
            "seq" => Some(&mut self.sequential),
            "fd" => Some(&mut self.file_descriptor),
            "container" => Some(&mut self.container),
            _ => None,
        }
    }

    /// Returns whether the suffixes can be combined.
    pub fn is_consistent(&self) -> bool {
        let has_two_lifetimes =
            self.time_to_live.is_some() && (self.is_ephemeral() || self.container);
        // ZooKeeper has no sequential containers.
        !(has_two_lifetimes || self.container && (self.sequential || self.file_descriptor))
    }

    /// Returns whether the znode is ephemeral or has a TTL, so that it can serve as a lock.
    pub fn is_limited(&self) -> bool {
        self.is_ephemeral() || self.time_to_live.is_some()
    }

    /// Returns whether the suffix asks for an ephemeral directory that can have entries.
    pub fn is_lock_directory(&self) -> bool {
        self.is_ephemeral() && self.container
    }

    /// Returns whether the znode is ephemeral.
    pub fn is_ephemeral(&self) -> bool {
        self.ephemeral || self.file_descriptor || self.process.is_some()
    }

    /// Returns the mode for the create request.
    pub fn create_mode(&self) -> CreateMode {
        match (self.is_ephemeral(), self.time_to_live.is_some(), self.sequential) {
            _ if self.container => CreateMode::Container,
            (true, _, false) => CreateMode::Ephemeral,
            (true, _, true) => CreateMode::EphemeralSequential,
            (_, true, false) => CreateMode::PersistentWithTtl,
            (_, true, true) => CreateMode::PersistentSequentialWithTtl,
            (false, false, false) => CreateMode::Persistent,
            (false, false, true) => CreateMode::PersistentSequential,
        }
    }

    /// Returns the TTL in milliseconds, or 0.
    pub fn time_to_live_ms(&self) -> i64 {
        // The cast cannot overflow: `parse` limits a TTL to 40 bits.
        self.time_to_live.map_or(0, |time| time.as_millis() as i64)
    }
}

fn set_once<T>(place: &mut Option<T>, value: T) -> Result<(), SuffixError> {
    if place.replace(value).is_some() { Err(SuffixError::Twice) } else { Ok(()) }
}

fn parse_process(text: &str) -> Option<u32> {
    let number = parse_number(text)?;
    // PIDs are positive i32 values.
    (1..=i32::MAX as u64).contains(&number).then_some(number as u32)
}

/// Requires a unit, because ZooKeeper's own tools count TTLs in milliseconds.
fn parse_ttl(text: &str) -> Option<Duration> {
    if !text.ends_with(char::is_alphabetic) {
        return None;
    }
    crate::duration::parse(text, Duration::from_millis(TIME_TO_LIVE_MS_MAX))
}

/// Accepts only digits, no sign or spaces.
fn parse_number(text: &str) -> Option<u64> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffixes_are_joined_with_commas() {
        let suffix = Suffix::parse("seq,fd").unwrap();
        assert_eq!(suffix.create_mode(), CreateMode::EphemeralSequential);
        assert!(suffix.file_descriptor && !suffix.ephemeral);
        let suffix = Suffix::parse("ttl=30s,seq").unwrap();
        assert_eq!(suffix.create_mode(), CreateMode::PersistentSequentialWithTtl);
        assert_eq!(suffix.time_to_live_ms(), 30_000);
        assert_eq!(Suffix::parse("pid=42").unwrap().process, Some(42));
        assert_eq!(Suffix::parse("container").unwrap().create_mode(), CreateMode::Container);
    }

    #[test]
    fn ttls_have_a_unit_and_a_maximum() {
        for (text, time_ms) in [("1ms", 1), ("2s", 2_000), ("3m", 180_000), ("1h", 3_600_000)] {
            assert_eq!(parse_ttl(text), Some(Duration::from_millis(time_ms)));
        }
        assert_eq!(parse_ttl("12725d"), Some(Duration::from_secs(12_725 * 86_400)));
        for text in ["", "30", "s", "0s", "-1s", "+1s", "12726d", "99999999999999d"] {
            assert_eq!(parse_ttl(text), None, "{text}");
        }
    }

    #[test]
    fn invalid_suffixes_are_rejected_with_the_reason() {
        use SuffixError::*;
        for (text, reason) in [
            ("", Unknown),
            ("eph,eph", Twice),
            ("eph,", Unknown),
            ("seq,foo", Unknown),
            ("eph=1", Value),
            ("ttl=x", TimeToLive),
            ("ttl", TimeToLive),
            ("pid", Process),
            ("pid=0", Process),
            ("pid=-1", Process),
            ("pid=2147483648", Process),
            ("pid=1,pid=2", Twice),
            ("ttl=1s,ttl=1s", Twice),
            ("eph,ttl=1s", Contradiction),
            ("container,seq", Contradiction),
            ("container,fd", Contradiction),
            ("container,ttl=1s", Contradiction),
            ("fd,container", Contradiction),
        ] {
            assert_eq!(Suffix::parse(text), Err(reason), "{text}");
        }
    }

    #[test]
    fn suffixes_are_recognized_even_with_invalid_values() {
        for text in ["eph", "ttl=x", "eph,eph", "pid", "fd=3", "seq,ttl="] {
            assert!(is_suffix(text), "{text}");
        }
        for text in ["", "example.com", "eph,foo", "ephemeral", "eph,", "dir"] {
            assert!(!is_suffix(text), "{text}");
        }
    }
}
