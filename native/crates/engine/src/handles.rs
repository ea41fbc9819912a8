use std::fmt;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::{ptr, slice};

use crate::engine::Shared;
use crate::record::Slot;
use crate::state::Found;
use crate::{BlockLocation, BlockSlot, StoredBlock};

/// A committed block that is not moved, overwritten or freed while this value lives.
///
/// Dropping it takes the engine's lock. [`crate::Engine::release_batch`] releases many under one
/// lock.
pub struct PinnedBlock {
    backing: Backing,
    location: BlockLocation,
}

/// The bytes of a block that has no slot in the arena.
pub type BlockBuffer = Arc<dyn AsRef<[u8]> + Send + Sync>;

enum Backing {
    Arena(SlotPin),
    Buffer(BlockBuffer),
}

/// One reader's hold on a slot.
struct SlotPin {
    shared: Arc<Shared>,
    slot: Slot,
}

impl Drop for SlotPin {
    fn drop(&mut self) {
        self.shared.state.lock().release(self.slot);
    }
}

impl PinnedBlock {
    pub(crate) fn new(shared: Arc<Shared>, found: &Found) -> Self {
        let slot = found.slot;
        Self {
            backing: Backing::Arena(SlotPin { shared, slot }),
            location: found.location,
        }
    }

    /// Wraps a block that a lower tier has read into a buffer of its own.
    #[must_use]
    pub fn from_buffer(buffer: BlockBuffer, crc: u32, write_id: u32) -> Self {
        let location = BlockLocation {
            extent: 0,
            // The block is outside the arena, and no memory file has the number 0.
            view: 0,
            offset: 0,
            block_bytes: (*buffer).as_ref().len() as u32,
            crc,
            write_id,
        };
        let backing = Backing::Buffer(buffer);
        Self { backing, location }
    }

    /// Whether the block lies in the arena, where clients can map it and RDMA devices can read it.
    #[must_use]
    pub fn is_in_arena(&self) -> bool {
        matches!(self.backing, Backing::Arena(_))
    }

    /// The block's bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        match &self.backing {
            // SAFETY: The pin keeps the arena mapped and keeps the slot from being reused while
            // `self` lives. The block is committed, so its bytes are initialized and no writer has
            // them.
            Backing::Arena(pin) => unsafe {
                slice::from_raw_parts(pin.shared.address(&self.location), self.block_bytes())
            },
            Backing::Buffer(buffer) => (**buffer).as_ref(),
        }
    }

    /// Address of the first byte, valid while this value lives.
    #[must_use]
    pub fn as_ptr(&self) -> *const u8 {
        self.as_slice().as_ptr()
    }

    /// The block's size, bytes.
    #[must_use]
    pub fn block_bytes(&self) -> usize {
        self.location.block_bytes as usize
    }

    /// CRC-32C that the writer gave.
    #[must_use]
    pub fn crc(&self) -> u32 {
        self.location.crc
    }

    /// Returns the id of the put that wrote the block.
    #[must_use]
    pub fn write_id(&self) -> u32 {
        self.location.write_id
    }

    /// Returns the block's location in shared memory, if it [is in the arena](Self::is_in_arena).
    #[must_use]
    pub fn location(&self) -> BlockLocation {
        self.location
    }

    /// Consumes the handle without unpinning its slot. The caller must unpin the returned slot.
    pub(crate) fn into_slot(self) -> Option<(Arc<Shared>, Slot)> {
        let Backing::Arena(pin) = self.backing else {
            return None;
        };
        let pin = ManuallyDrop::new(pin);
        // SAFETY: `pin` is never dropped or used again, so its `Arc` is moved out exactly once.
        Some((unsafe { ptr::read(&raw const pin.shared) }, pin.slot))
    }
}

impl fmt::Debug for PinnedBlock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("PinnedBlock")
            .field(&self.location)
            .finish()
    }
}

impl StoredBlock for PinnedBlock {
    fn as_slice(&self) -> &[u8] {
        self.as_slice()
    }

    fn crc(&self) -> u32 {
        self.crc()
    }

    fn write_id(&self) -> u32 {
        self.write_id()
    }
}

/// A reserved slot for one block. Readers see it only after the commit. Dropping it uncommitted
/// frees it.
pub struct WriteSlot {
    shared: Arc<Shared>,
    slot: Slot,
    location: BlockLocation,
    slot_bytes: usize,
}

impl WriteSlot {
    pub(crate) fn new(
        shared: Arc<Shared>,
        slot: Slot,
        location: BlockLocation,
        slot_bytes: usize,
    ) -> Self {
        Self {
            shared,
            slot,
            location,
            slot_bytes,
        }
    }

    /// Returns the block's bytes together with the slot's padding; see
    /// [`crate::EngineConfig::page_slots`].
    pub fn as_mut_whole_slot(&mut self) -> &mut [u8] {
        let bytes = self.slot_bytes;
        // SAFETY: The padding belongs to the same slot, which is mapped, initialized and exclusive
        // to this value until it is committed or dropped.
        unsafe { slice::from_raw_parts_mut(self.as_mut_ptr(), bytes) }
    }

    /// Returns the memory for the block. Its contents are unspecified until the caller writes them.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        let bytes = self.block_bytes();
        // SAFETY: The slot is exclusive to this value until it is committed or dropped, and
        // `shared` keeps it mapped. Its bytes are initialized, by the kernel's zeros or by an
        // earlier block.
        unsafe { slice::from_raw_parts_mut(self.as_mut_ptr(), bytes) }
    }

    /// Address of the first byte, valid while this value lives.
    pub fn as_mut_ptr(&mut self) -> *mut u8 {
        self.shared.address(&self.location)
    }

    /// The block's size, bytes.
    #[must_use]
    pub fn block_bytes(&self) -> usize {
        self.location.block_bytes as usize
    }

    /// Whether the block would be visible if it were committed now.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.shared.state.lock().is_wanted(self.slot)
    }

    /// Makes the block visible. Returns false if its space was dropped, or if it is a copy of a
    /// deleted block.
    pub fn commit(self, crc: u32) -> bool {
        let (shared, slot) = self.into_slot();
        shared.state.lock().commit(slot, crc)
    }

    /// Consumes the handle without freeing its slot. The caller must commit or abort the slot.
    pub(crate) fn into_slot(self) -> (Arc<Shared>, Slot) {
        let this = ManuallyDrop::new(self);
        // SAFETY: `this` is never dropped, and its `Arc` is not used again, so the `Arc` is moved
        // out exactly once.
        (unsafe { ptr::read(&raw const this.shared) }, this.slot)
    }
}

impl Drop for WriteSlot {
    fn drop(&mut self) {
        self.shared.state.lock().abort(self.slot);
    }
}

impl fmt::Debug for WriteSlot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("WriteSlot")
            .field(&self.location)
            .finish()
    }
}

impl BlockSlot for WriteSlot {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        self.as_mut_slice()
    }

    fn commit(self, crc: u32) -> bool {
        self.commit(crc)
    }
}
