use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::record::{Record, Slot};
use crate::records::Records;

/// The value of `ArenaExtent::class` while the extent is unassigned.
pub(crate) const NO_CLASS: u32 = u32::MAX;
/// The value of `ArenaExtent::bytes_of` while all bytes of the extent are zero.
pub(crate) const NO_TENANT: u64 = u64::MAX;

/// One extent: a memory file mapped at a fixed place of the arena, and the records of its slots.
pub(crate) struct ArenaExtent {
    pub(crate) file: Arc<OwnedFd>,
    /// The number of the memory file. A replacement file gets a new number.
    pub(crate) view: u32,
    /// Whether a client has received the file.
    pub(crate) exported: bool,
    /// Set while the extent is emptied for another class. No new block is placed in it.
    pub(crate) draining: bool,
    /// The extent's index in its class's `extents`.
    pub(crate) index: u32,
    /// The extent's index in its class's `partial`, if it is listed there.
    pub(crate) partial_index: Option<u32>,
    /// The class that owns the extent, or [`NO_CLASS`].
    pub(crate) class: u32,
    /// The tenant whose bytes may remain in the extent, or [`NO_TENANT`].
    pub(crate) bytes_of: u64,
    pub(crate) records: Records,
    pub(crate) used: u32,
    /// The number of slots that readers or writers hold. The extent cannot change class while there
    /// are any.
    pub(crate) held: u32,
    /// The number of slots that only timed pins hold. Their blocks are relocated if the extent
    /// changes class.
    pub(crate) pinned: u32,
    /// The first slot that the current class has never used.
    fresh: u32,
    /// The head of the free list plus one, or 0 if the list is empty.
    freed: u32,
}

impl ArenaExtent {
    pub(crate) fn new(file: Arc<OwnedFd>, view: u32) -> Self {
        Self {
            file,
            view,
            exported: false,
            draining: false,
            index: 0,
            partial_index: None,
            class: NO_CLASS,
            bytes_of: NO_TENANT,
            records: Records::none(),
            used: 0,
            held: 0,
            pinned: 0,
            fresh: 0,
            freed: 0,
        }
    }

    /// Assigns the extent to a class, and divides it into `slots` slots.
    pub(crate) fn attach(&mut self, class: u32, tenant: u32, slots: u32) {
        debug_assert!(self.class == NO_CLASS && self.used == 0);
        self.class = class;
        self.bytes_of = u64::from(tenant);
        self.records = Records::new(slots);
        self.draining = false;
        self.fresh = 0;
        self.freed = 0;
    }

    pub(crate) fn detach(&mut self) {
        debug_assert!(self.used == 0 && self.partial_index.is_none());
        debug_assert!(self.held == 0 && self.pinned == 0);
        self.class = NO_CLASS;
        self.records = Records::none();
        self.draining = false;
    }

    #[inline]
    pub(crate) fn slots(&self) -> u32 {
        self.records.as_slice().len() as u32
    }

    pub(crate) fn record_bytes(&self) -> u64 {
        self.records.bytes(self.fresh)
    }

    /// Takes a free slot and returns its index within the extent.
    pub(crate) fn take(&mut self) -> Option<u32> {
        let place = if self.freed != 0 {
            let place = self.freed - 1;
            self.freed = self.records[place].next_free();
            place
        } else if self.fresh < self.slots() {
            self.fresh += 1;
            self.fresh - 1
        } else {
            return None;
        };
        self.used += 1;
        Some(place)
    }

    pub(crate) fn give_back(&mut self, place: u32) {
        self.records[place] = Record::free(self.freed);
        self.freed = place + 1;
        self.used -= 1;
    }
}

/// All extents, and the arithmetic of slot numbers.
pub(crate) struct ArenaExtents {
    list: Vec<ArenaExtent>,
    shift: u32,
}

const SLOT_BITS: u32 = 28;

impl ArenaExtents {
    pub(crate) fn new(list: Vec<ArenaExtent>) -> Self {
        let bits = (list.len() as u64).next_power_of_two().trailing_zeros();
        Self {
            list,
            shift: SLOT_BITS - bits,
        }
    }

    pub(crate) fn slots_per_extent_max(&self) -> u64 {
        1 << self.shift
    }

    pub(crate) fn len(&self) -> u32 {
        self.list.len() as u32
    }

    #[inline]
    pub(crate) fn extent_of(&self, slot: Slot) -> u32 {
        slot >> self.shift
    }

    #[inline]
    pub(crate) fn place_of(&self, slot: Slot) -> u32 {
        slot & ((1 << self.shift) - 1)
    }

    #[inline]
    pub(crate) fn slot(&self, extent: u32, place: u32) -> Slot {
        extent << self.shift | place
    }

    #[inline]
    pub(crate) fn extent(&self, number: u32) -> &ArenaExtent {
        &self.list[number as usize]
    }

    #[inline]
    pub(crate) fn extent_mut(&mut self, number: u32) -> &mut ArenaExtent {
        &mut self.list[number as usize]
    }

    #[inline]
    pub(crate) fn owner_mut(&mut self, slot: Slot) -> &mut ArenaExtent {
        let number = self.extent_of(slot);
        self.extent_mut(number)
    }

    #[inline]
    pub(crate) fn record(&self, slot: Slot) -> &Record {
        &self.extent(self.extent_of(slot)).records[self.place_of(slot)]
    }

    #[inline]
    pub(crate) fn record_mut(&mut self, slot: Slot) -> &mut Record {
        let place = self.place_of(slot);
        &mut self.owner_mut(slot).records[place]
    }

    /// Address of a record, for prefetching; null when there is none.
    #[inline]
    pub(crate) fn record_address(&self, slot: Slot) -> *const Record {
        let records = self.extent(self.extent_of(slot)).records.as_slice();
        records
            .get(self.place_of(slot) as usize)
            .map_or(std::ptr::null(), std::ptr::from_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ArenaExtent> {
        self.list.iter()
    }
}
