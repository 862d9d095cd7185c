//! Finds the shortest steps that show a difference.

use std::fmt::Write;

use super::step::Step;
use super::tally::Tally;
use super::{Difference, Pair};

/// Removes steps, requests and operations while the same difference remains.
pub fn shortest(pair: &mut Pair, steps: Vec<Step>, found: Difference) -> (Vec<Step>, Difference) {
    let mut best = (steps[..=found.index].to_vec(), found);
    let before = best.0.len();
    let mut removed = best.0.len().div_ceil(2);
    while removed > 0 {
        let mut start = 0;
        while start < best.0.len() {
            let end = (start + removed).min(best.0.len());
            let fewer = [&best.0[..start], &best.0[end..]].concat();
            if !improve(pair, &mut best, fewer) {
                start = end;
            }
        }
        removed /= 2;
    }
    let mut index = 0;
    while index < best.0.len() {
        let simpler = best.0[index].simpler().into_iter().any(|step| {
            let mut steps = best.0.clone();
            steps[index] = step;
            improve(pair, &mut best, steps)
        });
        index += usize::from(!simpler);
    }
    // Simpler steps may no longer need earlier ones.
    if best.0.len() < before { shortest(pair, best.0, best.1) } else { best }
}

/// Replaces `best` if these steps show the same difference.
fn improve(pair: &mut Pair, best: &mut (Vec<Step>, Difference), mut steps: Vec<Step>) -> bool {
    let found = pair.run(&steps, &mut Tally::default());
    let Some(found) = found.filter(|found| found.summary == best.1.summary) else { return false };
    steps.truncate(found.index + 1);
    *best = (steps, found);
    true
}

/// Describes a difference and the steps that lead to it.
pub fn report(steps: &[Step], found: &Difference) -> String {
    let summary = &found.summary;
    let mut text = format!("{} | {} | {}\n", summary.operation, summary.expected, summary.actual);
    for step in steps {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "client {}: {:?}", step.client, step.action);
    }
    let _ = write!(text, "expected: {:?}\nactual:   {:?}", found.expected, found.actual);
    text
}
