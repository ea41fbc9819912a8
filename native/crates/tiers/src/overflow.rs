//! Heap memory for reads from flash that get no slot in the arena.
//!
//! An extent serves one tenant and one block size, and cannot change either while a block in it is
//! held. With more sizes in use than there are extents, a read may therefore find no slot although
//! the arena is nearly empty.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_flash::{Location, PageMemory, ReadBuffer};

use crate::flash_tier::FlashTier;
use crate::read_coalescing::{BlockName, name_of};

/// The limit on all overflow buffers, in bytes. If the arena is smaller, its size is the limit.
const OVERFLOW_BYTES_MAX: u64 = 256 << 20;

/// The bound on the overflow buffers of one store.
pub(crate) struct Overflow {
    free_bytes: Arc<AtomicU64>,
}

impl Overflow {
    pub(crate) fn new(arena_bytes: u64) -> Self {
        Self {
            free_bytes: Arc::new(AtomicU64::new(arena_bytes.min(OVERFLOW_BYTES_MAX))),
        }
    }

    /// Allocates a buffer for a block, unless that would exceed the bound.
    pub(crate) fn allocate(&self, location: &Location) -> Option<OverflowBuffer> {
        let take = |free: u64| free.checked_sub(location.buffer_bytes() as u64);
        self.free_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .ok()?;
        Some(OverflowBuffer {
            memory: PageMemory::new(location.buffer_bytes()),
            block_bytes: location.payload_bytes as usize,
            free_bytes: Arc::clone(&self.free_bytes),
        })
    }
}

/// Memory for one block. It counts against the bound until it is dropped.
pub(crate) struct OverflowBuffer {
    memory: PageMemory,
    block_bytes: usize,
    free_bytes: Arc<AtomicU64>,
}

impl AsRef<[u8]> for OverflowBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[..self.block_bytes]
    }
}

impl Drop for OverflowBuffer {
    fn drop(&mut self) {
        let bytes = self.memory.len() as u64;
        self.free_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// A read into an overflow buffer. If it is dropped before it is finished, its waiters are told
/// that the block is absent.
pub(crate) struct OverflowRead {
    buffer: Option<OverflowBuffer>,
    name: BlockName,
    tier: Arc<FlashTier>,
}

impl OverflowRead {
    pub(crate) fn new(buffer: OverflowBuffer, location: &Location, tier: &Arc<FlashTier>) -> Self {
        Self {
            buffer: Some(buffer),
            name: name_of(location),
            tier: Arc::clone(tier),
        }
    }

    /// Returns the buffer. The caller must end the read.
    pub(crate) fn finish(mut self) -> Option<OverflowBuffer> {
        self.buffer.take()
    }
}

// SAFETY: This value is the only owner of the heap buffer, which does not move with it.
unsafe impl ReadBuffer for OverflowRead {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        match &mut self.buffer {
            Some(buffer) => &mut buffer.memory,
            None => &mut [],
        }
    }
}

impl Drop for OverflowRead {
    fn drop(&mut self) {
        if self.buffer.is_some() {
            drop(self.tier.end_read(&self.name));
        }
    }
}
