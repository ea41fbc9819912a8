//! Estimates the space that durable records take once reclaim has rewritten them in full batches.

use crate::layout::{ENTRY_BYTES, PAGE_BYTES};

const PAGE: u64 = PAGE_BYTES as u64;
/// The bytes that a record takes besides its payload: its entries in the batch head and the footer,
/// and its share of the heads' padding.
pub(super) const RECORD_BYTES: u64 = 2 * ENTRY_BYTES as u64 + 12;
/// Bytes of each segment that no record is charged for: its head, the unused end of its footer and
/// the heads of two batches that are not full.
const SEGMENT_OVERHEAD_BYTES: u64 = 4 * PAGE;
/// The payload bytes that reclaim moves as one group. A group's last batch may not be full.
pub(crate) const GROUP_BYTES_MAX: u64 = 8 << 20;

/// Upper estimates of the space that blocks take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Packing {
    /// Bytes of a segment that records can take.
    pub(super) usable_bytes: u64,
    batch_bytes: u64,
}

impl Packing {
    pub(crate) fn new(segment_bytes: u64, batch_bytes: u32) -> Self {
        Self {
            usable_bytes: segment_bytes - SEGMENT_OVERHEAD_BYTES,
            batch_bytes: batch_bytes.into(),
        }
    }

    /// Returns the bytes that a block takes, with its entries and its share of a batch head.
    pub(super) fn footprint_bytes(&self, pages: u32) -> u64 {
        let payload_bytes = u64::from(pages) * PAGE;
        let per_batch = (self.batch_bytes - 2 * PAGE) / (payload_bytes + ENTRY_BYTES as u64);
        let heads = PAGE.div_ceil(per_batch.max(1)) + payload_bytes * PAGE / GROUP_BYTES_MAX;
        payload_bytes + RECORD_BYTES + heads
    }

    /// Returns the bytes of capacity that a block is charged: its footprint, plus its share of the
    /// space at a segment's end that is too small for another block of this size.
    pub(super) fn charge_bytes(&self, pages: u32) -> u64 {
        self.usable_bytes / (self.usable_bytes / self.footprint_bytes(pages)).max(1)
    }
}
