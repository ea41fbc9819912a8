//! Content hashes of durable blocks.
//!
//! A CRC alone cannot tell blocks apart: all blocks that end in their own CRC-32C have the same
//! one.

use xxhash_rust::xxh3::Xxh3;

use crate::memory::segments::BlockCursor;
use crate::{ClientError, Segments};

/// The digest of each block: 32 bits of its XXH3 hash, and never 0. Blocks in device memory, which
/// this processor cannot read, have the digest 0.
pub(crate) fn digests(segments: &Segments) -> Result<Vec<u32>, ClientError> {
    if segments.is_on_device() {
        return Ok(vec![0; segments.blocks()]);
    }
    segments.acquire()?;
    let mut hasher = Xxh3::new();
    let digest = |block| {
        hasher.reset();
        let mut cursor = BlockCursor::default();
        while let Some((address, bytes)) = segments.next(block, &mut cursor, usize::MAX) {
            // SAFETY: the range is within a region, which stays mapped while it is acquired.
            hasher.update(unsafe { std::slice::from_raw_parts(address, bytes) });
        }
        (hasher.digest() as u32).max(1)
    };
    let digests = (0..segments.blocks()).map(digest).collect();
    segments.release();
    Ok(digests)
}
