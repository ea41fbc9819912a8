use super::State;
use crate::extent::{ArenaExtent, NO_CLASS};
use crate::record::Slot;
use crate::{EngineStats, SpaceUsage};

/// Counters of one engine; see [`EngineStats`] for what they mean.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counters {
    pub(crate) blocks: u64,
    pub(crate) blocks_in_flight: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) stored: u64,
    pub(crate) evictions: u64,
    pub(crate) expired: u64,
    pub(crate) corrupt: u64,
    pub(crate) deleted: u64,
    pub(crate) refused: u64,
    pub(crate) busy: u64,
    pub(crate) aborted: u64,
    pub(crate) extents_moved: u64,
    pub(crate) pins_ended: u64,
}

impl State {
    pub(crate) fn stats(&self) -> EngineStats {
        let counters = &self.counters;
        let tenants = self.tenants.stats(self.extent_bytes);
        let spaces = self.spaces.in_use().map(|space| SpaceUsage {
            tenant: space.tenant,
            space: space.number,
            used_bytes: space.records * self.classes[space.class as usize].slot_bytes,
        });
        EngineStats {
            capacity_bytes: u64::from(self.extents.len()) * self.extent_bytes,
            used_bytes: tenants.iter().map(|tenant| tenant.used_bytes).sum(),
            blocks: counters.blocks,
            blocks_in_flight: counters.blocks_in_flight,
            extents: self.extents.len(),
            extents_free: self.extents_free.len() as u32,
            hits: counters.hits,
            misses: counters.misses,
            stored: counters.stored,
            evictions: counters.evictions,
            expired: counters.expired,
            corrupt: counters.corrupt,
            deleted: counters.deleted,
            refused: counters.refused,
            busy: counters.busy,
            aborted: counters.aborted,
            extents_moved: counters.extents_moved,
            pins_ended: counters.pins_ended,
            pins: self.pins.readers(),
            pinned_bytes: tenants.iter().map(|tenant| tenant.pinned_bytes).sum(),
            index_bytes: self.index_bytes(),
            tenants,
            spaces: spaces.collect(),
        }
    }

    /// Returns the resident bytes of everything other than block payloads.
    pub(crate) fn index_bytes(&self) -> u64 {
        let records: u64 = self.extents.iter().map(ArenaExtent::record_bytes).sum();
        let classes: u64 = self.classes.iter().map(super::Class::bytes).sum();
        let lists = (self.extents_free.capacity() * size_of::<u32>()) as u64
            + u64::from(self.extents.len()) * size_of::<ArenaExtent>() as u64;
        self.table.bytes()
            + records
            + classes
            + lists
            + self.spaces.heap_bytes()
            + self.tenants.heap_bytes()
            + self.pins.heap_bytes()
            + size_of::<Self>() as u64
    }

    /// Checks every counter against the records, for tests.
    ///
    /// # Panics
    /// Panics on a mismatch.
    #[doc(hidden)]
    pub(crate) fn verify(&self) {
        let mut used = holdfast_index::NumberMap::<u32, u64>::default();
        let (mut indexed, mut blocks) = (0, 0);
        for (number, extent) in self.extents.iter().enumerate() {
            if extent.class == NO_CLASS {
                let in_use = (extent.used, extent.held, extent.pinned);
                assert_eq!(in_use, (0, 0, 0), "free extent in use");
                continue;
            }
            let class = &self.classes[extent.class as usize];
            let listed = class.extents.get(extent.index as usize);
            assert_eq!(listed, Some(&(number as u32)), "place in the class's list");
            if let Some(index) = extent.partial_index {
                let listed = class.partial.get(index as usize);
                assert_eq!(listed, Some(&(number as u32)), "place among the roomy");
            }
            let records = extent.records.as_slice().iter().enumerate();
            let taken: Vec<_> = records.filter(|(_, record)| !record.is_free()).collect();
            assert_eq!(taken.len() as u32, extent.used, "used slots of an extent");
            *used.entry(class.tenant).or_default() += taken.len() as u64 * class.slot_bytes;
            let states = taken.iter().map(|(_, record)| record.state());
            let held = states.filter(|&state| state != crate::record::SlotState::Committed);
            let all_held = extent.held + extent.pinned;
            assert_eq!(held.count() as u32, all_held, "held slots of an extent");
            let pins = taken.iter().map(|(place, _)| {
                let slot = self.extents.slot(number as u32, *place as u32);
                self.pins.get(slot)
            });
            let timed = pins.filter(|pin| pin.readers == 0 && pin.until != 0);
            assert_eq!(timed.count() as u32, extent.pinned, "pinned slots");
            for (place, record) in taken {
                let slot: Slot = self.extents.slot(number as u32, place as u32);
                blocks += u64::from(record.is_visible());
                if record.state() != crate::record::SlotState::Doomed {
                    indexed += 1;
                    assert_eq!(self.find(record.space(), &record.id), Some(slot));
                }
            }
        }
        assert_eq!(self.table.len(), indexed, "index entries");
        assert_eq!(self.counters.blocks, blocks, "committed blocks");
        for tenant in self.tenants.stats(self.extent_bytes) {
            let expected = used.get(&tenant.tenant).copied().unwrap_or(0);
            assert_eq!(
                tenant.used_bytes, expected,
                "bytes of tenant {}",
                tenant.tenant
            );
        }
    }
}
