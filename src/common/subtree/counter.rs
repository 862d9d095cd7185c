//! The counters with which servers number sequential znodes. No I/O.

use znodefs_wire::Stat;

const DIGITS: usize = 10;

/// Returns the number in the name of a znode's next sequential child.
pub fn counter_of(stat: &Stat) -> i32 {
    // The cversion counts creations and deletions.
    (stat.cversion.wrapping_add(stat.num_children) as u32 / 2) as i32
}

/// Returns the number at the end of a sequential name. Ten digits that do not begin with 0 are more
/// likely a time.
pub fn number_in(name: &str) -> Option<i32> {
    let digits = name.get(name.len().checked_sub(DIGITS)?..)?;
    let is_number = digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_number)
}
