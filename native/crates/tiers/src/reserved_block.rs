//! Memory that is reserved for a block which is being written.

use std::fmt;
use std::sync::Arc;

use holdfast_engine::{BlockSlot, Millis, PutKey, SpaceSpec, WriteSlot};
use holdfast_wire::Stamp;

use crate::flash_tier::FlashTier;

/// The description of a block that has yet to be written to flash.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingWrite {
    pub(crate) spec: SpaceSpec,
    pub(crate) key: PutKey,
    pub(crate) write_id: u32,
    /// The time at which the block was first written, on any node.
    pub(crate) born: Millis,
    /// The time of its last use, on any node, by the flash store's clock.
    pub(crate) used: Millis,
    /// Whether repair or rebalancing copies the block, which is then no caller's put.
    pub(crate) is_copy: bool,
}

/// Reserved memory for one block. Readers see it only after the commit. Dropping it uncommitted
/// frees it.
pub struct ReservedBlock {
    pub(crate) slot: WriteSlot,
    pub(crate) name: PendingWrite,
    /// The flash tier to which the block is written back after its commit.
    pub(crate) tier: Option<Arc<FlashTier>>,
    pub(crate) stamp: Stamp,
    /// Whether a durable block is a copy that repair makes, and not a caller's put.
    pub(crate) is_repair: bool,
}

impl ReservedBlock {
    /// Sets what a durable block is written with: its stamp, and whether repair writes it.
    #[must_use]
    pub fn stamped(self, stamp: Stamp, is_repair: bool) -> Self {
        Self {
            stamp,
            is_repair,
            ..self
        }
    }

    /// Makes a copy as old for eviction as its original, which was last used `idle_ms` ago.
    #[must_use]
    pub fn idle_for(mut self, idle_ms: u64) -> Self {
        self.name.used = self.name.used.saturating_sub(idle_ms);
        self
    }

    /// Returns the memory for the block. Its contents are unspecified until the caller writes them.
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        self.slot.as_mut_slice()
    }

    /// The block's size, bytes.
    #[must_use]
    pub fn block_bytes(&self) -> usize {
        self.slot.block_bytes()
    }
}

impl fmt::Debug for ReservedBlock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Room").field(&self.name).finish()
    }
}

impl BlockSlot for ReservedBlock {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        self.as_mut_slice()
    }

    fn commit(self, crc: u32) -> bool {
        let Self {
            slot, name, tier, ..
        } = self;
        let visible = slot.commit(crc);
        if let Some(tier) = tier.filter(|_| visible) {
            tier.queue_write_back(&[name]);
        }
        visible
    }
}
