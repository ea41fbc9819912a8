//! Content hashes of durable blocks.
//!
//! A CRC alone cannot tell blocks apart: all blocks that end in their own CRC-32C have the same
//! one.

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::memory::segments::BlockCursor;
use crate::runtime::workers::Workers;
use crate::{ClientError, Segments};

/// The digest of each block: 32 bits of its XXH3 hash, and never 0. Blocks in device memory, which
/// this processor cannot read, have the digest 0.
pub(crate) fn digests(
    segments: &Segments,
    workers: &Arc<Workers>,
) -> Result<Vec<u32>, ClientError> {
    if segments.is_on_device() {
        return Ok(vec![0; segments.blocks()]);
    }
    segments.acquire()?;
    let digest = |block| {
        let mut hasher = Xxh3::new();
        let mut cursor = BlockCursor::default();
        while let Some((address, bytes)) = segments.next(block, &mut cursor, usize::MAX) {
            // SAFETY: the range is within a region, which stays mapped while it is acquired.
            hasher.update(unsafe { std::slice::from_raw_parts(address, bytes) });
        }
        (hasher.digest() as u32).max(1)
    };
    let digests = workers.map(segments.blocks(), segments.block_bytes(), digest);
    segments.release();
    Ok(digests)
}
