//! The clock and the source of randomness of a replica, which tests replace.

use std::io;
use std::sync::Arc;

use crate::base::clock::{Clock, SystemClock};

/// Fills a buffer with random bytes.
pub(crate) type RandomSource = dyn Fn(&mut [u8]) -> io::Result<()> + Send + Sync;

/// Sources of time and randomness, which tests replace.
#[derive(Clone)]
pub struct Environment {
    pub clock: Arc<dyn Clock>,
    pub random: Arc<RandomSource>,
}

impl Environment {
    /// Returns the system's clock and random source.
    pub fn system() -> Environment {
        Environment {
            clock: Arc::new(SystemClock::new()),
            random: Arc::new(|buffer| Ok(getrandom::fill(buffer)?)),
        }
    }

    pub(crate) fn random_bytes<const N: usize>(&self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        (self.random)(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn random_number(&self) -> io::Result<u64> {
        Ok(u64::from_le_bytes(self.random_bytes()?))
    }
}
