//! Reports: the end of a failing run, and the first seed that catches each mutation.

use std::ops::Range;

use super::mutations::Mutation;
use super::{Level, Outcome, run};
use crate::replica::log::Detail;

/// Lines of the trace that are shown.
const LINES: usize = 60;

/// Describes a seed that fails, with the end of its trace.
pub fn describe(level: Level, seed: u64, mutation: Option<Mutation>) -> String {
    let Outcome { violation, lines, .. } = run(level, seed, mutation, Detail::Last);
    let Some(violation) = violation else {
        return format!("seed {seed} failed once and not again: the run is not deterministic");
    };
    let shown = lines[lines.len().saturating_sub(LINES)..].join("\n");
    let mutation = mutation.map_or(String::new(), |mutation| format!(" --mutation {mutation:?}"));
    format!(
        "seed {seed}: {}: {}\n{shown}\nagain: scripts/campaigns/simulate --level {} --seeds {seed}..{}{mutation} --trace",
        violation.invariant,
        violation.detail,
        level.name(),
        seed + 1,
    )
}

/// Runs each mutation until an otherwise passing seed catches it. Returns whether one was missed.
pub fn prove(seeds: &Range<u64>) -> bool {
    println!("{:<34}{:<9}{:>6}  violates", "mutation", "level", "seed");
    let mut is_missed = false;
    for &mutation in Mutation::ALL {
        let level = mutation.level();
        let caught = seeds.clone().find_map(|seed| {
            let violation = run(level, seed, Some(mutation), Detail::Nothing).violation?;
            let is_sound = run(level, seed, None, Detail::Nothing).violation.is_none();
            is_sound.then_some((seed, violation.invariant))
        });
        let name = format!("{mutation:?}");
        match caught {
            Some((seed, invariant)) => {
                println!("{name:<34}{:<9}{seed:>6}  {invariant}", level.name())
            }
            None => {
                println!("{name:<34}{:<9}{:>6}  NOT caught by seeds {seeds:?}", level.name(), "-")
            }
        }
        is_missed |= caught.is_none();
    }
    is_missed
}
