//! The only source of randomness in a simulated run. The seed determines the whole sequence.

pub struct Random(fastrand::Rng);

impl Random {
    /// Creates a generator with this seed.
    pub fn new(seed: u64) -> Random {
        Random(fastrand::Rng::with_seed(seed))
    }

    /// Returns the next 64 bits.
    pub fn next(&mut self) -> u64 {
        self.0.u64(..)
    }

    /// Returns a number from `low` to `high`, inclusive.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.u64(low..=high)
    }

    /// Returns a number below `bound`, or 0 if that is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0.usize(..bound.max(1))
    }

    /// Returns true with this probability in percent.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.0.u64(..100) < percent
    }

    /// Returns true with the probability 1/n.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.0.u64(..n.max(1)) == 0
    }

    /// Returns one of the choices.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns an exponentially distributed interval with this mean, at most eight times as long.
    pub fn around(&mut self, mean: u64) -> u64 {
        let unit = 1.0 - self.0.f64();
        ((-unit.ln()).min(8.0) * mean as f64) as u64
    }
}
