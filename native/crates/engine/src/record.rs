//! The record of one slot, and its states.
//!
//! Invariants:
//! - A slot begins as `Writing`, which readers do not see. Once committed, it is `Pinned` while it
//!   has readers or a timed pin.
//! - A `Doomed` slot is not in the index. It is freed only when its last holder releases it.

use std::mem::size_of;

use crate::BlockId;
use crate::eviction::EvictionMetadata;

/// A slot's 28-bit number: the extent's number in the high bits, and the index within it in the low
/// bits.
pub(crate) use holdfast_index::Slot;

/// Handle of a space on this engine, 1 to [`SPACES_MAX`]; 0 marks a free record.
pub(crate) type SpaceHandle = u16;

/// Most spaces that one engine knows at a time.
pub(crate) const SPACES_MAX: u16 = (1 << STATE_SHIFT) - 1;

const STATE_SHIFT: u32 = 14;
const HANDLE_MASK: u16 = (1 << STATE_SHIFT) - 1;

/// The state of a slot that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum SlotState {
    /// The block is committed, and has no readers or pins.
    Committed = 0,
    /// Reserved by a writer; indexed so that racing writers see it, invisible to readers.
    Writing = 1 << STATE_SHIFT,
    /// The block is committed, and has an entry in the table of pins.
    Pinned = 2 << STATE_SHIFT,
    /// The block has left the index, and the slot is freed when its last holder releases it.
    Doomed = 3 << STATE_SHIFT,
}

/// The bookkeeping of one slot, apart from its index entry. It fills half a cache line.
#[repr(C, align(32))]
#[derive(Clone, Copy)]
pub(crate) struct Record {
    /// The block's id; in a free record the first four bytes name the next free slot.
    pub(crate) id: BlockId,
    /// The payload's CRC-32C once it is committed. During the write, a nonzero value marks a copy.
    pub(crate) crc: u32,
    pub(crate) write_id: u32,
    pub(crate) metadata: EvictionMetadata,
    /// The space's handle in the low 14 bits, and the [`SlotState`] in the high 2 bits.
    tagged_space: u16,
    /// The block's creation time, in its space's units of age, modulo 2^16.
    pub(crate) birth: u16,
}

const _: () = assert!(size_of::<Record>() == 32);

impl Record {
    pub(crate) fn writing(
        id: BlockId,
        space: SpaceHandle,
        write_id: u32,
        metadata: EvictionMetadata,
        birth: u16,
    ) -> Self {
        Self {
            id,
            crc: 0,
            write_id,
            metadata,
            tagged_space: space | SlotState::Writing as u16,
            birth,
        }
    }

    /// Marks the write as a copy of a block that another node holds.
    pub(crate) fn copying(self) -> Self {
        Self {
            crc: u32::from(true),
            ..self
        }
    }

    pub(crate) fn is_copying(&self) -> bool {
        self.state() == SlotState::Writing && self.crc != 0
    }

    /// A free record that names the next free slot of its extent.
    pub(crate) fn free(next: u32) -> Self {
        let mut id = [0; 16];
        id[..4].copy_from_slice(&next.to_le_bytes());
        Self {
            id,
            crc: 0,
            write_id: 0,
            metadata: EvictionMetadata::default(),
            tagged_space: 0,
            birth: 0,
        }
    }

    pub(crate) fn next_free(&self) -> u32 {
        debug_assert!(self.is_free());
        u32::from_le_bytes([self.id[0], self.id[1], self.id[2], self.id[3]])
    }

    #[inline]
    pub(crate) fn is_free(&self) -> bool {
        self.tagged_space == 0
    }

    /// The space's handle; 0 for a free record.
    #[inline]
    pub(crate) fn space(&self) -> SpaceHandle {
        self.tagged_space & HANDLE_MASK
    }

    /// Returns the slot's state. A free record also returns `Committed`, so check `is_free` first.
    #[inline]
    pub(crate) fn state(&self) -> SlotState {
        match self.tagged_space >> STATE_SHIFT {
            0 => SlotState::Committed,
            1 => SlotState::Writing,
            2 => SlotState::Pinned,
            _ => SlotState::Doomed,
        }
    }

    pub(crate) fn set_state(&mut self, state: SlotState) {
        self.tagged_space = self.space() | state as u16;
    }

    /// Returns whether readers may see the block. This does not check whether it has expired.
    #[inline]
    pub(crate) fn is_visible(&self) -> bool {
        matches!(self.state(), SlotState::Committed | SlotState::Pinned) && !self.is_free()
    }

    /// Returns whether the record is the block `id` of this space, in any state except `Doomed`.
    #[inline]
    pub(crate) fn is_block(&self, id: &BlockId, space: SpaceHandle) -> bool {
        self.id == *id && self.space() == space && self.state() != SlotState::Doomed
    }
}
