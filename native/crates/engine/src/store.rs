use crate::{BlockId, Millis, PutKey, RefusedReason, SpaceSpec};

/// A committed block that stays where it is as long as this value lives.
pub trait StoredBlock: Send {
    /// The block's bytes.
    fn as_slice(&self) -> &[u8];
    /// Returns the CRC-32C that the writer supplied for the block.
    fn crc(&self) -> u32;
    /// Returns the id of the put that wrote the block.
    fn write_id(&self) -> u32;
}

/// A reserved slot for one block. Readers see it only after the commit. Dropping it uncommitted
/// frees it.
pub trait BlockSlot: Send {
    /// Returns the memory for the block. Its contents are unspecified until the caller writes them.
    fn as_mut_slice(&mut self) -> &mut [u8];
    /// Makes the block visible. False when its space was dropped meanwhile.
    fn commit(self, crc: u32) -> bool;
}

/// Result of a reservation, for one key.
#[derive(Debug)]
pub enum Reservation<S = crate::WriteSlot> {
    /// Write the block's bytes here, then commit.
    Write(S),
    /// A committed block of this id is stored; nothing to do.
    Present,
    /// Another put of the same id is in progress, or no block can be evicted at the moment.
    Busy,
    /// The block can never be stored as requested.
    Refused(RefusedReason),
    /// The id occurs earlier in the same batch, and shares that entry's result.
    Duplicate,
}

/// The interface of a block store, which the memory engine and the flash stores implement.
///
/// Every implementation passes the conformance suite of the crate `holdfast-testing`.
pub trait ChunkStore: Send + Sync {
    /// A block held for reading.
    type Block: StoredBlock;
    /// A slot that is reserved for a block to be written.
    type Slot: BlockSlot;

    /// Reports for each id whether its block is committed and unexpired. This does not count as a
    /// use.
    fn exists(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]);

    /// Replaces `out` with one entry per id. A block stays pinned while its entry lives.
    fn get(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut Vec<Option<Self::Block>>);

    /// Reserves a slot for each block of a put, and replaces `out` with one result per write.
    fn reserve(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation<Self::Slot>>,
    );

    /// Deletes the blocks, and reports for each id whether it was stored.
    fn delete(&self, space: u32, ids: &[BlockId], out: &mut [bool]);

    /// Drops every block of the space; slots in flight will not commit.
    fn drop_space(&self, space: u32);
}
