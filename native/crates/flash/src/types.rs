use std::any::Any;
use std::sync::Arc;

use holdfast_engine::{BlockId, Millis, PutKey, SpaceSpec, StoredBlock};
use holdfast_index::Slot;
use holdfast_qos::Flow;
use holdfast_wire::{Record, Stamp};

use crate::failures::{AppendFailure, AppendRefused, ReadFailure};

/// When an append or a delete counts as done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Done as soon as it is in the write queue. A crash may undo it.
    Cache,
    /// Done once it is on stable storage.
    Durable,
}

/// A block to be written. The store keeps its memory until the write completes.
pub struct Append {
    /// The value that is passed to the completion callback.
    pub tag: u64,
    /// The block's id and place in its prefix.
    pub key: PutKey,
    /// The milliseconds since the block was first written elsewhere, which count against its TTL.
    pub age_ms: u64,
    /// The stamp that orders the writes of a durable block. The block is refused if its key has a
    /// tombstone with a newer stamp. A stamped block's write id is its digest.
    pub stamp: Stamp,
    /// Whether the block is a copy that repair or rebalancing makes, and not a caller's put.
    /// The admission rules do not apply to copies of cache blocks.
    pub is_repair: bool,
    /// The fair-queueing flow of a durable block. Cache blocks are written in arrival order.
    pub flow: Flow,
    /// The payload, checksum and write id. Whole, aligned pages are written without a copy.
    pub block: Box<dyn StoredBlock>,
}

/// Describes the original put of blocks that are written to flash later, possibly in several
/// appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutFacts {
    /// When the blocks were last used. For a client's put, this is the time when it arrived.
    pub used: Millis,
    /// The largest position in the whole put.
    pub deepest: u32,
}

/// The immediate result of appending one block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Appended {
    /// The block is queued. A durable block may be acknowledged only after its completion callback.
    Queued,
    /// A block of this id is stored.
    Present,
    /// A block of this id is being written.
    Busy,
    /// The block was refused, and is not stored.
    Refused(AppendRefused),
}

/// The store's thread calls this once for each queued block, with its tag. On success a cache block
/// is written and readable, and a durable block is also synced. The callback must not wait for the
/// store.
pub type AppendDone = Arc<dyn Fn(u64, Result<(), AppendFailure>) + Send + Sync>;

/// The store calls this once per delete. After an error, the tombstones may or may not be on the
/// disk.
pub type DeleteDone = Box<dyn FnOnce(Result<(), AppendFailure>) + Send>;

/// A compare-and-swap of one record of a durable space. It cannot add or replace content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordChange {
    /// The block's id.
    pub id: BlockId,
    /// The record that is expected.
    pub from: Record,
    /// The new record: the same content with a newer stamp, a tombstone, or no record at all.
    pub to: Record,
}

/// The most deletes that are recovered from tombstones after a restart.
pub const DELETIONS_MAX: usize = 1 << 20;

/// A client's delete of one write of a block. Putting the block again makes a different write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// The block's space.
    pub space: u32,
    /// The block's id.
    pub id: BlockId,
    /// The id of the put that wrote the deleted block.
    pub write_id: u32,
}

/// A stored block and where it lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// The block's id.
    pub id: BlockId,
    /// The block's space, with the settings that its most recent write had.
    pub spec: SpaceSpec,
    /// The block's age in milliseconds, with a resolution of 1/64 of its time to live. Without a
    /// time to live, the resolution is one minute and the age wraps around after about four hours.
    pub age_ms: u64,
    /// The block's size in bytes.
    pub payload_bytes: u32,
    /// CRC-32C that its writer gave.
    pub crc: u32,
    /// The id of the put that wrote the block.
    pub write_id: u32,
    /// The block's position in its prefix, up to 65,535.
    pub position: u32,
    /// The milliseconds between the block's last use and this lookup.
    pub idle_ms: u64,
    /// The block's first page, counted over all flash segments.
    pub(crate) page: u64,
    /// The segment's sequence at the lookup. A different sequence means that the segment was
    /// reclaimed.
    pub(crate) sequence: u64,
    /// The block's slot in the index.
    pub(crate) slot: Slot,
}

impl Location {
    /// Returns the size of a buffer that can receive the block, which is whole pages.
    #[must_use]
    pub fn buffer_bytes(&self) -> usize {
        crate::layout::pages_of(self.payload_bytes.into()) as usize * crate::layout::PAGE_BYTES
    }
}

/// A buffer that the disk reads a block into. [`ReadEnd`] returns it, and the caller can downcast
/// it through `Box<dyn Any>`.
///
/// # Safety
/// The store hands the address from `as_mut_slice` to the kernel, which writes to it after the
/// borrow has ended. Every call must therefore return the same memory, which must stay valid even
/// if the value is moved. No other code may read or write that memory while the store owns the
/// value.
pub unsafe trait ReadBuffer: Send + Any {
    /// Returns the memory, which must be page-aligned and at least [`Location::buffer_bytes`] long.
    fn as_mut_slice(&mut self) -> &mut [u8];
}

// SAFETY: `PageMemory` is the only owner of its heap allocation, which does not move with the
// value.
unsafe impl ReadBuffer for crate::PageMemory {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        self
    }
}

// SAFETY: A `WriteSlot` has exclusive use of its slot, and keeps the arena mapped at a fixed
// address.
unsafe impl ReadBuffer for holdfast_engine::WriteSlot {
    fn as_mut_slice(&mut self) -> &mut [u8] {
        self.as_mut_whole_slot()
    }
}

/// One block to be read.
pub struct ReadInto {
    /// The caller's tag, which the read's result repeats.
    pub tag: u64,
    /// The block's location, from a lookup.
    pub location: Location,
    /// The buffer that receives the block's bytes.
    pub buffer: Box<dyn ReadBuffer>,
    /// Compare the bytes with the block's checksum before they are handed out.
    pub verify: bool,
}

/// The result of one read.
pub struct ReadEnd {
    /// The tag that the caller gave in [`ReadInto`].
    pub tag: u64,
    /// The block that was asked for.
    pub location: Location,
    /// The caller's buffer. It holds the block if `result` is `Ok`, and unspecified bytes
    /// otherwise.
    pub buffer: Box<dyn ReadBuffer>,
    /// Whether the read succeeded.
    pub result: Result<(), ReadFailure>,
}

/// This is called once per read, on the store's thread, or on the caller's thread if the read is
/// refused. The callback must not wait for the store.
pub type ReadDone = Arc<dyn Fn(ReadEnd) + Send + Sync>;
