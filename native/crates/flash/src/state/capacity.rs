//! How much durable data a store takes.
//!
//! Blocks are charged what they take in segments that are packed tightly, and the charges may add
//! up to less than the durable segments hold. Cleaning can therefore make room for every block that
//! was admitted, as long as blocks of different sizes pack no worse than blocks of one size.

use holdfast_engine::SpaceSpec;

use super::packing::RECORD_BYTES;
use super::{RESERVE_SEGMENTS, State};
use crate::failures::AppendRefused;
use crate::layout::{PAGE_BYTES, SegmentKind};

/// Segments that stay for cache blocks and their tombstones, however many durable blocks there are.
const CACHE_SEGMENTS_MIN: u32 = 1;
/// Fewest durable segments of a store that takes durable blocks at all.
const DURABLE_SEGMENTS_MIN: u32 = 3;
/// Part of their share of the segments that durable blocks may fill, percent. The rest bounds what
/// cleaning rewrites in a full store.
const FILL_PERCENT: u64 = 91;
/// Part of the capacity that only repair and rebalancing may use, percent.
const REPAIR_PERCENT: u64 = 3;
/// Block size for which a store without durable blocks states its capacity, bytes.
const NOMINAL_BLOCK_BYTES: u32 = 1 << 20;

impl State {
    /// Segments that `durable_percent` stands for.
    fn durable_share(&self) -> u32 {
        let percent = u64::from(self.config.durable_percent);
        if percent == 0 {
            return 0;
        }
        let share = u64::from(self.geometry.segments()) * percent / 100;
        (share as u32).max(DURABLE_SEGMENTS_MIN)
    }

    /// Durable segments that there may be, apart from one that cleaning writes to.
    pub(crate) fn durable_segments_max(&self) -> u32 {
        let others = RESERVE_SEGMENTS + CACHE_SEGMENTS_MIN;
        let available = self.geometry.segments().saturating_sub(others);
        self.durable_share().min(available)
    }

    /// Whether a caller's block or tombstone may begin a new durable segment.
    pub(crate) fn may_open_durable(&self) -> bool {
        self.segments.in_use(SegmentKind::Durable) < self.durable_segments_max()
            && self.segments.free_count() > RESERVE_SEGMENTS
    }

    /// What the charges of all durable blocks may add up to, bytes.
    fn charge_bytes_max(&self, is_repair: bool) -> u64 {
        let usable_bytes = self.segments.packing().usable_bytes;
        let filled = u64::from(self.durable_share()) * usable_bytes * FILL_PERCENT / 100;
        let all_but_one = u64::from(self.durable_segments_max().saturating_sub(1)) * usable_bytes;
        let bytes = filled.min(all_but_one);
        let percent = if is_repair { 100 } else { 100 - REPAIR_PERCENT };
        // Tombstones beyond their half of the slack take the room of blocks until they are
        // collected.
        let tombstones = (self.records.tombstone_count()).saturating_sub(self.slack_records() / 2);
        (bytes * percent / 100).saturating_sub(tombstones * RECORD_BYTES)
    }

    /// Tombstones that would fill the room which blocks must leave free, roughly.
    pub(crate) fn slack_records(&self) -> u64 {
        let usable_bytes = self.segments.packing().usable_bytes;
        let share_bytes = u64::from(self.durable_share()) * usable_bytes;
        // The reserve and the segment for cache blocks may be part of the share.
        let outside = u64::from(self.durable_share() - self.durable_segments_max()) * usable_bytes;
        let slack_bytes = (share_bytes * (100 - FILL_PERCENT) / 100).saturating_sub(outside);
        slack_bytes.max(usable_bytes) / RECORD_BYTES
    }

    /// Pages and charges of the durable blocks that are live or on their way.
    fn durable_used(&self) -> (u64, u64) {
        (
            self.segments.live_pages(SegmentKind::Durable) + self.durable_queued_pages,
            self.segments.durable_charge_bytes() + self.durable_queued_charge_bytes,
        )
    }

    /// Bytes of whole pages that durable blocks may take, if further ones have the sizes of those
    /// that are there.
    pub(crate) fn durable_limit_bytes(&self, is_repair: bool) -> u64 {
        let (pages, charge_bytes) = match self.durable_used() {
            (0, _) => {
                let block_bytes = NOMINAL_BLOCK_BYTES.min(self.config.block_bytes_max());
                let pages = self.config.stored_pages(block_bytes);
                (pages.into(), self.segments.packing().charge_bytes(pages))
            }
            used => used,
        };
        let scaled = u128::from(self.charge_bytes_max(is_repair)) * u128::from(pages);
        (scaled / u128::from(charge_bytes)) as u64 * PAGE_BYTES as u64
    }

    /// Whether the capacity has room for one more durable block of this size.
    ///
    /// Nothing else bounds their queue. It holds no memory but that of its callers, who have all of
    /// a put's bytes when they come here: on a data node in slots of the arena, charged to a tenant
    /// from before the bytes were sent until they are synced. A refusal would have them sent again.
    pub(super) fn has_durable_capacity(
        &self,
        block_bytes: u32,
        is_repair: bool,
    ) -> Result<(), AppendRefused> {
        let (pages, charge_bytes) = self.durable_used();
        let needed = (self.segments.packing()).charge_bytes(self.config.stored_pages(block_bytes));
        if charge_bytes + needed > self.charge_bytes_max(is_repair) {
            return Err(AppendRefused::DurableFull {
                used_bytes: pages * PAGE_BYTES as u64,
                limit_bytes: self.durable_limit_bytes(is_repair),
            });
        }
        Ok(())
    }

    /// How many more durable blocks of a space callers may put, and what refuses the next one.
    pub(crate) fn durable_capacity(&self, spec: &SpaceSpec) -> (u64, AppendRefused) {
        if let Err(reason) = self.takes_blocks_of(spec.block_bytes) {
            return (0, reason);
        }
        let (pages, charge_bytes) = self.durable_used();
        let each =
            (self.segments.packing()).charge_bytes(self.config.stored_pages(spec.block_bytes));
        let full = AppendRefused::DurableFull {
            used_bytes: pages * PAGE_BYTES as u64,
            limit_bytes: self.durable_limit_bytes(false),
        };
        let blocks = self.charge_bytes_max(false).saturating_sub(charge_bytes) / each;
        let quota = self.durable_quota(spec).filter(|(left, _)| *left <= blocks);
        quota.unwrap_or((blocks, full))
    }
}
