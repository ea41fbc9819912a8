use crate::eviction::{CHUNK_SLOTS, Clock, EvictionMetadata, Ranking, SlotRanks, VictimScan};
use crate::extent::ArenaExtents;
use crate::record::{Slot, SlotState};
use crate::{EvictionConfig, SpaceSpec};
use holdfast_index::prefetch;

use super::State;
use super::spaces::Spaces;

/// Empty classes are kept for reuse until there are this many classes.
const CLASSES_KEPT: usize = 1024;
/// Alignment of every slot, bytes: one cache line.
pub(crate) const SLOT_ALIGN: u64 = 64;
/// Unit in which disks read and write, bytes.
const PAGE_BYTES: u64 = 4096;
/// The smallest block whose slot is padded to whole pages. The padding then wastes at most a
/// sixteenth.
const PAGE_SLOT_BYTES_MIN: u64 = 64 << 10;

pub(crate) fn slot_bytes(block_bytes: u32, page_slots: bool) -> u64 {
    let block_bytes = u64::from(block_bytes);
    if page_slots && block_bytes >= PAGE_SLOT_BYTES_MIN {
        block_bytes.next_multiple_of(PAGE_BYTES)
    } else {
        block_bytes.next_multiple_of(SLOT_ALIGN)
    }
}

/// The arena extents of one tenant and block size. Each class has its own eviction state.
pub(crate) struct Class {
    number: u32,
    pub(crate) tenant: u32,
    /// The size of a slot, including its padding.
    pub(crate) slot_bytes: u64,
    /// Slots that each extent is cut into.
    pub(crate) extent_slots: u32,
    pub(crate) used: u64,
    /// The class's extents, unordered. Each extent stores its index in this list.
    pub(crate) extents: Vec<u32>,
    /// The extents that may have a free slot. Each is listed once and stores its index in this
    /// list.
    pub(crate) partial: Vec<u32>,
    pub(crate) clock: Clock,
    /// The evictions left until this class next checks whether to take another class's extent.
    pub(crate) evictions_to_review: u32,
    victim_scan: VictimScan,
    turn: u64,
}

impl Class {
    pub(crate) fn new(
        number: u32,
        tenant: u32,
        slot_bytes: u64,
        extents: &ArenaExtents,
        extent_bytes: u64,
        eviction: &EvictionConfig,
        engine_time: u64,
    ) -> Self {
        let extent_slots = (extent_bytes / slot_bytes).min(extents.slots_per_extent_max()) as u32;
        Self {
            number,
            tenant,
            slot_bytes,
            extent_slots,
            used: 0,
            extents: Vec::new(),
            partial: Vec::new(),
            clock: Clock::new(engine_time),
            evictions_to_review: 0,
            victim_scan: VictimScan::new(eviction.scan_slots, eviction.window_slots_max),
            turn: 0,
        }
    }

    pub(crate) fn add_extent(&mut self, number: u32, extents: &mut ArenaExtents) {
        extents.extent_mut(number).index = self.extents.len() as u32;
        self.extents.push(number);
        self.list_partial(number, extents);
        self.resized();
    }

    pub(crate) fn remove_extent(&mut self, number: u32, extents: &mut ArenaExtents) {
        self.unlist_partial(number, extents);
        let index = extents.extent(number).index;
        self.extents.swap_remove(index as usize);
        if let Some(&moved) = self.extents.get(index as usize) {
            extents.extent_mut(moved).index = index;
        }
        self.resized();
    }

    /// Lists an extent as having a free slot, so that the next block goes there.
    pub(crate) fn list_partial(&mut self, number: u32, extents: &mut ArenaExtents) {
        let extent = extents.extent_mut(number);
        if extent.partial_index.is_none() {
            extent.partial_index = Some(self.partial.len() as u32);
            self.partial.push(number);
        }
    }

    /// Stops placing blocks in an extent.
    pub(crate) fn unlist_partial(&mut self, number: u32, extents: &mut ArenaExtents) {
        let Some(index) = extents.extent_mut(number).partial_index.take() else {
            return;
        };
        self.partial.swap_remove(index as usize);
        if let Some(&moved) = self.partial.get(index as usize) {
            extents.extent_mut(moved).partial_index = Some(index);
        }
    }

    fn resized(&mut self) {
        let slots = self.extents.len() as u64 * u64::from(self.extent_slots);
        self.clock.resize(slots);
    }

    pub(crate) fn victim(&mut self, extents: &ArenaExtents, spaces: &Spaces) -> Option<Slot> {
        let slots = ClassSlots {
            class: self.number,
            list: &self.extents,
            chunks_per_extent: u64::from(self.extent_slots.div_ceil(CHUNK_SLOTS)),
            extents,
            spaces,
        };
        self.victim_scan.next(&slots, Ranking::at(&self.clock))
    }

    /// Returns the engine time of the oldest use among a sample of blocks, or `now` if the sample
    /// is empty. A class without blocks returns 0, so that it is the first to give up an extent.
    pub(crate) fn oldest_touch(&mut self, extents: &ArenaExtents, now: u64) -> u64 {
        const SAMPLES: u64 = 64;
        if self.used == 0 {
            return 0;
        }
        let slots = self.extents.len() as u64 * u64::from(self.extent_slots);
        let mut oldest: Option<i32> = None;
        for _ in 0..SAMPLES.min(slots) {
            self.turn = self.turn.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let number = ((u128::from(self.turn) * u128::from(slots)) >> 64) as u64;
            let extent = self.extents[(number / u64::from(self.extent_slots)) as usize];
            let place = (number % u64::from(self.extent_slots)) as u32;
            let record = &extents.extent(extent).records[place];
            if record.is_visible() {
                oldest = oldest.max(Some(record.metadata.age(self.clock.tick())));
            }
        }
        oldest.map_or(now, |age| self.clock.engine_time_of_age(age.max(0) as u32))
    }

