//! The destination of a flash read: a slot in the arena, with a bounce buffer for small blocks.

use std::sync::Arc;

use holdfast_engine::WriteSlot;
use holdfast_flash::{PageMemory, ReadBuffer};

use crate::fetch::Waiter;
use crate::flash_tier::FlashTier;
use crate::read_coalescing::BlockName;

/// Unit in which disks read, bytes.
const PAGE_BYTES: usize = 4096;

/// The destination of a flash read. A block whose slot is not whole pages goes through a bounce
/// buffer. If this value is dropped without a call of `take`, the read ends, and its waiters are
/// told that the block is absent.
pub(crate) struct ArenaRead {
    slot: Option<WriteSlot>,
    bounce: Option<PageMemory>,
    name: BlockName,
    tier: Arc<FlashTier>,
}

impl ArenaRead {
    pub(crate) fn new(mut slot: WriteSlot, name: BlockName, tier: &Arc<FlashTier>) -> Self {
        let reserved = slot.as_mut_whole_slot();
        let pages = reserved.len().is_multiple_of(PAGE_BYTES)
            && (reserved.as_ptr() as usize).is_multiple_of(PAGE_BYTES);
        let bounce = (!pages).then(|| PageMemory::new(slot.block_bytes()));
        Self {
            slot: Some(slot),
            bounce,
            name,
            tier: Arc::clone(tier),
        }
    }

    /// Returns the slot, with the block in it.
    pub(crate) fn take(mut self) -> Option<WriteSlot> {
        let mut slot = self.slot.take()?;
        let bytes = slot.block_bytes();
        if let Some(bounce) = &self.bounce {
            slot.as_mut_slice().copy_from_slice(&bounce[..bytes]);
        } else {
            // Zero the rest of the last page. No checksum covers it, and a torn write may have left
            // another tenant's bytes there.
            slot.as_mut_whole_slot()[bytes..].fill(0);
        }
        Some(slot)
    }

    /// Frees the slot, ends the read and returns its waiters.
    pub(crate) fn give_back(mut self) -> Vec<Waiter> {
        self.end()
    }

    fn end(&mut self) -> Vec<Waiter> {
        let Some(mut slot) = self.slot.take() else {
            return Vec::new();
        };
        // Zero the slot: a failed read can leave another tenant's bytes, and clients can map it.
        slot.as_mut_whole_slot().fill(0);
        // End the read before freeing the slot. Otherwise a new read of the same block could start,
        // and be ended in place of this one.
        let waiters = self.tier.end_read(&self.name);
        drop(slot);
        waiters
    }
}

// SAFETY: The memory is either the bounce buffer or the arena slot, and the choice is fixed in
// `new`. This value has exclusive use of both, and neither moves with it.
unsafe impl ReadBuffer for ArenaRead {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        match (&mut self.bounce, &mut self.slot) {
            (Some(bounce), _) => bounce,
            (None, Some(slot)) => slot.as_mut_whole_slot(),
            (None, None) => &mut [],
        }
    }
}

impl Drop for ArenaRead {
    fn drop(&mut self) {
        drop(self.end());
    }
}
