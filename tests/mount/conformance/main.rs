//! External test programs for file systems on real mounts: pjdfstest, fsx and stress-ng, installed
//! by `scripts/test`. `scripts/campaigns/conformance` runs their long form. Also whether Apache ZooKeeper
//! can load what mounts have written.

mod apache_snapshots;
mod fsx;
mod pjdfstest;
mod programs;
mod stress_ng;

use std::time::Duration;

/// Returns the number of rounds: one, or `ZNODEFS_CONFORMANCE_ROUNDS`.
fn rounds() -> u64 {
    znodefs_tests::number_in("ZNODEFS_CONFORMANCE_ROUNDS").unwrap_or(1)
}

/// The timeout of a program per round.
const LIMIT: Duration = Duration::from_secs(240);