    /// Samples a few extents, and returns the emptiest one that has no reader, writer or pin.
    pub(crate) fn extent_to_give(&mut self, extents: &ArenaExtents) -> Option<u32> {
        const SAMPLES: usize = 16;
        let count = self.extents.len();
        let first = self.turn as usize;
        self.turn = self.turn.wrapping_add(SAMPLES as u64);
        (0..count.min(SAMPLES))
            .map(|step| self.extents[(first.wrapping_add(step)) % count])
            .filter(|&number| {
                let extent = extents.extent(number);
                extent.held == 0 && extent.pinned == 0 && !extent.draining
            })
            .min_by_key(|&number| extents.extent(number).used)
    }

    pub(crate) fn admit(&mut self, position: u32) -> EvictionMetadata {
        self.clock.inserted();
        EvictionMetadata::new(self.clock.tick(), position)
    }

    pub(crate) fn bytes(&self) -> u64 {
        let lists = (self.extents.capacity() + self.partial.capacity()) * size_of::<u32>();
        (size_of::<Self>() + lists) as u64 + self.victim_scan.heap_bytes()
    }
}

pub(super) fn class_key(spec: &SpaceSpec) -> u64 {
    u64::from(spec.tenant) << 32 | u64::from(spec.block_bytes)
}

impl State {
    pub(super) fn class_for(&mut self, spec: &SpaceSpec) -> u32 {
        let key = class_key(spec);
        if let Some(&class) = self.class_numbers.get(&key) {
            return class;
        }
        let number = self.vacant_class();
        let class = Class::new(
            number,
            spec.tenant,
            slot_bytes(spec.block_bytes, self.page_slots),
            &self.extents,
            self.extent_bytes,
            &self.eviction,
            self.engine_time,
        );
        match self.classes.get_mut(number as usize) {
            Some(vacant) => *vacant = class,
            None => self.classes.push(class),
        }
        self.class_numbers.insert(key, number);
        number
    }

    /// Returns the number for a new class. Once there are many classes, an empty one is reused, so
    /// that departed tenants leave nothing behind.
    fn vacant_class(&mut self) -> u32 {
        let count = self.classes.len();
        // A class without extents can still own pinned blocks that moved to another class's slots.
        let is_empty =
            |class: &Class| class.extents.is_empty() && !self.spaces.has_records_of(class.number);
        let vacant = (count >= CLASSES_KEPT)
            .then(|| self.classes.iter().position(is_empty))
            .flatten();
        let Some(index) = vacant else {
            return count as u32;
        };
        let number = index as u32;
        self.spaces.forget_class(number);
        self.class_numbers.retain(|_, &mut class| class != number);
        number
    }
}

struct ClassSlots<'a> {
    class: u32,
    list: &'a [u32],
    chunks_per_extent: u64,
    extents: &'a ArenaExtents,
    spaces: &'a Spaces,
}

impl ClassSlots<'_> {
    fn locate(&self, chunk: u64) -> (u32, usize) {
        let extent = self.list[(chunk / self.chunks_per_extent) as usize];
        let place = (chunk % self.chunks_per_extent) as usize * CHUNK_SLOTS as usize;
        (extent, place)
    }

    fn rank_record(&self, record: &crate::record::Record, ranking: &Ranking) -> Option<u32> {
        if record.is_free() || record.state() != SlotState::Committed {
            return None;
        }
        let space = self.spaces.get(record.space());
        if space.dropped {
            return Some(u32::MAX);
        }
        Some(ranking.rank(record.metadata, space.priority))
    }
}

impl SlotRanks for ClassSlots<'_> {
    fn chunks(&self) -> u64 {
        self.list.len() as u64 * self.chunks_per_extent
    }

    fn rank_chunk(&self, chunk: u64, ranking: &Ranking, mut found: impl FnMut(Slot, u32)) {
        let (number, first) = self.locate(chunk);
        let extent = self.extents.extent(number);
        if extent.draining {
            return;
        }
        let records = extent.records.as_slice();
        let last = records.len().min(first + CHUNK_SLOTS as usize);
        for (step, record) in records[first..last].iter().enumerate() {
            if let Some(rank) = self.rank_record(record, ranking) {
                found(self.extents.slot(number, (first + step) as u32), rank);
            }
        }
    }

    fn rank(&self, slot: Slot, ranking: &Ranking) -> Option<u32> {
        let number = self.extents.extent_of(slot);
        let extent = self.extents.extent(number);
        let place = self.extents.place_of(slot) as usize;
        // The extent may have left the class since the slot was seen.
        if extent.draining || extent.class != self.class {
            return None;
        }
        self.rank_record(extent.records.as_slice().get(place)?, ranking)
    }

    fn prefetch_chunk(&self, chunk: u64) {
        let (number, first) = self.locate(chunk);
        let records = self.extents.extent(number).records.as_slice();
        for step in (0..CHUNK_SLOTS as usize).step_by(2) {
            if let Some(record) = records.get(first + step) {
                prefetch(record);
            }
        }
    }
}
