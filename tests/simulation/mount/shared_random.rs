//! The run's randomness, shared by its tasks.

use parking_lot::Mutex;

use crate::random::Random;

pub struct SharedRandom(Mutex<Random>);

impl SharedRandom {
    pub fn new(seed: u64) -> SharedRandom {
        SharedRandom(Mutex::new(Random::new(seed)))
    }

    pub fn below(&self, bound: usize) -> usize {
        self.0.lock().below(bound)
    }

    pub fn one_in(&self, n: u64) -> bool {
        self.0.lock().one_in(n)
    }

    pub fn percent(&self, percent: u64) -> bool {
        self.0.lock().percent(percent)
    }

    pub fn around(&self, mean: u64) -> u64 {
        self.0.lock().around(mean)
    }

    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        self.0.lock().pick(choices)
    }
}
