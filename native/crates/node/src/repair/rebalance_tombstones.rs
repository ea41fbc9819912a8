//! Short-lived tombstones that keep a backfill from restoring deleted cache blocks.
//!
//! A delete goes to a block's owner and its previous owner. If it reaches the owner first, a
//! backfill could copy the block back. The owner therefore remembers each deleted id until the
//! delete's deadline, when the client has all responses or has timed out. It keeps the id longer
//! while a page of blocks that was listed before that deadline is still being copied.

use std::collections::HashMap;

use holdfast_wire::BlockId;
use parking_lot::Mutex;

/// The limit on remembered ids (about 20 MB). While it is exceeded, pulls discard all the blocks
/// they copy, which only causes cache misses.
const IDS_MAX: usize = 1 << 18;
/// The minimum table size at which expired ids are swept out.
const IDS_SWEPT_MIN: usize = 1 << 10;
/// The minimum time between sweeps of a full table, so that not every delete scans it.
const SWEEP_FULL_MS: u64 = 250;

/// The ids of deleted blocks whose deletes may not have reached all other nodes yet.
pub(crate) struct RebalanceTombstones {
    inner: Mutex<Inner>,
    ids_max: usize,
}

#[derive(Default)]
struct Inner {
    /// The deadline of each delete, by space and id.
    until_ms: HashMap<(u32, BlockId), u64>,
    /// The latest deadline among the deletes that did not fit into the table.
    lost_until_ms: u64,
    /// When the pages that are being copied were asked for.
    pages: Vec<u64>,
    /// The table size that triggers the next sweep.
    sweep_at: usize,
    /// The earliest time of the next sweep.
    sweep_ms: u64,
}

/// A page of blocks that is being copied from another node.
pub(crate) struct Page<'a> {
    rebalance_tombstones: &'a RebalanceTombstones,
    begun_ms: u64,
}

impl Default for RebalanceTombstones {
    fn default() -> Self {
        Self::with_capacity(IDS_MAX)
    }
}

impl RebalanceTombstones {
    fn with_capacity(ids_max: usize) -> Self {
        Self {
            inner: Mutex::default(),
            ids_max,
        }
    }

    /// Records a delete before the engine applies it, so that a concurrent copy either sees the
    /// tombstone or is already stored and gets deleted.
    pub(crate) fn note(&self, space: u32, ids: &[BlockId], until_ms: u64, now_ms: u64) {
        let mut inner = self.inner.lock();
        for id in ids {
            if inner.until_ms.len() >= inner.sweep_at.max(IDS_SWEPT_MIN).min(self.ids_max) {
                inner.sweep(now_ms, self.ids_max);
            }
            let has_capacity = inner.until_ms.len() < self.ids_max;
            if let Some(known) = inner.until_ms.get_mut(&(space, *id)) {
                *known = until_ms.max(*known);
            } else if has_capacity {
                inner.until_ms.insert((space, *id), until_ms);
            } else {
                inner.lost_until_ms = until_ms.max(inner.lost_until_ms);
            }
        }
    }

    /// Registers a page copy. Call it before the page is requested from the peer.
    pub(crate) fn begin_page(&self, now_ms: u64) -> Page<'_> {
        self.inner.lock().pages.push(now_ms);
        Page {
            rebalance_tombstones: self,
            begun_ms: now_ms,
        }
    }
}

impl Inner {
    fn has_forgotten(&self, begun_ms: u64) -> bool {
        self.lost_until_ms >= begun_ms
    }

    fn sweep(&mut self, now_ms: u64, ids_max: usize) {
        if now_ms < self.sweep_ms {
            return;
        }
        let oldest_ms = self.pages.iter().copied().fold(now_ms, u64::min);
        self.until_ms.retain(|_, until_ms| *until_ms >= oldest_ms);
        self.sweep_at = self.until_ms.len() * 2;
        if self.until_ms.len() >= ids_max {
            self.sweep_ms = now_ms + SWEEP_FULL_MS;
        }
        self.until_ms
            .shrink_to(self.sweep_at.max(IDS_SWEPT_MIN).min(ids_max));
    }
}

impl Page<'_> {
    /// Returns for each id whether a delete of it may have been in progress at any time since the
    /// page was requested.
    pub(crate) fn removed(&self, space: u32, ids: impl Iterator<Item = BlockId>) -> Vec<bool> {
        let inner = self.rebalance_tombstones.inner.lock();
        let lost = inner.has_forgotten(self.begun_ms);
        ids.map(|id| {
            let until_ms = inner.until_ms.get(&(space, id));
            lost || until_ms.is_some_and(|until_ms| *until_ms >= self.begun_ms)
        })
        .collect()
    }
}

impl Drop for Page<'_> {
    fn drop(&mut self) {
        let mut inner = self.rebalance_tombstones.inner.lock();
        if let Some(at) = inner.pages.iter().position(|ms| *ms == self.begun_ms) {
            inner.pages.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPACE: u32 = 4;

    fn id(number: u64) -> BlockId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&number.to_le_bytes());
        id
    }

    fn removed(page: &Page<'_>, number: u64) -> bool {
        page.removed(SPACE, std::iter::once(id(number))).remove(0)
    }

    #[test]
    fn a_page_sees_deletes_that_were_or_came_under_way() {
        let rebalance_tombstones = RebalanceTombstones::default();
        rebalance_tombstones.note(SPACE, &[id(1)], 99, 50);
        rebalance_tombstones.note(SPACE, &[id(2)], 100, 50);
        let page = rebalance_tombstones.begin_page(100);
        rebalance_tombstones.note(SPACE, &[id(3)], 120, 110);
        let all: Vec<_> = (1..5).map(|number| removed(&page, number)).collect();
        assert_eq!(all, [false, true, true, false]);
        assert_eq!(page.removed(5, std::iter::once(id(2))), [false]);
    }

    #[test]
    fn outdated_ids_go_unless_a_page_is_older() {
        let rebalance_tombstones = RebalanceTombstones::default();
        let page = rebalance_tombstones.begin_page(10);
        rebalance_tombstones.note(SPACE, &[id(0)], 20, 10);
        let ids: Vec<_> = (1..IDS_SWEPT_MIN as u64 * 8).map(id).collect();
        rebalance_tombstones.note(SPACE, &ids, 30, 25);
        assert!(removed(&page, 0));
        drop(page);
        rebalance_tombstones.note(SPACE, &ids, 1_000, 900);
        let more: Vec<_> = (0..IDS_SWEPT_MIN as u64 * 16)
            .map(|n| id(n << 32))
            .collect();
        rebalance_tombstones.note(SPACE, &more, 3_000, 2_000);
        let known = rebalance_tombstones.inner.lock().until_ms.len();
        assert_eq!(known, more.len(), "those of before are forgotten");
    }

    #[test]
    fn without_room_everything_counts_as_deleted_for_as_long() {
        let rebalance_tombstones = RebalanceTombstones::with_capacity(2);
        rebalance_tombstones.note(SPACE, &[id(1), id(2), id(3)], 50, 10);
        assert_eq!(rebalance_tombstones.inner.lock().until_ms.len(), 2);
        let page = rebalance_tombstones.begin_page(50);
        assert!(removed(&page, 9));
        drop(page);
        let page = rebalance_tombstones.begin_page(51);
        assert!(!removed(&page, 9));
        rebalance_tombstones.note(SPACE, &[id(4), id(5)], 400, 300);
        assert!(removed(&page, 4) && !removed(&page, 1));
    }
}
