//! Counts how often each operation succeeded and failed.

use std::collections::BTreeMap;
use std::fmt;

use znodefs::wire::{MultiResult, Response};

use super::step::{Call, Step};
use super::subject::{Answer, Observation};

/// Operations that only fail with a lost session.
const ALWAYS_SUCCEED: &[&str] = &[
    "ping",
    "sync",
    "setWatches",
    "setWatches2",
    "getEphemerals",
    "whoAmI",
    "closeSession",
    "multiRead",
];

/// The numbers of successes and failures by operation.
#[derive(Default)]
pub struct Tally {
    counts: BTreeMap<String, [u64; 2]>,
}

impl Tally {
    /// Counts the replies to a step, and the operations of a `multi`.
    pub fn count(&mut self, step: &Step, observed: &Observation) {
        for (call, reply) in step.calls().iter().zip(&observed.replies) {
            let Answer::Record { result, .. } = &reply.answer else { continue };
            let mut failed = result.is_err();
            if let Ok(Response::Multi(results)) = result {
                for (operation, result) in call.operations().iter().zip(results) {
                    // 0 and -2 are the operations before and after the failed one.
                    let one_failed = match result {
                        MultiResult::Ok(..) => false,
                        MultiResult::Error(0 | -2) => continue,
                        MultiResult::Error(_) => true,
                    };
                    failed |= one_failed;
                    self.add(operation.op_code().name(), one_failed);
                }
            }
            if matches!(call, Call::Valid { .. }) {
                self.add(&call.name(), failed);
            }
        }
    }

    fn add(&mut self, name: &str, failed: bool) {
        self.counts.entry(name.to_string()).or_default()[usize::from(failed)] += 1;
    }

    /// Returns the operations that succeeded or failed less often than this.
    pub fn rarer_than(&self, min: u64) -> Vec<(&str, [u64; 2])> {
        let is_rare = |(name, [succeeded, failed]): &(&str, [u64; 2])| {
            *succeeded < min || (*failed < min && !ALWAYS_SUCCEED.contains(name))
        };
        self.counts.iter().map(|(name, counts)| (name.as_str(), *counts)).filter(is_rare).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<22} {:>9} {:>9}", "operation", "succeeded", "failed")?;
        for (name, [succeeded, failed]) in &self.counts {
            writeln!(f, "{name:<22} {succeeded:>9} {failed:>9}")?;
        }
        Ok(())
    }
}
