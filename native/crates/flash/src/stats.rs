use holdfast_engine::SpaceUsage;

/// Counters and gauges of one store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FlashStats {
    /// The total size of all flash segments, in bytes.
    pub capacity_bytes: u64,
    /// The number of readable blocks. An expired block counts until it is noticed.
    pub blocks: u64,
    /// Segments that are free.
    pub segments_free: u32,
    /// The statistics of the cache segments.
    pub cache: KindStats,
    /// The statistics of the durable segments.
    pub durable: KindStats,
    /// The value of `durable.live_bytes` at which clients' puts are refused. Repair may add 3%
    /// more. The estimate assumes that new blocks are sized like the stored ones, or 1 MiB if there
    /// are none.
    pub durable_limit_bytes: u64,
    /// Tombstones of durable spaces that have not been collected.
    pub tombstones: u64,
    /// The number of tombstones at which deletes of absent keys are refused.
    pub tombstones_max: u64,
    /// The number of durable blocks that were dropped as unreadable, and not yet reported to
    /// repair.
    pub durable_damaged: u64,
    /// The largest block that the store takes, bytes.
    pub block_bytes_max: u64,
    /// Payload of appends that are queued or being written, bytes.
    pub queued_bytes: u64,
    /// Blocks and tombstones that wait to be written.
    pub queued: u64,
    /// The number of queued reads.
    pub reads_queued: u64,
    /// The bytes of memory that the index and the admission policy use.
    pub index_bytes: u64,
    /// The store was disabled after a disk failure, and writes nothing.
    pub failed: bool,
    /// The disk has failed so badly that the store neither reads nor writes.
    pub lost: bool,
    /// The disk is unresponsive. New reads and writes are refused until it responds.
    pub unresponsive: bool,
    /// The age of the oldest disk operation in flight, in microseconds.
    pub waiting_us: u64,
    /// Used bytes of each space that holds blocks, rounded up to pages.
    pub spaces: Vec<SpaceUsage>,
    /// Counters; they only grow.
    pub counters: Counters,
}

/// What one kind of segments holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KindStats {
    /// The size of the readable blocks in bytes, rounded up to pages.
    pub live_bytes: u64,
    /// Segments to which a write failed.
    pub segments_broken: u32,
}

/// Counters of one store; they only grow.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    /// Payload bytes written for callers.
    pub admitted_bytes: u64,
    /// Payload bytes written because their segment was reused.
    pub reinserted_bytes: u64,
    /// The bytes written for heads and entries, and to pad payloads to whole pages.
    pub padding_bytes: u64,
    /// Bytes of footers written.
    pub footer_bytes: u64,
    /// Blocks written because their segment was reused.
    pub reinserted: u64,
    /// Batches written.
    pub batches: u64,
    /// Tombstones written.
    pub tombstones: u64,
    /// Blocks dropped because their segment was reused.
    pub evicted: u64,
    /// Blocks dropped because they expired.
    pub expired: u64,
    /// Segments reused.
    pub reclaimed: u64,
    /// Reads that succeeded.
    pub reads: u64,
    /// Payload bytes of successful reads.
    pub read_bytes: u64,
    /// The number of syncs that were started.
    pub syncs: u64,
    /// Blocks and tombstones that were completed by a sync.
    pub synced: u64,
    /// The number of appends that were refused because the write queue was full.
    pub refused_queue: u64,
    /// The number of appends that were refused because the write budget was low.
    pub refused_admission: u64,
    /// The number of puts whose last block was refused, because such blocks are rarely read again.
    pub refused_deepest: u64,
    /// Reads that failed on the disk. Their blocks were dropped, except durable blocks that reclaim
    /// was moving.
    pub read_errors: u64,
    /// The number of reads that failed their checksum. Their blocks were dropped.
    pub corrupt: u64,
    /// The number of disk writes that failed.
    pub write_errors: u64,
    /// The number of syncs that failed.
    pub sync_errors: u64,
    /// The number of times that the disk became unresponsive.
    pub stalls: u64,
    /// The writes of batches and the syncs that the disk has ended.
    pub disk_writes: u64,
    /// The microseconds that they took together.
    pub disk_write_us: u64,
}
