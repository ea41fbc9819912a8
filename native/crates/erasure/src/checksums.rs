//! Converts between the checksums of a block, its shards and its chunks, without reading their
//! bytes.

use holdfast_checksum::{Shift, crc32c};

use crate::{SHARD_TAIL_BYTES, Scheme, ShardTail};

/// Checksums of a stripe, made while it was encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StripeChecksums {
    /// CRC-32C of the block, padding not included.
    pub block: u32,
    /// The CRC-32C of each shard, data shards first. It covers the padding but not the tail.
    pub shards: Vec<u32>,
}

impl Scheme {
    /// Combines the CRC-32Cs of the padded data shards into that of the block. This verifies a
    /// block end to end without another pass over its bytes.
    ///
    /// # Panics
    /// If there is not exactly one checksum per data shard.
    #[must_use]
    pub fn block_checksum(self, block_bytes: usize, data_checksums: &[u32]) -> u32 {
        assert_eq!(
            data_checksums.len(),
            self.data(),
            "a sum for each data shard"
        );
        let whole = Shift::over(self.shard_bytes(block_bytes) as u64);
        let mut sum = 0;
        for (index, shard_checksum) in data_checksums.iter().enumerate() {
            let used = self.used_bytes(block_bytes, index);
            if used == self.shard_bytes(block_bytes) {
                sum = whole.join(sum, *shard_checksum);
            } else if used > 0 {
                let shift = Shift::over(used as u64);
                sum = shift.join(sum, self.used_checksum(block_bytes, index, *shard_checksum));
            }
        }
        sum
    }

    /// Converts the CRC-32C of data shard `index` into that of the shard without its padding.
    #[must_use]
    pub fn used_checksum(self, block_bytes: usize, index: usize, shard_checksum: u32) -> u32 {
        let padding = self.shard_bytes(block_bytes) - self.used_bytes(block_bytes, index);
        Shift::over(padding as u64).split(shard_checksum, sum_of_zeros(padding))
    }

    /// Converts the CRC-32C of data shard `index` without padding into that of the padded shard.
    #[must_use]
    pub fn shard_checksum(self, block_bytes: usize, index: usize, used_checksum: u32) -> u32 {
        let padding = self.shard_bytes(block_bytes) - self.used_bytes(block_bytes, index);
        Shift::over(padding as u64).join(used_checksum, sum_of_zeros(padding))
    }
}

impl ShardTail {
    /// Converts a shard's CRC-32C into that of its chunk, which is the shard followed by this tail.
    #[must_use]
    pub fn chunk_checksum(&self, shard_checksum: u32) -> u32 {
        TAIL.join(shard_checksum, crc32c(&self.encode()))
    }

    /// Converts a chunk's CRC-32C into that of its shard, without the tail.
    #[must_use]
    pub fn shard_checksum(&self, chunk_checksum: u32) -> u32 {
        TAIL.split(chunk_checksum, crc32c(&self.encode()))
    }
}

/// The shift that appends a tail to a shard's checksum, or removes it.
const TAIL: Shift = Shift::over(SHARD_TAIL_BYTES as u64);

/// Returns the CRC-32C of `bytes` zero bytes, which only shift the CRC register.
fn sum_of_zeros(bytes: usize) -> u32 {
    !Shift::over(bytes as u64).join(!0, 0)
}
