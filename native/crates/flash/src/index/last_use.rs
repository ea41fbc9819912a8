//! Tracks each block's last use, which decides the order of eviction for a tenant at its quota.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::{io, mem, slice};

use holdfast_engine::Millis;
use holdfast_index::{AnonymousMap, Slot};

/// The clock's steps per millisecond, so that calls within one millisecond are still ordered.
const STEPS_PER_MS: u64 = 64;
/// The clock's zero is this long before the store was opened. It overflows 59 years after opening.
const PAST_MS: u64 = 10 * 365 * 86_400_000;
/// The largest prefix position that a rank can hold. Larger positions are clamped to it.
const POSITION_MAX: u32 = 0xFFFF;
const STEP_SHIFT: u32 = 17;
/// A flag in a block's stored rank: the block was used after its heap entry was last updated.
const RAISED: u64 = 1;

/// A block's eviction rank. The lowest rank is evicted first: the oldest last use, and among equals
/// the latest position in the prefix. All nodes use this rule, so they evict the same prompts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank(u64);

/// A reading of the clock of [`LastUses`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct UseTime(u64);

impl Rank {
    pub(crate) fn new(time: UseTime, position: u32) -> Self {
        let height = POSITION_MAX - position.min(POSITION_MAX);
        Self(time.0 << STEP_SHIFT | u64::from(height) << 1)
    }

    pub(crate) fn position(self) -> u32 {
        POSITION_MAX - ((self.0 >> 1) as u32 & POSITION_MAX)
    }
}

/// The rank of the block in each slot, and the clock that ranks are made from.
#[derive(Debug)]
pub(crate) struct LastUses {
    memory: AnonymousMap,
    slots: usize,
    origin_ms: Millis,
    latest: u64,
}

impl LastUses {
    pub(crate) fn new(slots: u64, now: Millis) -> io::Result<Self> {
        Ok(Self {
            memory: AnonymousMap::new(slots as usize * size_of::<u64>(), false)?,
            slots: slots as usize,
            origin_ms: now.saturating_sub(PAST_MS),
            latest: 0,
        })
    }

    /// Converts a time in the past to a clock reading.
    pub(crate) fn time_at(&self, at: Millis) -> UseTime {
        UseTime(at.saturating_sub(self.origin_ms) * STEPS_PER_MS)
    }

    /// Returns the clock reading for `now`, which is strictly greater than every earlier result.
    pub(crate) fn advance(&mut self, now: Millis) -> UseTime {
        self.latest = self.time_at(now).0.max(self.latest + 1);
        UseTime(self.latest)
    }

    pub(crate) fn idle_ms(&self, slot: Slot, now: Millis) -> u64 {
        now.saturating_sub(self.origin_ms + (self.rank(slot).0 >> STEP_SHIFT) / STEPS_PER_MS)
    }

    pub(crate) fn rank(&self, slot: Slot) -> Rank {
        // SAFETY: The mapping is page-aligned and holds `slots` words, and `&self` excludes writers.
        let words =
            unsafe { slice::from_raw_parts(self.memory.as_ptr().cast::<u64>(), self.slots) };
        Rank(words[slot as usize] & !RAISED)
    }

    fn word(&mut self, slot: Slot) -> &mut u64 {
        // SAFETY: As in `rank`, and `&mut self` makes the access exclusive.
        let words = unsafe { slice::from_raw_parts_mut(self.memory.as_ptr().cast(), self.slots) };
        &mut words[slot as usize]
    }

    pub(crate) fn set(&mut self, slot: Slot, rank: Rank) {
        *self.word(slot) = rank.0;
    }

    /// Records a use. The block's entry in its heap is corrected only when it reaches the top.
    pub(crate) fn touch(&mut self, slot: Slot, time: UseTime) {
        let before = self.rank(slot);
        let after = Rank::new(time, before.position());
        if after > before {
            *self.word(slot) = after.0 | RAISED;
        }
    }

