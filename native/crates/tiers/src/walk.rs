//! Walks over all blocks, a bounded part at a time: first those in memory, then those on flash.

use std::time::Duration;

use holdfast_engine::{ListedBlock, Millis};
use holdfast_flash::Verified;

use crate::TieredStore;

/// The two highest bits of a cursor hold the phase of the walk.
const PART: u64 = 1 << 62;
/// The low bits of a flash cursor hold a record's number, and the bits above identify the process.
const RECORD_BITS: u32 = 32;

impl TieredStore {
    /// Appends up to `limit` live blocks of wanted groups, like [`holdfast_engine::Engine::list`].
    /// A block in both tiers is listed twice, because it may leave either during the walk. Cursors
    /// survive a restart.
    pub fn list(
        &self,
        cursor: u64,
        limit: usize,
        group_count: u32,
        wanted: &dyn Fn(u32) -> bool,
        now: Millis,
        out: &mut Vec<ListedBlock>,
    ) -> u64 {
        let (part, at) = (cursor / PART, cursor % PART);
        let Some(tier) = self.tier() else {
            let memory = self.memory();
            return memory.list(cursor, limit, group_count, wanted, now, out);
        };
        if part == 0 {
            let before = out.len();
            let next = self.memory().list(at, limit, group_count, wanted, now, out);
            self.add_last_uses(&mut out[before..], now);
            return if next == 0 { PART } else { next };
        }
        // A restart renumbers the records, so a cursor from another process restarts the walk over
        // flash.
        let is_own = at >> RECORD_BITS == tier.process;
        let from = if is_own { at as u32 } else { 0 };
        let now = tier.time(now);
        let flash = &tier.flash;
        match flash.list(from, limit, group_count, wanted, now, out) {
            0 => 0,
            next => PART | tier.process << RECORD_BITS | u64::from(next),
        }
    }

    /// Drops the blocks whose space and group `keep` rejects, like
    /// [`holdfast_engine::Engine::retain_groups`].
    ///
    /// Memory is walked before flash, so that no more of these blocks are written back, and again
    /// after flash, for the blocks that were read back in between.
    pub fn retain_groups(
        &self,
        cursor: u64,
        budget: usize,
        group_count: u32,
        keep: &dyn Fn(u32, u32) -> bool,
    ) -> u64 {
        let (part, at) = (cursor / PART, cursor % PART);
        let Some(tier) = self.tier() else {
            let memory = self.memory();
            return memory.retain_groups(cursor, budget, group_count, keep);
        };
        if part == 1 && !tier.flash.takes_deletes() {
            // Make no progress until the disk catches up, because each dropped block queues a
            // tombstone.
            return cursor;
        }
        let next = if part == 1 {
            let _order = tier.order.lock();
            let budget = u32::try_from(budget).unwrap_or(u32::MAX);
            let flash = &tier.flash;
            u64::from(flash.retain_groups(at as u32, budget, group_count, keep))
        } else {
            self.memory().retain_groups(at, budget, group_count, keep)
        };
        match (next, part) {
            (0, 2) => 0,
            (0, _) => (part + 1) * PART,
            (next, _) => (part * PART) | next,
        }
    }

    /// Reads blocks on flash and compares them with their checksums; see
    /// [`holdfast_flash::FlashStore::verify`]. `None` without flash.
    #[must_use]
    pub fn verify_flash(&self, from: u32, bytes_max: u64, deadline: Duration) -> Option<Verified> {
        let tier = self.tier()?;
        Some(tier.flash.verify(from, bytes_max, deadline))
    }
}
