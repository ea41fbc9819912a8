//! Election timeouts that are drawn from the host's seed, so that runs are reproducible.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// The term and role for which a timeout was drawn.
type Era = (u64, raft::StateRole);

/// Draws election timeouts from a seed. They override the `raft` crate's unseeded timeouts.
///
/// The `raft` crate draws a new timeout whenever the member becomes follower, candidate or leader.
/// That always changes the term or the role, so this type draws whenever one of them changes.
#[derive(Debug)]
pub(crate) struct ElectionTimeouts {
    random: SplitMix64,
    least_ticks: u64,
    current_ticks: u64,
    era: Option<Era>,
}

impl ElectionTimeouts {
    /// Creates a generator of timeouts in `[election_ticks, 2 * election_ticks)`.
    pub(crate) fn new(seed: u64, election_ticks: u32) -> Self {
        Self {
            random: SplitMix64::seed_from_u64(seed),
            least_ticks: election_ticks.into(),
            current_ticks: election_ticks.into(),
            era: None,
        }
    }

    /// Returns the timeout for this term and role, and draws a new one if either has changed.
    pub(crate) fn ticks_in(&mut self, era: Era) -> usize {
        if self.era != Some(era) {
            self.era = Some(era);
            self.current_ticks = self.least_ticks + self.next_u64() % self.least_ticks;
        }
        self.current_ticks as usize
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.random.next_u64()
    }
}
