//! The counters and samples that are kept for the cache spaces of one tenant.

use foldhash::HashMap;

use super::reuse_sampler::ReuseSampler;

/// What was read and stored in one cache space since the node started.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpaceTraffic {
    /// The space's tenant.
    pub tenant: u32,
    /// The number of blocks that gets found, counting only those whose first owner is this node.
    pub read_blocks: u64,
    /// The number of blocks that were put, counting only those whose first owner is this node.
    pub stored_blocks: u64,
    /// The total size of the blocks that get requests found, in bytes.
    pub served_bytes: u64,
    /// The bytes that were read from flash for gets and prefetches.
    pub flash_bytes: u64,
}

/// One tenant's use of its cache spaces.
#[derive(Debug, Default)]
pub(crate) struct CacheUse {
    pub(super) sampler: ReuseSampler,
    pub(super) spaces: HashMap<u32, SpaceTraffic>,
    pub(super) passes: u64,
    pub(super) next_pass_ms: u64,
}
