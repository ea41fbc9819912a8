//! Moves blocks out of an extent that another class needs.
//!
//! The bytes are copied outside the lock. Meanwhile the source has a reader's pin and stays in the
//! index. The target is marked `Doomed`, so no lookup finds it. Both belong to the same tenant.

use super::{RecordHashes, State};
use crate::BlockLocation;
use crate::eviction::position_of_class;
use crate::record::{Slot, SlotState};

/// A block whose bytes the caller must copy before [`State::finish_relocation`].
#[derive(Debug)]
pub(crate) struct Relocation {
    from: Slot,
    to: Slot,
    pub(crate) source: BlockLocation,
    pub(crate) target: BlockLocation,
}

impl State {
    /// Returns the classes to which an extent's pinned blocks can move. The extent's own class
    /// comes first. The tenant's classes with larger slots follow, but only those in which the
    /// pinned blocks would fill at most half an extent.
    pub(super) fn hosts_of(&self, number: u32) -> Vec<u32> {
        let extent = self.extents.extent(number);
        let own = &self.classes[extent.class as usize];
        let mut hosts = self.classes_with_extents(own.tenant);
        hosts.retain(|&host| {
            let slot_bytes = self.classes[host as usize].slot_bytes;
            let is_compact = 2 * u64::from(extent.pinned) * slot_bytes <= self.extent_bytes;
            host == extent.class || (slot_bytes >= own.slot_bytes && is_compact)
        });
        hosts.sort_by_key(|&host| (host != extent.class, self.classes[host as usize].slot_bytes));
        hosts
    }

    /// Returns whether other extents have enough unpinned slots for an extent's pinned blocks. A
    /// slot that is being read or written counts as available only if `can_wait` is set.
    pub(super) fn can_relocate_pins(&self, number: u32, can_wait: bool) -> bool {
        let mut needed = self.extents.extent(number).pinned;
        if needed == 0 {
            return true;
        }
        let hosts = self.hosts_of(number).into_iter();
        let others = hosts.flat_map(|host| &self.classes[host as usize].extents);
        others.filter(|&&other| other != number).any(|&other| {
            let extent = self.extents.extent(other);
            let held = if can_wait { 0 } else { extent.held };
            needed = needed.saturating_sub(extent.slots() - extent.pinned - held);
            needed == 0
        })
    }

    /// Takes a slot for a pinned block in the first of `hosts` that has one or can evict a block.
    /// Removes the classes that cannot.
    pub(super) fn slot_for_pinned(&mut self, hosts: &mut Vec<u32>) -> Option<Slot> {
        while let Some(&host) = hosts.first() {
            if self.partial_extent(host).is_some() || self.evict_from(host).is_some() {
                return self.take_slot(host);
            }
            hosts.remove(0);
        }
        None
    }

    /// Pins the block in `from`, and reserves the newly taken slot `to` for its copy.
    pub(super) fn begin_relocation(&mut self, from: Slot, to: Slot) -> Relocation {
        let mut record = *self.extents.record(from);
        record.set_state(SlotState::Doomed);
        *self.extents.record_mut(to) = record;
        self.extents.owner_mut(to).held += 1;
        let host = self.class_of(to) as usize;
        let class = &mut self.classes[host];
        class.used += 1;
        self.tenants.account(class.tenant).used_bytes += class.slot_bytes;
        let space = self.spaces.get_mut(record.space());
        space.records += 1;
        let block_bytes = space.block_bytes;
        assert!(u64::from(block_bytes) <= class.slot_bytes, "a block fits");
        self.hold(from);
        Relocation {
            from,
            to,
            source: self.location(from, block_bytes),
            target: self.location(to, block_bytes),
        }
    }

    /// Switches the index and the timed pin to the copy, unless the block was dropped meanwhile.
    /// Readers of the old slot keep it until they release it.
    pub(crate) fn finish_relocation(&mut self, relocation: &Relocation) {
        let &Relocation { from, to, .. } = relocation;
        let mut record = *self.extents.record(from);
        let hash = self.hash.of(&record.id);
        self.extents.owner_mut(to).held -= 1;
        let hashes = RecordHashes(&self.extents, self.hash);
        if record.is_visible() && self.table.insert(hash, to, &hashes) {
            let (host, holders) = (self.class_of(to), self.pins.holders.get(&from).copied());
            if host != self.class_of(from) {
                // Ticks are not comparable across classes, so create new eviction metadata.
                self.begin_batch(host);
                let position = position_of_class(record.metadata.position_class());
                record.metadata = self.classes[host as usize].admit(position);
            }
            record.set_state(SlotState::Committed);
            *self.extents.record_mut(to) = record;
            self.counters.blocks += 1;
            self.unlink(from);
            if let Some(holders) = holders {
                self.set_timed_pin(to, holders);
            }
            self.note_relocated(to);
        } else {
            self.free(to);
            self.release_if_empty(self.extents.extent_of(to));
        }
        self.release(from);
    }
}
