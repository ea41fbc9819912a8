//! The capacity of a store for durable blocks.
//!
//! Each block is charged the space that it takes in a tightly packed flash segment, and the total
//! must stay below what the durable segments hold. Cleaning (reclaiming durable segments) can thus
//! make room for every admitted block, if mixed sizes pack no worse than a single size.

use holdfast_engine::SpaceSpec;

use super::packing::RECORD_BYTES;
use super::{RESERVE_SEGMENTS, State};
use crate::failures::AppendRefused;
use crate::layout::{PAGE_BYTES, SegmentKind};

/// The segments that durable blocks must leave for cache blocks and their tombstones.
const CACHE_SEGMENTS_MIN: u32 = 1;
/// Fewest durable segments of a store that takes durable blocks at all.
const DURABLE_SEGMENTS_MIN: u32 = 3;
/// The percentage of their segments that durable blocks may fill. The slack bounds how much
/// cleaning must rewrite in a full store.
const FILL_PERCENT: u64 = 91;
/// The percentage of the capacity that only repair and rebalancing may use.
const REPAIR_PERCENT: u64 = 3;
/// The block size that is assumed for reporting capacity while there are no durable blocks.
const NOMINAL_BLOCK_BYTES: u32 = 1 << 20;

impl State {
    /// Returns the number of flash segments that `durable_percent` amounts to.
    fn durable_share(&self) -> u32 {
        let percent = u64::from(self.config.durable_percent);
        if percent == 0 {
            return 0;
        }
        let share = u64::from(self.geometry.segments()) * percent / 100;
        (share as u32).max(DURABLE_SEGMENTS_MIN)
    }

    /// Returns the most durable segments, not counting the one that cleaning may borrow.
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

    /// Returns the limit on the total charge of durable blocks, in bytes.
    fn charge_bytes_max(&self, is_repair: bool) -> u64 {
        let usable_bytes = self.segments.packing().usable_bytes;
        let filled = u64::from(self.durable_share()) * usable_bytes * FILL_PERCENT / 100;
        let all_but_one = u64::from(self.durable_segments_max().saturating_sub(1)) * usable_bytes;
        let bytes = filled.min(all_but_one);
        let percent = if is_repair { 100 } else { 100 - REPAIR_PERCENT };
        // Tombstones may use half of the space that `FILL_PERCENT` leaves free. Each further
        // tombstone reduces the room for blocks until it is collected.
        let tombstones = (self.records.tombstone_count()).saturating_sub(self.slack_records() / 2);
        (bytes * percent / 100).saturating_sub(tombstones * RECORD_BYTES)
    }

    /// Returns roughly how many tombstones would fill the slack that blocks must leave free.
    pub(crate) fn slack_records(&self) -> u64 {
        let usable_bytes = self.segments.packing().usable_bytes;
        let share_bytes = u64::from(self.durable_share()) * usable_bytes;
        // `durable_share` can include reserved and cache segments. Tombstones cannot use those.
        let outside = u64::from(self.durable_share() - self.durable_segments_max()) * usable_bytes;
        let slack_bytes = (share_bytes * (100 - FILL_PERCENT) / 100).saturating_sub(outside);
        slack_bytes.max(usable_bytes) / RECORD_BYTES
    }

    /// Returns the pages and the charged bytes of the durable blocks that are live or queued.
    fn durable_used(&self) -> (u64, u64) {
        (
            self.segments.live_pages(SegmentKind::Durable) + self.durable_queued_pages,
            self.segments.durable_charge_bytes() + self.durable_queued_charge_bytes,
        )
    }

    /// Returns the capacity in bytes of whole pages, assuming that future blocks are sized like the
    /// stored ones.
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

    /// Checks that there is capacity for one more durable block of this size.
    ///
    /// The queue of durable blocks needs no size limit, because it holds only the callers' memory.
    /// On a data node, that memory is arena slots, which count against the tenant's quota until the
    /// sync. Refusing a block that has already arrived would only make the client send it again.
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

    /// Returns how many more durable blocks of a space callers may put, and the refusal that the
    /// next would get.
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
