/// The id of a block; see `holdfast_wire::BlockId`.
pub type BlockId = [u8; 16];

/// Monotonic milliseconds. The engine reads no clock: the caller passes the time in.
pub type Millis = u64;

/// What the engine must know of a space to store its blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceSpec {
    /// Tenant's number; blocks of two tenants never share an extent.
    pub tenant: u32,
    /// Space's number, unique over all tenants.
    pub space: u32,
    /// Size of every block of the space, bytes.
    pub block_bytes: u32,
    /// Time to live, seconds; 0 for none.
    pub ttl_s: u32,
    /// A higher priority keeps blocks longer. Each step makes a block count as younger by half the
    /// time that it takes to replace all cached blocks of its tenant and size.
    pub priority: u8,
}

/// One block that a caller wants to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutKey {
    /// The block's id.
    pub id: BlockId,
    /// The block's position in its prefix, counted from 0. Higher positions are evicted first.
    pub position: u32,
}

/// Where a committed block lies in shared memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockLocation {
    /// The extent's number.
    pub extent: u32,
    /// The number of the extent's memory file, which changes when the file is replaced.
    pub view: u32,
    /// Where the block begins, bytes from the beginning of the extent.
    pub offset: u64,
    /// The block's size, bytes.
    pub block_bytes: u32,
    /// CRC-32C of the block's bytes.
    pub crc: u32,
    /// The id of the put that wrote the block.
    pub write_id: u32,
}

/// What is known of one stored block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockStat {
    /// CRC-32C of the block's bytes.
    pub crc: u32,
    /// The id of the put that wrote the block.
    pub write_id: u32,
    /// Logarithmic class of the position in the prefix, 0 to 15.
    pub position_class: u8,
    /// The block's use count, which saturates at 15.
    pub touches: u8,
    /// The block's age in milliseconds. Its resolution is 1/64 of the space's time to live, or one
    /// minute if the space has none.
    pub age_ms: u64,
    /// Whether the block is currently protected from eviction.
    pub pinned: bool,
}

/// One block returned by [`crate::Engine::list`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The number of the block's space.
    pub space: u32,
    /// The number of the block's tenant.
    pub tenant: u32,
    /// The block's size in bytes.
    pub block_bytes: u32,
    /// The CRC-32C of the block's bytes.
    pub crc: u32,
    /// The id of the put that wrote the block.
    pub write_id: u32,
    /// The block's position in its prefix, rounded down to a logarithmic bucket.
    pub position: u32,
    /// The milliseconds since the block's last use. The memory tier always reports 0.
    pub idle_ms: u64,
    /// The milliseconds until the block expires, or `None` if it never does.
    pub ttl_left_ms: Option<u64>,
}

/// Why a block can never be stored as asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedReason {
    /// The block has no bytes.
    Empty,
    /// The block is larger than an extent.
    TooLarge {
        /// The requested block size in bytes.
        block_bytes: u32,
        /// Size of an extent, bytes.
        extent_bytes: u64,
    },
    /// The tenant's limit is below the size of one block.
    Quota {
        /// The tenant's limit, bytes.
        limit_bytes: u64,
    },
    /// The space is already registered with a different tenant or block size.
    SpaceMismatch {
        /// The tenant that the space is registered with.
        tenant: u32,
        /// The block size that the space is registered with, in bytes.
        block_bytes: u32,
    },
    /// The node's table of spaces is full.
    TooManySpaces,
    /// The write would replace an existing block, and the writer lacks the permission for that.
    NotPermitted,
}

/// Counters and gauges of one engine. Counters only grow.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// The size of the arena in bytes.
    pub capacity_bytes: u64,
    /// Payload of committed and in-flight blocks, bytes, rounded up to their slots.
    pub used_bytes: u64,
    /// Committed blocks (expired ones count until they are swept).
    pub blocks: u64,
    /// Slots that are being written.
    pub blocks_in_flight: u64,
    /// The total number of arena extents.
    pub extents: u32,
    /// The number of arena extents that are not assigned to a tenant.
    pub extents_free: u32,
    /// Used bytes of each tenant, ascending by tenant.
    pub tenants: Vec<TenantStats>,
    /// Used bytes of each space that holds blocks, rounded up to their slots.
    pub spaces: Vec<SpaceUsage>,
    /// Keys found by get and locate.
    pub hits: u64,
    /// Keys not found by get and locate.
    pub misses: u64,
    /// Blocks committed.
    pub stored: u64,
    /// Blocks dropped to make room.
    pub evictions: u64,
    /// Blocks dropped because they expired.
    pub expired: u64,
    /// Blocks dropped because their bytes did not match their checksum.
    pub corrupt: u64,
    /// Blocks dropped by request (delete, drop of a space, group moved away).
    pub deleted: u64,
    /// Puts refused.
    pub refused: u64,
    /// The number of block writes that were answered with `Busy`.
    pub busy: u64,
    /// Reservations given up by the writer.
    pub aborted: u64,
    /// Extents that changed tenant or block size.
    pub extents_moved: u64,
    /// Timed pins ended early, because another tenant or block size needed their extent.
    pub pins_ended: u64,
    /// Blocks held by gets at this moment.
    pub pins: u64,
    /// Bytes under timed pins.
    pub pinned_bytes: u64,
    /// The bytes of bookkeeping memory: the index, records, pins and eviction state.
    pub index_bytes: u64,
}

/// What one space occupies in one tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceUsage {
    /// The space's tenant.
    pub tenant: u32,
    /// The space's number.
    pub space: u32,
    /// The bytes of the space's stored and in-flight blocks.
    pub used_bytes: u64,
}

/// One tenant's part of an engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantStats {
    /// Tenant's number.
    pub tenant: u32,
    /// The bytes of the tenant's committed and in-flight blocks, rounded up to their slots.
    pub used_bytes: u64,
    /// The total size of the arena extents that the tenant holds.
    pub extent_bytes: u64,
    /// The tenant's quota in bytes, if one is set.
    pub limit_bytes: Option<u64>,
    /// Bytes under timed pins.
    pub pinned_bytes: u64,
}

/// How and for how long blocks are pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinTerms {
    /// Whether this is a retention. A block can have one, and a plain pin as well.
    pub is_retention: bool,
    /// When the pin of this kind ends. A time in the past releases it.
    pub until: Millis,
}
