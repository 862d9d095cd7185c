//! External test programs for file systems on real mounts: pjdfstest, fsx and stress-ng, installed
//! by `scripts/test`. `scripts/conformance` runs their long form.

mod fsx;
mod pjdfstest;
mod programs;
mod stress_ng;

use std::time::Duration;

/// Returns the number of rounds: one, or `ZNODEFS_CONFORMANCE_ROUNDS`.
fn rounds() -> u64 {
    let given = std::env::var("ZNODEFS_CONFORMANCE_ROUNDS").ok();
    given.map_or(1, |text| text.parse().expect("ZNODEFS_CONFORMANCE_ROUNDS is a number"))
}

/// The timeout of a program per round.
const LIMIT: Duration = Duration::from_secs(240);
