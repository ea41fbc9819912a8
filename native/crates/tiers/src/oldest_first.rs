//! The order in which a move copies blocks: the least recently used ones first.
//!
//! Flash evicts blocks in the order in which they were written, but a node does not list its blocks
//! by age. A move therefore walks over the list several times, and each walk copies the oldest of
//! the remaining blocks. That is cheap, because the list is tiny compared with the blocks.

/// The last walk takes every block. The first takes none, and only finds the oldest.
const WALKS: u64 = 9;
/// A walk takes the blocks that have been idle for at least this share of the oldest one's time.
const BAND_PERCENT: u64 = 70;
/// Idle times are stored as `IDLE_BITS` bits in this unit, which covers 198 days.
const UNIT_MS: u64 = 16;
const IDLE_BITS: u32 = 30;
const IDLE_MAX: u64 = (1 << IDLE_BITS) - 1;

/// The progress of the walks over one node's list of blocks. The default value is the start.
#[derive(Debug, Clone, Copy, Default)]
pub struct OldestFirst {
    walk: u64,
    idle_min: u64,
    /// One more than the longest idle time that this walk has left out, or 0 if it left out none.
    skipped: u64,
}

impl OldestFirst {
    /// Returns whether this walk copies a block with this idle time. It also accepts blocks that an
    /// earlier walk copied, so the caller must skip those.
    pub fn takes(&mut self, idle_ms: u64) -> bool {
        let idle = (idle_ms / UNIT_MS).min(IDLE_MAX - 1);
        let is_taken = self.walk > 0 && idle >= self.idle_min;
        if !is_taken {
            self.skipped = self.skipped.max(idle + 1);
        }
        is_taken
    }

    /// Returns the walk after this one, or `None` if this one has left out no block.
    #[must_use]
    pub fn next_walk(self) -> Option<Self> {
        let (walk, oldest) = (self.walk + 1, self.skipped.checked_sub(1)?);
        let is_last = walk + 1 >= WALKS;
        Some(Self {
            walk,
            idle_min: if is_last {
                0
            } else {
                oldest * BAND_PERCENT / 100
            },
            skipped: 0,
        })
    }

    /// Returns the state as a part of a cursor. It is 0 at the start.
    #[must_use]
    pub fn to_bits(self) -> u64 {
        (self.walk << IDLE_BITS | self.idle_min) << IDLE_BITS | self.skipped
    }

    /// Reverses [`OldestFirst::to_bits`].
    #[must_use]
    pub fn from_bits(bits: u64) -> Self {
        Self {
            walk: bits >> (2 * IDLE_BITS),
            idle_min: bits >> IDLE_BITS & IDLE_MAX,
            skipped: bits & IDLE_MAX,
        }
    }
}
