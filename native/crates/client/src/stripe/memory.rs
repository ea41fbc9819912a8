use std::sync::Arc;

use holdfast_erasure::{SHARD_TAIL_BYTES, Scheme};

use super::buffer_pool::{BufferPool, PooledBuffer};
use super::buffers::{Buffers, plane};
use crate::memory::segments::BlockCursor;
use crate::{ClientError, Region, Segments};

/// The memory layout of a batch's chunks. Data shards are in the caller's memory, and everything
/// else is in one buffer that the client owns.
///
/// That buffer holds, in order: the parity shards by slot and block, the tails by slot and block,
/// and each block's padding. The padding holds real data if a different shard is received there.
pub(crate) struct StripeMemory {
    scheme: Scheme,
    shard_bytes: usize,
    blocks: usize,
    buffer: Arc<Region>,
    /// Keeps the buffer reserved if it comes from the RDMA pool. Reuse during a late RDMA read is
    /// harmless, because nodes only read the buffer and verify its checksums.
    _pooled: Option<PooledBuffer>,
    parity_at: usize,
    tails_at: usize,
    /// The layout of all chunks, by slot and block.
    chunks: Arc<Segments>,
}

impl StripeMemory {
    /// Lays out the chunks of `segments`. The buffer for parity, tails and padding comes from
    /// `pool` if it fits there, and otherwise from `buffers`.
    pub(crate) fn new(
        scheme: Scheme,
        segments: &Segments,
        buffers: &Arc<Buffers>,
        pool: Option<&Arc<BufferPool>>,
    ) -> Result<Self, ClientError> {
        let block_bytes = segments.block_bytes();
        let shard_bytes = scheme.shard_bytes(block_bytes);
        let (data, parity) = (scheme.data(), scheme.parity());
        let blocks = segments.blocks();
        let parity_bytes = parity * blocks * shard_bytes;
        let tails_bytes = scheme.shards() * blocks * SHARD_TAIL_BYTES;
        let padding_bytes = data * shard_bytes - block_bytes;
        let bytes = parity_bytes + tails_bytes + blocks * padding_bytes;
        let pooled = pool.and_then(|pool| pool.take(bytes));
        let (buffer, parity_at) = match &pooled {
            Some(pooled) => (Arc::clone(&pooled.region), pooled.at),
            None => (buffers.lend(bytes)?, 0),
        };
        let tails_at = parity_at + parity_bytes;
        let padding_at = tails_at + tails_bytes;
        let mut padded = 0;
        let mut chunks = Vec::with_capacity(scheme.shards());
        for slot in 0..scheme.shards() {
            let (mut begin, mut end) = (0, 0);
            let mut behind = Vec::new();
            if slot < data {
                begin = (slot * shard_bytes).min(block_bytes);
                end = ((slot + 1) * shard_bytes).min(block_bytes);
                let padding = shard_bytes - (end - begin);
                if padding > 0 {
                    let base = padding_at + padded;
                    behind.push(plane(&buffer, base, padding_bytes, padding));
                    padded += padding;
                }
            } else {
                let base = parity_at + (slot - data) * blocks * shard_bytes;
                behind.push(plane(&buffer, base, shard_bytes, shard_bytes));
            }
            let tails = tails_at + slot * blocks * SHARD_TAIL_BYTES;
            behind.push(plane(&buffer, tails, SHARD_TAIL_BYTES, SHARD_TAIL_BYTES));
            chunks.push(segments.window(begin, end, behind));
        }
        let memory = Self {
            scheme,
            shard_bytes,
            blocks,
            buffer,
            _pooled: pooled,
            parity_at,
            tails_at,
            chunks: Arc::new(Segments::chain(chunks)),
        };
        memory.clear(padding_at, blocks * padding_bytes);
        Ok(memory)
    }

    /// Zeroes a range of the buffer, because padding is stored as zeros.
    fn clear(&self, at: usize, bytes: usize) {
        // SAFETY: the range is inside the buffer, which nothing else uses yet.
        unsafe { std::ptr::write_bytes((self.buffer.address() + at) as *mut u8, 0, bytes) };
    }

    pub(crate) fn scheme(&self) -> Scheme {
        self.scheme
    }

    pub(super) fn shard_bytes(&self) -> usize {
        self.shard_bytes
    }

    pub(crate) fn blocks(&self) -> usize {
        self.blocks
    }

    /// Returns the layout of all chunks. A chunk's number is `slot * blocks + block`.
    pub(crate) fn chunks(&self) -> &Arc<Segments> {
        &self.chunks
    }

    fn tail_address(&self, slot: usize, block: usize) -> *mut [u8; SHARD_TAIL_BYTES] {
        assert!(slot < self.scheme.shards() && block < self.blocks);
        let at = self.tails_at + (slot * self.blocks + block) * SHARD_TAIL_BYTES;
        (self.buffer.address() + at) as *mut [u8; SHARD_TAIL_BYTES]
    }

    /// The tail of a chunk that has arrived.
    pub(crate) fn tail(&self, slot: usize, block: usize) -> [u8; SHARD_TAIL_BYTES] {
        // SAFETY: the tail is inside the buffer. A connection wrote it under the client's lock, and
        // does not write it again.
        unsafe { self.tail_address(slot, block).read() }
    }

    /// Writes a tail before anything is sent.
    pub(crate) fn set_tail(&self, slot: usize, block: usize, tail: [u8; SHARD_TAIL_BYTES]) {
        // SAFETY: the tail is inside the buffer, which no connection uses yet.
        unsafe { self.tail_address(slot, block).write(tail) };
    }

    pub(crate) fn parity(&self, slot: usize, block: usize) -> &[u8] {
        let address = self.parity_address(slot, block);
        // SAFETY: the shard is inside the buffer, and is read only after it has fully arrived.
        unsafe { std::slice::from_raw_parts(address, self.shard_bytes) }
    }

    pub(super) fn parity_address(&self, slot: usize, block: usize) -> *mut u8 {
        let data = self.scheme.data();
        assert!(slot >= data && slot < self.scheme.shards() && block < self.blocks);
        let at = self.parity_at + ((slot - data) * self.blocks + block) * self.shard_bytes;
        (self.buffer.address() + at) as *mut u8
    }

    /// Returns a copy of the shard in a slot, including its padding.
    pub(crate) fn copy_of_shard(&self, slot: usize, block: usize) -> Vec<u8> {
        let (chunks, chunk) = (&self.chunks, slot * self.blocks + block);
        let mut cursor = BlockCursor::default();
        let mut shard = Vec::with_capacity(self.shard_bytes);
        while shard.len() < self.shard_bytes
            && let Some((address, bytes)) =
                chunks.next(chunk, &mut cursor, self.shard_bytes - shard.len())
        {
            // SAFETY: the operation holds this memory, and nothing writes to it any more.
            shard.extend_from_slice(unsafe { std::slice::from_raw_parts(address, bytes) });
        }
        shard
    }
}
