use std::fmt;

use crate::SchemeError;

/// The maximum number of data shards in a stripe.
pub const DATA_SHARDS_MAX: u8 = 32;
/// The maximum number of parity shards in a stripe.
pub const PARITY_SHARDS_MAX: u8 = 8;
/// Shard sizes are multiples of this many bytes: one cache line, and the widest SIMD register.
pub const SHARD_ALIGNMENT: usize = 64;

/// An erasure code, which stores a block as k data shards and m parity shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Scheme {
    data: u8,
    parity: u8,
}

impl Scheme {
    /// The scheme `data`+`parity`.
    ///
    /// # Errors
    /// [`SchemeError`] when a number is out of its range.
    pub const fn new(data: u8, parity: u8) -> Result<Self, SchemeError> {
        if data == 0 || data > DATA_SHARDS_MAX {
            return Err(SchemeError::Data { found: data });
        }
        if parity == 0 || parity > PARITY_SHARDS_MAX {
            return Err(SchemeError::Parity { found: parity });
        }
        Ok(Self { data, parity })
    }

    /// Returns k, the number of data shards. Any k shards restore the block.
    #[must_use]
    pub const fn data(self) -> usize {
        self.data as usize
    }

    /// Returns m, the number of parity shards, which is how many shards may be lost.
    #[must_use]
    pub const fn parity(self) -> usize {
        self.parity as usize
    }

    /// Returns k + m, the number of shards in a stripe. Data shards have the lowest indices.
    #[must_use]
    pub const fn shards(self) -> usize {
        self.data() + self.parity()
    }

    /// Bytes of each shard of a block of `block_bytes` bytes, padding included.
    #[must_use]
    pub const fn shard_bytes(self, block_bytes: usize) -> usize {
        block_bytes
            .div_ceil(self.data())
            .next_multiple_of(SHARD_ALIGNMENT)
    }

    /// Returns how many of the block's bytes are in data shard `index`. The rest is zero padding.
    #[must_use]
    pub fn used_bytes(self, block_bytes: usize, index: usize) -> usize {
        assert!(index < self.data(), "not a data shard");
        let shard_bytes = self.shard_bytes(block_bytes);
        let rest = block_bytes.saturating_sub(index * shard_bytes);
        rest.min(shard_bytes)
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}+{}", self.data, self.parity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_out_of_range_are_refused() {
        for (data, parity) in [(0, 1), (33, 1), (255, 8)] {
            assert_eq!(
                Scheme::new(data, parity),
                Err(SchemeError::Data { found: data })
            );
        }
        for parity in [0, 9, 255] {
            assert_eq!(
                Scheme::new(32, parity),
                Err(SchemeError::Parity { found: parity })
            );
        }
        assert_eq!(Scheme::new(32, 8).expect("the largest").shards(), 40);
        assert_eq!(Scheme::new(4, 2).expect("a scheme").to_string(), "4+2");
    }

    #[test]
    fn shards_are_aligned_and_hold_the_block() {
        let scheme = Scheme::new(4, 2).expect("a scheme");
        assert_eq!(scheme.shard_bytes(1), 64);
        assert_eq!(scheme.shard_bytes(256), 64);
        assert_eq!(scheme.shard_bytes(257), 128);
        assert_eq!(scheme.shard_bytes(1 << 20), 1 << 18);
        // 260 bytes in shards of 128: two whole ones, one of 4 bytes, one of padding alone.
        let used: Vec<usize> = (0..4).map(|index| scheme.used_bytes(260, index)).collect();
        assert_eq!(used, [128, 128, 4, 0]);
    }
}