    /// Returns `entry` with its block's current rank, or `None` if `entry` belongs to an earlier
    /// block in the same slot.
    fn renew(&mut self, entry: HeapEntry) -> Option<HeapEntry> {
        let (rank, slot) = (self.rank(entry.slot), entry.slot);
        let was_raised = mem::replace(self.word(slot), rank.0) & RAISED != 0;
        let renewed = HeapEntry { rank, slot };
        (was_raised || renewed == entry).then_some(renewed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
struct HeapEntry {
    rank: Rank,
    slot: Slot,
}

/// The entries that one insertion moves while a heap is compacted.
const COMPACTED_PER_INSERT: usize = 8;
/// The outdated entries that one insertion takes from the top of the heap.
const TRIMMED_PER_INSERT: usize = 2;
/// A heap is compacted when it has more than 1.25 entries per block plus this many.
const SPARE_ENTRIES: usize = 64;

/// A min-heap of one tenant's cache blocks by rank. Uses and removals do not update it, so entries
/// may be outdated. The methods take `is_own`, which tests whether a slot still holds a cache block
/// of this tenant.
#[derive(Debug, Default)]
pub(crate) struct EvictionOrder {
    heap: BinaryHeap<Reverse<HeapEntry>>,
    /// The entries that a compaction has yet to move to `heap`.
    compacting: BinaryHeap<Reverse<HeapEntry>>,
    blocks: usize,
}

impl EvictionOrder {
    pub(crate) fn insert(
        &mut self,
        slot: Slot,
        uses: &mut LastUses,
        is_own: &impl Fn(Slot) -> bool,
    ) {
        let rank = uses.rank(slot);
        uses.set(slot, rank);
        self.heap.push(Reverse(HeapEntry { rank, slot }));
        self.blocks += 1;
        for _ in 0..TRIMMED_PER_INSERT {
            self.correct_top(uses, is_own);
        }
        let entries_max = self.blocks + self.blocks / 4 + SPARE_ENTRIES;
        if self.compacting.is_empty() && self.heap.len() > entries_max {
            self.compacting = mem::take(&mut self.heap);
        }
        for _ in 0..COMPACTED_PER_INSERT {
            self.compact_one(uses, is_own);
        }
    }

    /// Counts the removal of a block, and returns whether the tenant has no cache blocks left.
    pub(crate) fn note_removed(&mut self) -> bool {
        self.blocks -= 1;
        self.blocks == 0
    }

    /// Returns the block with the lowest rank, or `None` if it is not found within `steps`.
    pub(crate) fn lowest(
        &mut self,
        steps: u32,
        uses: &mut LastUses,
        is_own: &impl Fn(Slot) -> bool,
    ) -> Option<Slot> {
        for _ in 0..steps {
            // `Reverse` makes the lower entry the greater one, and `None` is less than any.
            if self.compacting.peek() > self.heap.peek() {
                self.compact_one(uses, is_own);
            } else if !self.correct_top(uses, is_own) {
                return self.heap.peek().map(|top| top.0.slot);
            }
        }
        None
    }

    /// Removes or renews the top entry if it is outdated, and returns whether it was.
    fn correct_top(&mut self, uses: &mut LastUses, is_own: &impl Fn(Slot) -> bool) -> bool {
        let Some(&Reverse(top)) = self.heap.peek() else {
            return false;
        };
        let renewed = is_own(top.slot).then(|| uses.renew(top)).flatten();
        if renewed == Some(top) {
            return false;
        }
        self.heap.pop();
        self.heap.extend(renewed.map(Reverse));
        true
    }

    fn compact_one(&mut self, uses: &mut LastUses, is_own: &impl Fn(Slot) -> bool) {
        let Some(Reverse(entry)) = self.compacting.pop() else {
            return;
        };
        let renewed = is_own(entry.slot).then(|| uses.renew(entry)).flatten();
        self.heap.extend(renewed.map(Reverse));
        if self.compacting.is_empty() {
            self.compacting.shrink_to_fit();
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        ((self.heap.len() + self.compacting.len()) * size_of::<HeapEntry>()) as u64
    }
}
