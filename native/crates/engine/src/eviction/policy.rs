use super::{BlockKind, Clock, EvictionMetadata};

/// The number of low bits of a rank, which hold the block's position class to break ties.
const DEPTH_BITS: u32 = 4;
/// The offset that keeps the ranks of young and often-used blocks positive.
const RANK_ZERO: i32 = 1 << 26;

/// The parameters that rank blocks for eviction. They stay fixed while one batch of victims is
/// chosen, so that the ranks of all candidates are comparable.
#[derive(Debug, Clone, Copy, Default)]
pub struct Ranking {
    /// The tick at which the ages of blocks are measured.
    pub tick: u32,
    /// The ticks subtracted from a block's age, indexed by its use count.
    pub credit_ticks: [i32; 16],
    /// The ticks added to the age of the deepest block of a put.
    pub deepest_debit_ticks: i32,
    /// The ticks subtracted from a block's age for each step of its space's priority.
    pub priority_ticks: i32,
}

impl Ranking {
    /// Returns a block's rank. The highest rank is evicted first. Of two blocks with equal ages,
    /// the one that is later in its prefix ranks higher.
    #[inline]
    pub fn rank(&self, metadata: EvictionMetadata, priority: u8) -> u32 {
        let mut age = metadata.age(self.tick) - self.credit_ticks[metadata.touches() as usize];
        if metadata.kind() == BlockKind::Deepest {
            age += self.deepest_debit_ticks;
        }
        age -= i32::from(priority) * self.priority_ticks;
        let age = (RANK_ZERO + age).clamp(0, (1 << 27) - 1) as u32;
        age << DEPTH_BITS | u32::from(metadata.position_class())
    }
}

/// The attributes of a new block that the policy sees.
#[derive(Debug, Clone, Copy)]
pub struct Admission {
    /// The hash of the block's id.
    pub hash: u64,
    /// How often the block was used before an earlier eviction, or 0 if that is unknown.
    pub recalled: u32,
    /// The block's position in its prefix.
    pub position: u32,
    /// Whether the block has the largest position of its put.
    pub deepest: bool,
}

/// Decides which blocks are evicted first. An engine creates one policy for each class of extents.
///
/// Everything that a policy remembers about a stored block must fit in its [`EvictionMetadata`].
/// The methods run under the engine's lock.
pub trait EvictionPolicy: Send {
    /// Returns the metadata of a block that is written.
    fn admit(&mut self, clock: &Clock, admission: Admission) -> EvictionMetadata;
    /// Returns the new metadata of a block that is used.
    fn touch(&mut self, clock: &Clock, metadata: EvictionMetadata) -> EvictionMetadata;
    /// Returns the parameters by which the next batch of eviction victims is chosen.
    fn ranking(&mut self, clock: &Clock) -> Ranking;
    /// Called when the number of slots in the class changes.
    fn resize(&mut self, _slots: u64) {}
    /// Called when a block is evicted.
    fn evicted(&mut self, _hash: u64, _metadata: EvictionMetadata) {}
    /// Returns how often a block was used before it was evicted; 0 if that is unknown.
    fn recall(&mut self, _hash: u64) -> u32 {
        0
    }
    /// Returns the heap memory that the policy holds, in bytes.
    fn heap_bytes(&self) -> u64 {
        0
    }
}

/// Creates the eviction policy of one class.
pub type PolicyFactory = fn() -> Box<dyn EvictionPolicy>;
