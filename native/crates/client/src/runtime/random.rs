//! Seeded random numbers for write ids and retry jitter.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A deterministic random number generator. It is not suitable for secrets.
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random write id, which is never 0.
    pub(crate) fn write_id(&mut self) -> u32 {
        (self.next() as u32).max(1)
    }

    /// Returns a random number from `value / 2` to `value`.
    pub(crate) fn jitter(&mut self, value: u64) -> u64 {
        value / 2 + self.next() % (value / 2 + 1)
    }
}
