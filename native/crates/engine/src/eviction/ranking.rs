//! The order in which blocks are evicted.

use super::{Clock, EvictionMetadata};

/// The number of low bits of a rank, which hold the block's position class to break ties.
const DEPTH_BITS: u32 = 8;
/// The offset that keeps the ranks of young blocks and of high priorities positive.
const RANK_ZERO: i32 = 1 << 22;

/// The parameters that rank blocks for eviction. They stay fixed while one batch of victims is
/// chosen, so that the ranks of all candidates are comparable.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ranking {
    /// The tick at which the ages of blocks are measured.
    tick: u32,
    /// The ticks subtracted from a block's age for each step of its space's priority.
    priority_ticks: i32,
}

impl Ranking {
    /// Returns the ranking at the clock's tick. A step of priority is worth half a residence time.
    pub(crate) fn at(clock: &Clock) -> Self {
        Self {
            tick: clock.tick(),
            priority_ticks: (clock.residence_ticks() / 2) as i32,
        }
    }

    /// Returns a block's rank. The highest rank is evicted first. Of two blocks with equal ages,
    /// the one that is later in its prefix ranks higher.
    #[inline]
    pub(crate) fn rank(self, metadata: EvictionMetadata, priority: u8) -> u32 {
        let age = metadata.age(self.tick) - i32::from(priority) * self.priority_ticks;
        let age = (RANK_ZERO + age).max(0) as u32;
        age << DEPTH_BITS | u32::from(metadata.position_class())
    }
}
