//! Copies blocks out of shared memory and bounce buffers, in steps and without the client's lock. A
//! thread that ends the operation waits for the current step.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_checksum::ChecksumCopy;
use holdfast_wire::KeyStatus;

use crate::connection::CopyBlock;
use crate::memory::segments::BlockCursor;
use crate::ops::operation::CopyBatch;
use crate::ops::request::Request;
use crate::runtime::workers::Workers;
use crate::{ClientError, Segments, SegmentsError};

/// The number of bytes that a thread copies between two checks of whether the operation has ended.
const COPY_SLICE_BYTES: usize = 4 << 20;

impl CopyBatch {
    pub(crate) fn new(node: u64, request: Box<Request>, blocks: Vec<CopyBlock>) -> Self {
        Self {
            node,
            request,
            blocks: blocks.into(),
            mismatched: Vec::new(),
            corrupt: Vec::new(),
        }
    }

    /// Removes and returns the keys whose copy failed its checksum, probably because the block was
    /// evicted during the copy. If this was already the second read, the keys are marked corrupt
    /// instead. So are chunks, because the read can use a different chunk.
    pub(crate) fn take_keys_to_reread(&mut self) -> Vec<u32> {
        let request = &mut self.request;
        if request.is_reread || request.has_chunks() {
            for at in &self.mismatched {
                request.results[*at] = Some(KeyStatus::Corrupt);
            }
            request.corrupt = std::mem::take(&mut self.corrupt);
            return Vec::new();
        }
        let take = |at: &usize| {
            request.ids.remove(*at);
            request.results.remove(*at);
            request.keys.remove(*at)
        };
        self.mismatched.iter().rev().map(take).collect()
    }

    /// Copies one of the batch's blocks, or reads it where it is. Returns its checksum.
    fn copy(&self, block: &CopyBlock) -> Option<u32> {
        let segments = self.request.segments.as_ref()?;
        let batch_bytes = segments.blocks() * segments.block_bytes();
        let number = self.request.block(block.at);
        let source = match &block.source {
            Some((view, offset)) => Some(view.address().wrapping_add(*offset) as *const u8),
            None => self.request.bounce.as_ref().map(|it| it.chunk(block.at)),
        };
        Some(match source {
            // SAFETY: the block lies within the view (checked by `Views::find`) or the bounce
            // buffer, and `block` or the request keeps that memory mapped.
            Some(source) => unsafe { copy_block(segments, number, source, batch_bytes) },
            None => sum_in_place(segments, number, block.crc),
        })
    }

    fn note_copied(&mut self, block: &CopyBlock, sum: Option<u32>) {
        if sum == Some(block.crc) {
            self.request.results[block.at] = Some(KeyStatus::Hit);
        } else {
            self.mismatched.push(block.at);
            self.corrupt
                .push((self.request.ids[block.at], block.write_id));
        }
    }
}

/// Copies and verifies about `COPY_SLICE_BYTES` for each thread, from batches of one operation. No
/// lock is needed, because the operation cannot finish until the batches are returned to it.
pub(crate) fn copy_step(batches: &mut [CopyBatch], workers: &Arc<Workers>) {
    let block_bytes = batches
        .first()
        .map_or(1, |it| it.request.block_bytes.max(1));
    let most = (COPY_SLICE_BYTES * workers.threads()).div_ceil(block_bytes * batches.len());
    let mut blocks = Vec::new();
    for (number, batch) in batches.iter_mut().enumerate() {
        let count = most.min(batch.blocks.len());
        blocks.extend(batch.blocks.drain(..count).map(|block| (number, block)));
    }
    let copy = |at: usize| batches[blocks[at].0].copy(&blocks[at].1);
    let sums = workers.map(blocks.len(), block_bytes, copy);
    for ((number, block), sum) in blocks.iter().zip(sums) {
        batches[*number].note_copied(block, sum);
    }
}

impl Segments {
    /// Copies the whole blocks that lie back to back at `source` into the blocks from `first` on.
    /// The source may change meanwhile, in which case the blocks get a mix of old and new bytes.
    ///
    /// # Errors
    /// The source does not fit the segments, their memory is read-only or on a device, or a region
    /// is closed. Nothing is copied then.
    ///
    /// # Safety
    /// `bytes` bytes at `source` must stay mapped during the call.
    pub unsafe fn copy_from(
        &self,
        first: i64,
        mut source: *const u8,
        bytes: usize,
    ) -> Result<(), ClientError> {
        let (blocks, block_bytes) = (self.blocks(), self.block_bytes());
        let count = bytes / block_bytes;
        if !bytes.is_multiple_of(block_bytes) {
            return Err(SegmentsError::PartialBlock { bytes, block_bytes }.into());
        }
        let Some(begin) = usize::try_from(first)
            .ok()
            .filter(|it| it + count <= blocks)
        else {
            return Err(SegmentsError::BlockRange {
                first,
                count,
                blocks,
            }
            .into());
        };
        if self.is_on_device() {
            return Err(SegmentsError::CopyToDevice.into());
        }
        if let Some(plane) = self.readonly_plane() {
            return Err(SegmentsError::ReadOnly { plane }.into());
        }
        self.acquire()?;
        for block in begin..begin + count {
            let mut cursor = BlockCursor::default();
            while let Some((address, run_bytes)) = self.next(block, &mut cursor, usize::MAX) {
                // SAFETY: the run is within an acquired, writable region, and the runs of `count`
                // blocks add up to the length of the source. The two may overlap.
                unsafe {
                    std::ptr::copy(source, address, run_bytes);
                    source = source.add(run_bytes);
                }
            }
        }
        self.release();
        Ok(())
    }
}

/// Returns the checksum of a block that RDMA has written directly into the caller's memory.
fn sum_in_place(segments: &Segments, key: usize, expected: u32) -> u32 {
    if let Some(sums) = segments.device_checksums() {
        // The CPU cannot read GPU memory, so record the checksum for the application to verify.
        sums[key].store(expected, Ordering::Relaxed);
    }
    segments.checksum(key)
}

/// Copies one block and returns the checksum of the copy.
///
/// # Safety
/// `source` must point to a whole block that stays mapped during the call.
unsafe fn copy_block(
    segments: &Segments,
    key: usize,
    source: *const u8,
    batch_bytes: usize,
) -> u32 {
    let mut copy = ChecksumCopy::new(batch_bytes);
    let mut cursor = BlockCursor::default();
    let mut at = 0;
    while let Some((address, bytes)) = segments.next(key, &mut cursor, usize::MAX) {
        // SAFETY: the destination is memory that the operation holds. If the node changes the
        // source during the copy, the checksum will not match.
        unsafe { copy.copy(source.add(at), address, bytes) };
        at += bytes;
    }
    copy.value()
}
