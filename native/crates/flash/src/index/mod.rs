//! The index from block ids to slots. A block takes 32 bytes for its record, 8 for its last use and
//! about 5 in the hash table. A cache block takes 12 more in its tenant's eviction order.

mod last_use;
mod place;
mod reuse;
mod slots;
mod spaces;

use std::io;

use holdfast_engine::{BlockId, Millis, SpaceSpec};
use holdfast_index::{IdHash, NumberMap, Slot, Table};

use crate::layout::SegmentKind;
use last_use::EvictionOrder;
pub(crate) use last_use::{LastUses, Rank, UseTime};
pub(crate) use place::{Place, SpaceHandle};
use slots::RecordHashes;
pub(crate) use slots::{Record, Slots};
pub(crate) use spaces::{AGE_UNIT_MS, Space, SpaceConflict, Spaces};

/// The number of ids that are looked up together, so that their CPU cache misses overlap.
const LOOKUP_KEYS: usize = 64;

/// The most outdated heap entries that are fixed in one search for the next block to evict.
const SEARCH_STEPS_MAX: u32 = 8192;

/// The index counts as nearly full from this percentage of `blocks_max`.
const SHORT_PERCENT: u64 = 95;

#[derive(Debug)]
pub(crate) struct Index {
    slots: Slots,
    table: Table,
    hash: IdHash,
    spaces: Spaces,
    pub(crate) uses: LastUses,
    /// The readable cache blocks of each tenant that has any.
    orders: NumberMap<u32, EvictionOrder>,
    blocks: u64,
    blocks_max: u64,
}

impl Index {
    pub(crate) fn new(blocks_max: u64, now: Millis) -> io::Result<Self> {
        Ok(Self {
            slots: Slots::new(blocks_max)?,
            table: Table::new(blocks_max, 0, false)?,
            hash: IdHash::random(),
            spaces: Spaces::default(),
            uses: LastUses::new(blocks_max, now)?,
            orders: NumberMap::default(),
            blocks: 0,
            blocks_max,
        })
    }

    /// Returns whether the index is so full that a segment should be reclaimed before more blocks
    /// arrive.
    pub(crate) fn is_short(&self) -> bool {
        self.table.len() * 100 >= self.blocks_max * SHORT_PERCENT
    }

    /// Presizes an empty table for `blocks` blocks, which avoids rehashing while it grows.
    ///
    /// # Errors
    /// The kernel refused the address space.
    pub(crate) fn expect(&mut self, blocks: u64) -> io::Result<()> {
        if self.table.is_empty() {
            self.table = Table::new(self.blocks_max, blocks.min(self.blocks_max), false)?;
        }
        Ok(())
    }

    /// The number of readable blocks. An expired block counts until it is noticed.
    pub(crate) fn blocks(&self) -> u64 {
        self.blocks
    }

    pub(crate) fn bytes(&self) -> u64 {
        let uses = u64::from(self.slots.used()) * size_of::<Rank>() as u64;
        let orders: u64 = self.orders.values().map(EvictionOrder::bytes).sum();
        self.slots.bytes() + self.table.bytes() + self.spaces.heap_bytes() + uses + orders
    }

    pub(crate) fn slots_used(&self) -> u32 {
        self.slots.used()
    }

    pub(crate) fn record(&self, slot: Slot) -> &Record {
        self.slots.get(slot)
    }

    pub(crate) fn spaces(&self) -> &Spaces {
        &self.spaces
    }

    pub(crate) fn spaces_mut(&mut self) -> &mut Spaces {
        &mut self.spaces
    }

    pub(crate) fn space_of(&self, record: &Record) -> &Space {
        self.spaces.get(record.place.space())
    }

    pub(crate) fn hash_of(&self, id: &BlockId) -> u64 {
        self.hash.of(id)
    }

    fn is_block(&self, slot: Slot, id: &BlockId, space: SpaceHandle) -> bool {
        let record = self.slots.get(slot);
        record.id == *id && record.place.space() == space
    }

    pub(crate) fn prefetch(&self, id: &BlockId) {
        self.table.probe(self.hash.of(id));
    }

    /// The slot of a block, written or being written.
    pub(crate) fn find(&self, space: SpaceHandle, id: &BlockId) -> Option<Slot> {
        let probe = self.table.probe(self.hash.of(id));
        self.table
            .find(probe, |slot| self.is_block(slot, id, space))
    }

    /// Calls `found` with the position and slot of each id. Lookups are prefetched in batches.
    pub(crate) fn find_all(
        &mut self,
        space: SpaceHandle,
        ids: &[BlockId],
        mut found: impl FnMut(&mut Self, usize, Option<Slot>),
    ) {
        for (turn, chunk) in ids.chunks(LOOKUP_KEYS).enumerate() {
            let mut probes = [None; LOOKUP_KEYS];
            for (probe, id) in probes.iter_mut().zip(chunk) {
                *probe = Some(self.table.probe(self.hash.of(id)));
            }
            for probe in probes.iter().flatten() {
                if let Some(slot) = self.table.first_candidate(*probe) {
                    self.slots.prefetch(slot);
                }
            }
            let mut slots = [None; LOOKUP_KEYS];
            for ((slot, probe), id) in slots.iter_mut().zip(probes.iter().flatten()).zip(chunk) {
                let is_it = |slot| self.is_block(slot, id, space);
                *slot = self.table.find(*probe, is_it);
            }
            for (number, slot) in slots[..chunk.len()].iter().enumerate() {
                found(self, turn * LOOKUP_KEYS + number, *slot);
            }
        }
    }

