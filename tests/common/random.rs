//! Reproducible random numbers. A failed test can be repeated with its seed.

use std::hash::{BuildHasher, RandomState};

/// A seeded generator.
#[derive(Clone, Debug)]
pub struct Random(fastrand::Rng);

impl Random {
    /// Creates a generator with this seed.
    pub fn from_seed(seed: u64) -> Random {
        Random(fastrand::Rng::with_seed(seed))
    }

    /// Creates a generator with a random seed.
    pub fn from_system() -> Random {
        Random::from_seed(RandomState::new().hash_one(0))
    }

    /// Creates a generator with the seed in `ZNODEFS_SEED`, or a random one, and prints it.
    pub fn announced() -> Random {
        let given = crate::number_in("ZNODEFS_SEED");
        let seed = given.unwrap_or_else(|| RandomState::new().hash_one(0));
        eprintln!("seed: run again with ZNODEFS_SEED={seed}");
        Random::from_seed(seed)
    }

    /// Returns the next number.
    pub fn next_u64(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// Returns a number from `start` to `end`, exclusive.
    pub fn between(&mut self, start: u64, end: u64) -> u64 {
        self.0.u64(start..end)
    }

    /// Returns `length` bytes.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.fill(&mut bytes);
        bytes
    }
}
