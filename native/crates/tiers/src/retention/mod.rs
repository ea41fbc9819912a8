//! Retentions: named sets of blocks that stay in memory for a time.
//!
//! `docs/decisions/0003-eviction.md` explains the design.

mod restart;
mod table;

use holdfast_engine::{BlockId, Millis, PinTerms};
use holdfast_wire::{KeyStatus, RetentionEntry};
use parking_lot::Mutex;

pub use restart::SavedRetention;
pub use table::Holder;
use table::{Retention, Table};

use crate::{Cold, TieredStore};

/// A page of a listing ends after so many retentions, or once they have so many blocks.
const PAGE_RETENTIONS: usize = 1024;
const PAGE_BLOCKS: usize = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct Retentions {
    table: Mutex<Table>,
    /// Spaces with blocks that were retained before a restart, and are not pinned again yet.
    awaited: Mutex<Vec<(u32, Vec<BlockId>)>>,
}

/// What a pin request asks for.
#[derive(Debug, Clone)]
pub struct PinOrder {
    /// The space of the blocks.
    pub space: u32,
    /// The holder of a retention, or `None` for a plain pin.
    pub holder: Option<Holder>,
    /// When the pins end. A time in the past releases them.
    pub until: Millis,
}

impl TieredStore {
    /// Pins the blocks that are in memory, and returns each one's status. It also returns the blocks
    /// that are only on flash. The caller fetches those, and then calls [`TieredStore::pin_fetched`].
    ///
    /// A retention pins only the blocks before the first one that is on flash, so that later blocks
    /// do not use up its limit. If it reaches the limit even so, nothing is to be fetched.
    pub fn pin(
        &self,
        order: &PinOrder,
        ids: &[BlockId],
        now: Millis,
    ) -> (Vec<KeyStatus>, Vec<Cold>) {
        let mut stored = vec![false; ids.len()];
        let mut cold = match order.until > now {
            true => self.touch(order.space, ids, now, &mut stored),
            false => Vec::new(),
        };
        let first_cold = cold.first().filter(|_| order.holder.is_some());
        let end = first_cold.map_or(ids.len(), |cold| cold.key as usize);
        let mut statuses = self.pin_fetched(order, &ids[..end], now);
        let mut postponed = KeyStatus::Busy;
        if statuses.contains(&KeyStatus::Full) {
            cold.clear();
            postponed = KeyStatus::Full;
        }
        let rest = stored[end..].iter();
        statuses.extend(rest.map(|&is_stored| {
            if is_stored {
                postponed
            } else {
                KeyStatus::Miss
            }
        }));
        (statuses, cold)
    }

    /// Pins or releases the blocks that are in memory. A retention beyond the limit is `Full`.
    pub fn pin_fetched(&self, order: &PinOrder, ids: &[BlockId], now: Millis) -> Vec<KeyStatus> {
        let (memory, until) = (self.memory(), order.until);
        let mut found = vec![false; ids.len()];
        let mut statuses = Vec::with_capacity(ids.len());
        let table = || self.retentions.table.lock();
        match &order.holder {
            Some(holder) if until > now => table().change(holder, now, |table, retention| {
                retention.released_until = 0;
                let retain =
                    |id: &BlockId| table.retain(memory, (holder, retention), (*id, until), now);
                statuses.extend(ids.iter().map(retain));
            }),
            Some(holder) => table().change(holder, now, |table, retention| {
                retention.released_until = 0;
                let own = ids
                    .iter()
                    .filter(|id| retention.blocks.remove(*id).is_some());
                table.unlist(memory, order.space, own.copied(), now);
                memory.exists(order.space, ids, now, &mut found);
            }),
            None => {
                let terms = PinTerms {
                    is_retention: false,
                    until,
                };
                memory.pin_for(order.space, ids, terms, now, &mut found);
            }
        }
        let rest = found[statuses.len()..].iter();
        statuses.extend(rest.map(|&is_found| {
            if is_found {
                KeyStatus::Hit
            } else {
                KeyStatus::Miss
            }
        }));
        statuses
    }

    /// Ends a holder's whole retention, and returns what it was.
    pub fn release_all(&self, holder: &Holder, now: Millis) -> RetentionEntry {
        let mut entry = RetentionEntry::default();
        self.retentions
            .table
            .lock()
            .change(holder, now, |table, retention| {
                entry = self.describe(holder, retention, now);
                retention.released_until = retention.until();
                let blocks = std::mem::take(&mut retention.blocks);
                table.unlist(self.memory(), holder.space, blocks.into_keys(), now);
            });
        entry
    }

    /// Returns a page of one space's retentions in order of name, starting at `first`, and whether
    /// more follow.
    pub fn retentions(&self, first: &Holder, now: Millis) -> (Vec<RetentionEntry>, bool) {
        let table = self.retentions.table.lock();
        let (mut page, mut blocks) = (Vec::new(), 0);
        let all = table.retentions.range(first..);
        for (holder, retention) in
            all.take_while(|it| (it.0.tenant, it.0.space) == (first.tenant, first.space))
        {
            if page.len() == PAGE_RETENTIONS || blocks >= PAGE_BLOCKS {
                return (page, true);
            }
            blocks += retention.blocks.len();
            page.push(self.describe(holder, retention, now));
        }
        (page, false)
    }

    /// Counts only the blocks that are really pinned: a delete or a lower quota also ends a pin.
    fn describe(&self, holder: &Holder, retention: &Retention, now: Millis) -> RetentionEntry {
        let running = retention.blocks.iter().filter(|it| *it.1 > now);
        let (ids, mut stats): (Vec<BlockId>, _) = (running.map(|it| *it.0).collect(), Vec::new());
        self.memory().stat(holder.space, &ids, now, &mut stats);
        RetentionEntry {
            name: holder.name.clone(),
            blocks: stats.iter().flatten().filter(|it| it.pinned).count() as u32,
            left_ms: millis_between(now, retention.until()),
            idle_ms: millis_between(retention.changed, now),
            is_released: retention.released_until != 0,
        }
    }

    /// Drops the retentions that have ended, and keeps the copies of the others young on flash,
    /// where a restart finds them. Returns a number that grows with every retain and release.
    pub fn sweep_retentions(&self, now: Millis) -> u64 {
        for holder in self.holders() {
            let mut table = self.retentions.table.lock();
            table.expire(self.memory(), &holder, now);
            if let Some((tier, retention)) = self.tier().zip(table.retentions.get(&holder)) {
                let ids: Vec<BlockId> = retention.blocks.keys().copied().collect();
                drop(table);
                tier.flash.note_use(holder.space, &ids, tier.time(now));
            }
        }
        self.retentions.table.lock().changes
    }

    /// Background work takes the lock for one holder at a time, because requests wait for it.
    fn holders(&self) -> Vec<Holder> {
        let table = self.retentions.table.lock();
        table.retentions.keys().cloned().collect()
    }
}

fn millis_between(earlier: Millis, later: Millis) -> u32 {
    u32::try_from(later.saturating_sub(earlier)).unwrap_or(u32::MAX)
}
