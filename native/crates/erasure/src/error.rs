use thiserror::Error;

use crate::{DATA_SHARDS_MAX, PARITY_SHARDS_MAX, SHARD_TAIL_BYTES, Scheme};

/// The reason why numbers of data and parity shards do not form a valid scheme.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SchemeError {
    /// Too few or too many data shards.
    #[error("a stripe has 1 to {DATA_SHARDS_MAX} data shards, not {found}")]
    Data {
        /// The requested number of data shards.
        found: u8,
    },
    /// Too few or too many parity shards.
    #[error("a stripe has 1 to {PARITY_SHARDS_MAX} parity shards, not {found}")]
    Parity {
        /// The requested number of parity shards.
        found: u8,
    },
}

/// The reason why a shard's tail could not be decoded. The chunk is damaged or has a newer format,
/// so it should be dropped and rebuilt from other shards.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TailError {
    /// The tail has the wrong length.
    #[error("a shard trailer has {SHARD_TAIL_BYTES} bytes, not {found}")]
    Length {
        /// The length in bytes.
        found: usize,
    },
    /// The tail does not start with the magic bytes.
    #[error("invalid shard trailer: it begins with {found:02x?}")]
    BadMagic {
        /// The first four bytes of the tail.
        found: [u8; 4],
    },
    /// The tail fails its own checksum.
    #[error("corrupt shard trailer: stored checksum {found:#010x}, computed {computed:#010x}")]
    Damaged {
        /// The checksum in the tail.
        found: u32,
        /// The checksum that was computed from the tail's bytes.
        computed: u32,
    },
    /// The tail was written by a newer release.
    #[error(
        "shard trailer has version {found}, but this release reads versions 1 and 2; upgrade it"
    )]
    Version {
        /// The version in the tail.
        found: u8,
    },
    /// The tail names an invalid scheme.
    #[error("shard trailer names an invalid scheme: {0}")]
    Scheme(#[from] SchemeError),
    /// The shard index is out of range for the scheme.
    #[error("shard trailer names shard {found}, but {scheme} has {} shards", scheme.shards())]
    Index {
        /// The shard index in the tail.
        found: u8,
        /// The scheme in the tail.
        scheme: Scheme,
    },
    /// The block size is zero or too large.
    #[error("shard trailer names a block of {found} bytes; blocks have 1 to {limit}")]
    BlockBytes {
        /// The block size in the tail.
        found: u32,
        /// The maximum block size in bytes.
        limit: u32,
    },
}

/// Why a stripe was not encoded or rebuilt.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ErasureError {
    /// The buffers that hold the block have the wrong total size. To encode, they must not be empty
    /// or exceed the block size limit. To rebuild, they must have the size of the original block.
    #[error("the block's segments have {found} bytes, expected {expected}")]
    BlockBytes {
        /// The total size of the buffers in bytes.
        found: u64,
        /// The allowed size or range of sizes, as text.
        expected: String,
    },
    /// The number of parity buffers does not match the scheme.
    #[error("memory was given for {found} parity shards, but {scheme} has {}", scheme.parity())]
    ParityShards {
        /// The number of buffers that were given.
        found: usize,
        /// The scheme.
        scheme: Scheme,
    },
    /// A shard's buffer has the wrong size.
    #[error("memory of shard {index} has {found} bytes, a shard of this block has {expected}")]
    ShardBytes {
        /// The index of the shard.
        index: u8,
        /// The size of the buffer in bytes.
        found: usize,
        /// The size of a shard in bytes.
        expected: usize,
    },
    /// There are too few shards to decode. The block is lost unless more can be read.
    #[error("{found} shards are present, {scheme} needs {}; read more shards", scheme.data())]
    TooFewShards {
        /// The number of distinct shards that are available.
        found: usize,
        /// The scheme.
        scheme: Scheme,
    },
    /// A shard belongs to another write of the block. Different versions are never mixed.
    #[error("shard {index} belongs to another version of the block: get one of the same version")]
    UnlikeVersion {
        /// The index of the shard.
        index: u8,
    },
    /// The block's scheme differs from the decoder's.
    #[error("the block is stored as {found}, the decoder is for {expected}")]
    UnlikeScheme {
        /// The block's scheme.
        found: Scheme,
        /// The decoder's scheme.
        expected: Scheme,
    },
    /// The same shard was given twice.
    #[error("shard {index} was given twice")]
    Twice {
        /// The index of the shard.
        index: u8,
    },
    /// A parity shard was given as [`crate::Place::InBlock`], where only data shards can be.
    #[error("shard {index} of {scheme} is parity and cannot lie in the block")]
    ParityInBlock {
        /// The index of the shard.
        index: u8,
        /// The scheme.
        scheme: Scheme,
    },
    /// A shard index is out of range for the scheme.
    #[error("there is no shard {index} in {scheme}")]
    NoSuchShard {
        /// The index of the shard.
        index: u8,
        /// The scheme.
        scheme: Scheme,
    },
    /// The decoded block does not match the checksum that it was written with.
    #[error(
        "the decoded block has checksum {found:#010x}, expected {expected:#010x}: a shard is \
         corrupt"
    )]
    WrongBlock {
        /// The checksum of the decoded block.
        found: u32,
        /// The checksum that the writer recorded.
        expected: u32,
    },
}
