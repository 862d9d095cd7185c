//! Proves that the simulator detects bugs: runs each mutation with ordinary random faults until a
//! seed detects it. A seed only counts if it passes without the mutation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::replica::invariants::Violation;
use crate::replica::log::Detail;
use crate::replica::mutation::Mutation;
use crate::replica::plan::Limits;
use crate::replica::report;

/// The state shared by all threads.
struct Proof {
    seeds: Range<u64>,
    limits: Limits,
    /// Whether seeds pass without mutations, if known.
    sound: Mutex<BTreeMap<u64, bool>>,
}

impl Proof {
    fn violation(&self, seed: u64, mutation: Option<Mutation>) -> Option<Violation> {
        report::run(seed, mutation, self.limits, Detail::Nothing).violation
    }

    /// Returns whether a seed passes without mutations.
    fn is_sound(&self, seed: u64) -> bool {
        let known = self.sound.lock().ok().and_then(|sound| sound.get(&seed).copied());
        if let Some(is_sound) = known {
            return is_sound;
        }
        let violation = self.violation(seed, None);
        if let Some(Violation { invariant, detail }) = &violation {
            println!("seed {seed} fails without any mutation: {invariant}: {detail}");
        }
        if let Ok(mut sound) = self.sound.lock() {
            sound.insert(seed, violation.is_none());
        }
        violation.is_none()
    }

    /// Returns the first seed that detects a mutation, and the violated property.
    fn first_catch(&self, mutation: Mutation) -> Option<(u64, &'static str)> {
        self.seeds.clone().find_map(|seed| {
            let found = self.violation(seed, Some(mutation))?;
            self.is_sound(seed).then_some((seed, found.invariant))
        })
    }
}

/// Runs every mutation until it is detected, and prints the results. Returns whether a mutation was
/// not detected, or a seed fails without any.
#[allow(clippy::disallowed_methods, reason = "reports the elapsed real time")]
pub fn prove(seeds: Range<u64>, limits: Limits, jobs: usize) -> bool {
    let mutations = Mutation::all();
    let proof = Proof { seeds, limits, sound: Mutex::default() };
    let (next, missed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    println!("{:<34}{:>6}{:>10}  violates", "mutation", "seed", "seconds");
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some(mutation) = mutations.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let started = Instant::now();
                    let caught = proof.first_catch(*mutation);
                    let seconds = started.elapsed().as_secs_f64();
                    let name = mutation.name();
                    if let Some((seed, invariant)) = caught {
                        println!("{name:<34}{seed:>6}{seconds:>10.1}  {invariant}");
                    } else {
                        missed.fetch_add(1, Ordering::Relaxed);
                        println!("{name:<34}{:>6}{seconds:>10.1}  NOT caught", "-");
                    }
                }
            });
        }
    });
    let sound = proof.sound.into_inner().unwrap_or_default();
    missed.into_inner() > 0 || sound.values().any(|is_sound| !is_sound)
}
