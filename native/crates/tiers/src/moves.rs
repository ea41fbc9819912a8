//! The calls with which blocks move between nodes. None of them counts as a use on flash.

use std::time::{Duration, Instant};

use holdfast_engine::{BlockId, ListedBlock, Millis, PinnedBlock, SpaceSpec};

use crate::{Cold, TieredStore};

impl TieredStore {
    /// Works like [`TieredStore::get`] for blocks that another node copies. It records no use on
    /// flash, because copying a block must not delay the eviction of the replica that stays here.
    pub fn get_for_copy(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        out: &mut Vec<Option<PinnedBlock>>,
    ) -> Vec<Cold> {
        self.memory().get(space, ids, now, out);
        self.below(space, ids, now, false, |key| out[key].is_some())
    }

    /// Returns whether to copy a block from another node: it must be missing here, and not so old
    /// that its tenant's quota would evict it first.
    #[must_use]
    pub fn wants_copy(&self, spec: &SpaceSpec, id: &BlockId, idle_ms: u64, now: Millis) -> bool {
        let mut found = [false];
        self.exists(spec.space, &[*id], now, &mut found);
        let idle_ms_max = || {
            self.tier()
                .and_then(|it| it.flash.idle_ms_max(spec, it.time(now)))
        };
        !found[0] && idle_ms_max().is_none_or(|idle_ms_max| idle_ms <= idle_ms_max)
    }

    /// Waits up to `timeout` until the committed copies have been passed to flash. Without this
    /// backpressure, copies that outrun the disk would be evicted from memory unwritten.
    pub fn wait_for_copies(&self, timeout: Duration) {
        if let Some(tier) = self.tier() {
            tier.write_back.wait_for_copies(Instant::now() + timeout);
        }
    }

    /// Replaces the idle times and positions of blocks listed from memory with those on flash.
    pub(crate) fn add_last_uses(&self, listed: &mut [ListedBlock], now: Millis) {
        for block in listed {
            for cold in self.below(block.space, &[block.id], now, false, |_| false) {
                (block.idle_ms, block.position) = (cold.location.idle_ms, cold.location.position);
            }
        }
    }
}
