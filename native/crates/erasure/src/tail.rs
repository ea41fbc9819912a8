use holdfast_checksum::crc32c;
use holdfast_wire::limits::BLOCK_BYTES_MAX;

use crate::{Scheme, TailError};

/// The size of the tail that follows each stored shard.
pub const SHARD_TAIL_BYTES: usize = 32;
const CHECKED_BYTES: usize = SHARD_TAIL_BYTES - 4;
const MAGIC: [u8; 4] = *b"HFS1";
/// The format version of newly written tails.
const VERSION: u8 = 2;
/// The number of bits by which a version 2 tail rotates its own CRC-32C. Data that ends in its
/// unrotated CRC always has the same overall CRC. In version 1, a chunk's checksum was therefore
/// independent of its tail, and was equal for two different shards with the same bytes.
const CHECK_TURN: u32 = 16;

/// Identifies the write of a block that a shard belongs to. Different versions are never mixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StripeVersion {
    /// The block's erasure code.
    pub scheme: Scheme,
    /// The size of the block in bytes.
    pub block_bytes: u32,
    /// CRC-32C of the block, padding not included.
    pub block_checksum: u32,
}

/// The trailer that follows a stored shard and identifies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ShardTail {
    /// The version of the block that the shard belongs to.
    pub version: StripeVersion,
    /// The shard's index. Data shards count from 0, and parity shards follow.
    pub index: u8,
    /// The format version of the tail itself, 1 or 2.
    pub form: u8,
}

impl StripeVersion {
    /// Bytes of each shard.
    #[must_use]
    pub fn shard_bytes(&self) -> usize {
        self.scheme.shard_bytes(self.block_bytes as usize)
    }

    /// Bytes of each shard as a data node stores it, tail included.
    #[must_use]
    pub fn chunk_bytes(&self) -> usize {
        self.shard_bytes() + SHARD_TAIL_BYTES
    }

    /// The tail of shard `index`.
    ///
    /// # Panics
    /// If the scheme has no such shard.
    #[must_use]
    pub fn tail(&self, index: usize) -> ShardTail {
        assert!(
            index < self.scheme.shards(),
            "no shard {index} in {}",
            self.scheme
        );
        ShardTail {
            version: *self,
            index: index as u8,
            form: VERSION,
        }
    }
}

/// Returns the checksum that ends a tail of format `form` whose other bytes are `checked`.
fn check_of(checked: &[u8], form: u8) -> u32 {
    let sum = crc32c(checked);
    if form == 1 {
        sum
    } else {
        sum.rotate_left(CHECK_TURN)
    }
}

impl ShardTail {
    /// Returns the tail's stored bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; SHARD_TAIL_BYTES] {
        let scheme = self.version.scheme;
        let mut bytes = [0; SHARD_TAIL_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = self.form;
        bytes[5] = scheme.data() as u8;
        bytes[6] = scheme.parity() as u8;
        bytes[7] = self.index;
        bytes[8..12].copy_from_slice(&self.version.block_bytes.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.version.block_checksum.to_le_bytes());
        let check = check_of(&bytes[..CHECKED_BYTES], self.form);
        bytes[CHECKED_BYTES..].copy_from_slice(&check.to_le_bytes());
        bytes
    }

    /// Decodes and validates a stored tail.
    ///
    /// # Errors
    /// [`TailError`] names the check that failed.
    pub fn decode(bytes: &[u8]) -> Result<Self, TailError> {
        let bytes: &[u8; SHARD_TAIL_BYTES] = bytes
            .try_into()
            .map_err(|_| TailError::Length { found: bytes.len() })?;
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let magic = [bytes[0], bytes[1], bytes[2], bytes[3]];
        if magic != MAGIC {
            return Err(TailError::BadMagic { found: magic });
        }
        let check = check_of(&bytes[..CHECKED_BYTES], bytes[4]);
        let (found, computed) = (word(CHECKED_BYTES), check);
        if found != computed {
            return Err(TailError::Damaged { found, computed });
        }
        let [version, data, parity, index] = [bytes[4], bytes[5], bytes[6], bytes[7]];
        if !(1..=VERSION).contains(&version) {
            return Err(TailError::Version { found: version });
        }
        let scheme = Scheme::new(data, parity)?;
        if usize::from(index) >= scheme.shards() {
            return Err(TailError::Index {
                found: index,
                scheme,
            });
        }
        let block_bytes = word(8);
        if block_bytes == 0 || block_bytes > BLOCK_BYTES_MAX {
            return Err(TailError::BlockBytes {
                found: block_bytes,
                limit: BLOCK_BYTES_MAX,
            });
        }
        Ok(Self {
            version: StripeVersion {
                scheme,
                block_bytes,
                block_checksum: word(12),
            },
            index,
            form: version,
        })
    }
}
