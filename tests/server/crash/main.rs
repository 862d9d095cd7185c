//! Acknowledged data survives crashes of the replica at random moments, while real trees are copied
//! to the mount with one command per file.
//!
//! `ZNODEFS_CRASH_ROUNDS` sets the number of rounds, `ZNODEFS_SEED` repeats a run.

mod acknowledged;
mod copy;
mod kill;
mod machine;
mod power_cut_copy;
mod sync_before_exit;
mod sync_before_reply;
mod trace;

/// Settings for small log segments, and no snapshots.
const SEGMENTS: &str = "preAllocSize=64\nsnapSizeLimitInKb=1000000\n";

/// Returns the number of rounds.
fn rounds() -> u64 {
    znodefs_tests::number_in("ZNODEFS_CRASH_ROUNDS").unwrap_or(1)
}
