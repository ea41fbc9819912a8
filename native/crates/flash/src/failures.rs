use thiserror::Error;

/// The reason why the store refused a block.
#[derive(Debug, Error, Clone, Copy, PartialEq, Eq)]
pub enum AppendRefused {
    /// The block has no bytes.
    #[error("the block is empty")]
    Empty,
    /// The payload's size differs from the space's block size.
    #[error("the payload has {found} bytes, but the space's block size is {expected}")]
    Size {
        /// Bytes of the payload.
        found: u64,
        /// Bytes of a block of the space.
        expected: u32,
    },
    /// The block is larger than a quarter of a segment.
    #[error(
        "the block has {block_bytes} bytes, but the limit is {block_bytes_max}; use larger segments"
    )]
    TooLarge {
        /// The block's size in bytes.
        block_bytes: u32,
        /// The size limit of a block in bytes.
        block_bytes_max: u32,
    },
    /// The space is already registered with a different tenant or block size.
    #[error("the space is already stored with tenant {tenant} and blocks of {block_bytes} bytes")]
    SpaceMismatch {
        /// The tenant that the space is registered with.
        tenant: u32,
        /// The block size that the space is registered with, in bytes.
        block_bytes: u32,
    },
    /// The block is durable and the space holds cache blocks, or the reverse.
    #[error("the space already holds blocks of another storage class")]
    SpaceDurability,
    /// Too many spaces hold blocks.
    #[error("the flash store has reached its maximum number of spaces")]
    TooManySpaces,
    /// Too many cache blocks wait to be written.
    #[error("the flash write queue is full ({queued_bytes} of {bytes_max} bytes); try again later")]
    QueueFull {
        /// The bytes that are waiting to be written.
        queued_bytes: u64,
        /// The limit of the write queue in bytes.
        bytes_max: u64,
    },
    /// The index is full.
    #[error("the index is full; raise blocks_max (now {blocks_max}) or use larger blocks")]
    IndexFull {
        /// The most blocks that the index can hold.
        blocks_max: u64,
    },
    /// Durable blocks have filled their share.
    #[error(
        "durable blocks hold {used_bytes} of {limit_bytes} bytes; delete some, add flash or raise \
         durable_percent"
    )]
    DurableFull {
        /// The bytes that durable blocks occupy.
        used_bytes: u64,
        /// The most bytes that durable blocks may occupy.
        limit_bytes: u64,
    },
    /// The write budget is low, and the block has not been requested before.
    #[error("the flash write budget is exhausted, and the block has not been requested before")]
    NotAdmitted,
    /// The block is the last of its put, and the last blocks of this space are rarely read again.
    #[error("the block is the last of its put, and such blocks of this space are never read again")]
    NeverUsed,
    /// The tenant has reached its quota, and none of its blocks can be evicted.
    #[error(
        "the tenant has reached its quota of {limit_bytes} bytes, and none of its blocks can be \
         evicted"
    )]
    TenantFull {
        /// The tenant's quota in bytes.
        limit_bytes: u64,
    },
    /// The key has a tombstone with a newer stamp.
    #[error("the key was deleted by a later write")]
    Superseded,
    /// The disk is unresponsive.
    #[error("the disk is unresponsive; try again later")]
    Unresponsive,
    /// The store was disabled after a disk failure.
    #[error("the flash store is disabled after a write error; restart the node to verify it")]
    Failed,
    /// The store is being closed.
    #[error("the store is being closed")]
    Stopped,
}

/// The reason why a queued block or tombstone did not reach the requested durability.
#[derive(Debug, Error, Clone, Copy, PartialEq, Eq)]
pub enum AppendFailure {
    /// The disk refused the write.
    #[error("the disk write failed (errno {errno}); the block may or may not be stored")]
    Write {
        /// The error number that the disk reported.
        errno: i32,
    },
    /// The block was deleted before it was written.
    #[error("the block was deleted before it was written")]
    Deleted,
    /// The space was dropped before the block was written.
    #[error("the space was dropped before the block was written")]
    SpaceDropped,
    /// No segment could be freed.
    #[error("no segment could be freed for the block; delete blocks or enlarge the flash store")]
    NoSpace,
    /// The store was disabled after a disk failure.
    #[error("the disk has failed; the block may or may not be stored")]
    Failed,
    /// The store was closed before the write.
    #[error("the store was closed before the block was written")]
    Stopped,
}

/// Why a block was not read. `Gone`, `Io` and `Corrupt` count as misses.
#[derive(Debug, Error, Clone, Copy, PartialEq, Eq)]
pub enum ReadFailure {
    /// The block was deleted or evicted after it was looked up.
    #[error("the block was removed after it was looked up")]
    Gone,
    /// The disk could not read the block, so it was dropped.
    #[error("the disk read failed (errno {errno}); the block was dropped")]
    Io {
        /// The error number that the disk reported.
        errno: i32,
    },
    /// The block's bytes do not match its checksum, so it was dropped.
    #[error("the block failed its checksum and was dropped")]
    Corrupt,
    /// The read queue is full.
    #[error("the flash read queue is full ({reads_max} reads); try again later")]
    Busy {
        /// The most reads that the queue can hold.
        reads_max: u32,
    },
    /// The buffer is misaligned or too small.
    #[error("the read buffer must be page-aligned and hold {needed} bytes; it holds {found}")]
    BadBuffer {
        /// The buffer's size in bytes.
        found: usize,
        /// The size that the block needs, in bytes.
        needed: usize,
    },
    /// The store was closed before the read.
    #[error("the store was closed before the block was read")]
    Stopped,
}
