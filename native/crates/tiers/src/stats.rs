use holdfast_flash::FlashStats;

use crate::flash_tier::FlashTier;

/// Counters and gauges of the flash below memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TierStats {
    /// The statistics of the flash store.
    pub flash: FlashStats,
    /// Blocks served from flash to requests. Reads for verification are not counted.
    pub hits: u64,
    /// Blocks whose ids wait in the write-back queue.
    pub write_back: u64,
    /// The bytes that are pinned in memory while they are written to flash.
    pub write_back_bytes: u64,
    /// Committed blocks that never reached flash, because they were evicted first, were refused, or
    /// overflowed the write-back queue.
    pub write_back_dropped: u64,
    /// Blocks that are being read.
    pub reads: u64,
}

impl TierStats {
    pub(crate) fn of(tier: &FlashTier) -> Self {
        let (write_back, write_back_bytes, write_back_dropped) = tier.write_back.gauges();
        Self {
            flash: tier.flash.stats(),
            hits: tier.hits(),
            write_back,
            write_back_bytes,
            write_back_dropped,
            reads: tier.reads_under_way() as u64,
        }
    }
}
