//! Carries retentions over a restart. The data node stores them in a file.

use std::time::Duration;

use holdfast_engine::{BlockId, Millis};

use super::table::pin;
use super::{Holder, millis_between};
use crate::TieredStore;

/// A saved block has its id, and then the milliseconds that it has left as a little-endian `u32`.
const RECORD_BYTES: usize = 20;
/// The blocks that are read from flash together, and how long that may take.
const READ_BLOCKS: usize = 8;
const READ_DEADLINE: Duration = Duration::from_secs(1);
/// The most such reads in one call.
const READS_MAX: usize = 16;

/// The tenant, the space, the holder's name, the milliseconds since the last change, the
/// milliseconds left of the record of a release, and the blocks' records.
pub type SavedRetention = (u32, u32, Vec<u8>, u32, u32, Vec<u8>);

impl TieredStore {
    /// Returns all retentions, with times relative to `now`.
    pub fn save_retentions(&self, now: Millis) -> Vec<SavedRetention> {
        let save = |holder: Holder| {
            let table = self.retentions.table.lock();
            let retention = table.retentions.get(&holder)?;
            let mut records = Vec::with_capacity(retention.blocks.len() * RECORD_BYTES);
            for (id, until) in &retention.blocks {
                records.extend_from_slice(id);
                records.extend_from_slice(&millis_between(now, *until).to_le_bytes());
            }
            let idle_ms = millis_between(retention.changed, now);
            let released_ms = millis_between(now, retention.released_until);
            Some((
                holder.tenant,
                holder.space,
                holder.name,
                idle_ms,
                released_ms,
                records,
            ))
        };
        self.holders().into_iter().filter_map(save).collect()
    }

    /// Lists the retentions that were saved `age_ms` ago. [`TieredStore::pin_restored`] pins them.
    pub fn restore_retentions(&self, mut saved: Vec<SavedRetention>, age_ms: u64, now: Millis) {
        let end = |left_ms: u32| (now + u64::from(left_ms)).saturating_sub(age_ms);
        saved.sort_by_key(|it| std::cmp::Reverse(it.3));
        for (tenant, space, name, idle_ms, released_ms, records) in saved {
            let (holder, mut ids) = (
                Holder {
                    tenant,
                    space,
                    name,
                },
                Vec::new(),
            );
            let changed = now.saturating_sub(age_ms + u64::from(idle_ms));
            self.retentions
                .table
                .lock()
                .change(&holder, changed, |table, retention| {
                    retention.released_until = if released_ms > 0 { end(released_ms) } else { 0 };
                    for &[id @ .., a, b, c, d] in records.as_chunks::<RECORD_BYTES>().0 {
                        table.list(space, retention, id, end(u32::from_le_bytes([a, b, c, d])));
                        ids.push(id);
                    }
                });
            self.retentions.awaited.lock().push((space, ids));
        }
    }

    /// Pins the restored blocks that the node has by now, on flash or rebuilt from other nodes,
    /// those of the latest retentions first. Returns true if it stopped early and has more to read.
    pub fn pin_restored(&self, now: Millis) -> bool {
        let mut awaited = self.retentions.awaited.lock();
        let mut reads_left = READS_MAX;
        for (space, ids) in awaited.iter_mut().rev() {
            let table = self.retentions.table.lock();
            ids.retain(|id| table.end_of(*space, *id).is_some_and(|end| end > now));
            drop(table);
            let mut is_stored = vec![false; ids.len()];
            self.exists(*space, ids, now, &mut is_stored);
            let mut is_stored = is_stored.into_iter();
            let stored = ids.extract_if(.., |_| is_stored.next() == Some(true));
            let stored: Vec<BlockId> = stored.take(reads_left * READ_BLOCKS).collect();
            for some in stored.chunks(READ_BLOCKS) {
                reads_left -= 1;
                if !self.read_and_pin(*space, some, now) {
                    // The disk is slow or memory is short, so the rest waits for the next call.
                    ids.extend(stored);
                    return false;
                }
            }
            if reads_left == 0 {
                return true;
            }
        }
        awaited.retain(|it| !it.1.is_empty());
        false
    }

    /// Returns whether all blocks could be read. One beyond the tenant's limit stays unpinned.
    fn read_and_pin(&self, space: u32, ids: &[BlockId], now: Millis) -> bool {
        let mut held = Vec::new();
        self.read(space, ids, now, READ_DEADLINE, &mut held);
        let table = self.retentions.table.lock();
        for id in ids {
            if let Some(end) = table.end_of(space, *id) {
                pin(self.memory(), space, *id, end, now);
            }
        }
        held.iter().all(Option::is_some)
    }
}