    pub(crate) fn admit_space(
        &mut self,
        spec: &SpaceSpec,
        kind: SegmentKind,
    ) -> Result<SpaceHandle, SpaceConflict> {
        self.spaces.admit(spec, kind)
    }

    /// Creates the record of a block that is about to be written. The caller must have checked that
    /// the block has none. Returns `None` if the index is full.
    pub(crate) fn begin(
        &mut self,
        space: SpaceHandle,
        id: BlockId,
        born: Millis,
        now: Millis,
        (tick, rank): (u8, Rank),
    ) -> Option<Slot> {
        let birth = self.spaces.get(space).birth(born, now);
        let slot = self.slots.take(Record {
            id,
            crc: 0,
            write_id: 0,
            place: Place::writing(space, birth, tick),
        })?;
        let hashes = RecordHashes(&self.slots, self.hash);
        if !self.table.insert(self.hash.of(&id), slot, &hashes) {
            self.slots.free(slot);
            return None;
        }
        self.spaces.get_mut(space).records += 1;
        self.uses.set(slot, rank);
        Some(slot)
    }

    pub(crate) fn describe(&mut self, slot: Slot, crc: u32, write_id: u32) {
        let record = self.slots.get_mut(slot);
        record.crc = crc;
        record.write_id = write_id;
    }

    /// Makes the block readable at `page`. If it was deleted or its space was dropped during the
    /// write, this removes the record and returns false.
    pub(crate) fn commit(&mut self, slot: Slot, page: u64) -> bool {
        let place = self.slots.get(slot).place;
        if place.is_doomed() || self.spaces.get(place.space()).dropped {
            self.abort(slot);
            return false;
        }
        self.slots.get_mut(slot).place = place.at(page);
        self.blocks += 1;
        let space = self.spaces.get(place.space());
        if space.kind == SegmentKind::Cache {
            let is_own = cache_blocks_of(space.tenant, &self.slots, &self.spaces);
            let order = self.orders.entry(space.tenant).or_default();
            order.insert(slot, &mut self.uses, &is_own);
        }
        true
    }

    /// Returns the tenant's next cache block to evict. Returns `None` if it has none, or if a
    /// bounded search does not find it.
    pub(crate) fn lowest_ranked(&mut self, tenant: u32) -> Option<Slot> {
        let is_own = cache_blocks_of(tenant, &self.slots, &self.spaces);
        let order = self.orders.get_mut(&tenant)?;
        order.lowest(SEARCH_STEPS_MAX, &mut self.uses, &is_own)
    }

    /// Removes the record of a block whose write failed or was cancelled.
    pub(crate) fn abort(&mut self, slot: Slot) {
        let record = *self.slots.get(slot);
        debug_assert!(record.place.page().is_none());
        if !record.place.is_doomed() {
            self.table.remove(self.hash.of(&record.id), slot);
        }
        self.release(slot, record.place.space());
    }

    /// Deletes a block that is being written. Lookups no longer find it, and its commit will fail.
    pub(crate) fn doom(&mut self, slot: Slot) {
        let record = *self.slots.get(slot);
        if !record.place.is_doomed() {
            self.table.remove(self.hash.of(&record.id), slot);
            self.slots.get_mut(slot).place = record.place.doomed();
        }
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        let record = *self.slots.get(slot);
        debug_assert!(record.place.page().is_some());
        self.table.remove(self.hash.of(&record.id), slot);
        let space = self.spaces.get(record.place.space());
        if space.kind == SegmentKind::Cache
            && (self.orders.get_mut(&space.tenant)).is_some_and(EvictionOrder::note_removed)
        {
            self.orders.remove(&space.tenant);
        }
        self.release(slot, record.place.space());
        self.blocks -= 1;
    }

    fn release(&mut self, slot: Slot, space: SpaceHandle) {
        self.spaces.get_mut(space).records -= 1;
        self.slots.free(slot);
    }

    pub(crate) fn move_to(&mut self, slot: Slot, page: u64) {
        let record = self.slots.get_mut(slot);
        debug_assert!(record.place.page().is_some());
        record.place = record.place.at(page);
    }

    /// Records a use of the block: `tick` for segment reclaim, and `time` for eviction at a quota.
    pub(crate) fn touch(&mut self, slot: Slot, (tick, time): (u8, UseTime)) {
        self.uses.touch(slot, time);
        let record = self.slots.get_mut(slot);
        record.place = record.place.touched(tick);
    }
}

fn cache_blocks_of(tenant: u32, slots: &Slots, spaces: &Spaces) -> impl Fn(Slot) -> bool {
    move |slot| {
        let place = slots.get(slot).place;
        place.space() != 0 && place.page().is_some() && {
            let space = spaces.get(place.space());
            space.tenant == tenant && space.kind == SegmentKind::Cache
        }
    }
}
