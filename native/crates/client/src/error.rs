use std::io;

/// The reason why a call was rejected. A failure of a single key is a status, never an error.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A setting is out of its range.
    #[error("{field} is {value}; it must be from {least} to {most}")]
    Config {
        /// The name of the setting.
        field: &'static str,
        /// The value that was given.
        value: u64,
        /// The smallest allowed value.
        least: u64,
        /// The largest allowed value.
        most: u64,
    },
    /// The client or the region has been closed.
    #[error("the {what} is closed; create a new one")]
    Closed {
        /// The kind of object that is closed: "client" or "region".
        what: &'static str,
    },
    /// The process was forked from the one that made the client.
    #[error(
        "process {child} cannot use a client that its parent {parent} created; \
         connect again after a fork"
    )]
    Forked {
        /// The id of the process that created the client.
        parent: u32,
        /// The id of the calling process.
        child: u32,
    },
    /// The segments do not fit their regions or the call.
    #[error(transparent)]
    Segments(#[from] SegmentsError),
    /// The call would exceed the limit on operations or bytes in flight.
    #[error(
        "cannot start the call: it needs {asked} more {what}, but {in_flight} of at most {limit} \
         are in flight; wait for earlier calls or use smaller batches"
    )]
    InFlight {
        /// The resource whose limit would be exceeded.
        what: &'static str,
        /// The amount that the call needs.
        asked: u64,
        /// The amount that is already in flight.
        in_flight: u64,
        /// The most that may be in flight.
        limit: u64,
    },
    /// The space was never bound on this client.
    #[error("space {0} is not open on this client; open the space first")]
    UnknownSpace(u32),
    /// The call has more keys than the limit.
    #[error("the call has {keys} keys, but the limit is {limit}; split the batch")]
    TooManyKeys {
        /// The number of keys in the call.
        keys: usize,
        /// The maximum number of keys.
        limit: usize,
    },
    /// The space's ticket requires write keys for puts, but a key has the wrong length for one.
    #[error("a put into this space takes write keys of 16 bytes, but a key has {found}")]
    WriteKey {
        /// The length of the key in bytes.
        found: usize,
    },
    /// The cluster map is inconsistent.
    #[error("the cluster map of epoch {epoch} is invalid: {what} is {found}, expected {expected}")]
    Map {
        /// The epoch of the map.
        epoch: u64,
        /// The part of the map that is invalid.
        what: &'static str,
        /// The value that the map has.
        found: i64,
        /// The expected value, or its limit.
        expected: i64,
    },
    /// A ticket of the wrong length.
    #[error("the ticket is invalid: it has {found} bytes, expected {expected}")]
    Ticket {
        /// The length of the given ticket in bytes.
        found: usize,
        /// The length of a valid ticket in bytes.
        expected: usize,
    },
    /// The operation has not ended.
    #[error("the operation has no result yet; wait for it to finish")]
    NotDone,
    /// A system call failed.
    #[error("the system call {call} failed: {source}")]
    System {
        /// The name of the system call.
        call: &'static str,
        /// The error that the system call returned.
        source: io::Error,
    },
}

/// The reason why [`crate::Segments`] are invalid, or unsuitable for a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SegmentsError {
    /// There are no planes, or a plane has no bytes.
    #[error("the segments are empty; pass at least one plane with at least one byte per block")]
    Empty,
    /// A block would be larger than the protocol allows.
    #[error("the segments describe blocks of {bytes} bytes, but the limit is {limit} bytes")]
    BlockTooLarge {
        /// The size of one block in bytes.
        bytes: u64,
        /// The maximum block size in bytes.
        limit: u64,
    },
    /// A run lies outside its region.
    #[error(
        "plane {plane} is out of bounds: index {index} reaches bytes [{begin}, {end}) of a region \
         of {nbytes} bytes"
    )]
    OutOfBounds {
        /// The index of the plane.
        plane: usize,
        /// The block index that is out of bounds.
        index: i64,
        /// The offset of the first byte that the block would access.
        begin: i128,
        /// The offset just past the last byte that the block would access.
        end: i128,
        /// The region's size.
        nbytes: usize,
    },
    /// The number of blocks differs from the number of keys.
    #[error("the call has {keys} keys but segments of {blocks} blocks; pass one block per key")]
    BlockCount {
        /// The number of keys in the call.
        keys: usize,
        /// The number of blocks in the segments.
        blocks: usize,
    },
    /// The block size of the segments differs from that of the space.
    #[error("space {space} has blocks of {expected} bytes, but the segments describe {found}")]
    BlockBytes {
        /// The number of the space.
        space: u32,
        /// The block size of the space in bytes.
        expected: u64,
        /// The block size of the segments in bytes.
        found: u64,
    },
    /// The blocks are in GPU memory, which the CPU cannot read for erasure coding.
    #[error("blocks in device memory cannot be erasure-coded; copy them through host memory")]
    StripedOnDevice,
    /// The blocks are in GPU memory, which the CPU cannot copy to.
    #[error("cannot copy into device memory; pass segments of host memory")]
    CopyToDevice,
    /// The source of a copy does not consist of whole blocks.
    #[error("the source has {bytes} bytes, which is no multiple of the block size {block_bytes}")]
    PartialBlock {
        /// The length of the source in bytes.
        bytes: usize,
        /// The block size of the segments in bytes.
        block_bytes: usize,
    },
    /// A copy would write blocks that the segments do not have.
    #[error("cannot copy {count} blocks from block {first} on into segments of {blocks} blocks")]
    BlockRange {
        /// The position of the first block to write.
        first: i64,
        /// The number of blocks in the source.
        count: usize,
        /// The number of blocks in the segments.
        blocks: usize,
    },
    /// A get or a copy would write into read-only memory.
    #[error("cannot write blocks to plane {plane}, which is read-only; pass a writable buffer")]
    ReadOnly {
        /// The index of the read-only plane.
        plane: usize,
    },
}
