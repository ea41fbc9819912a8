//! Paxos promises: the highest stamp of each key for which a write is expected.
//!
//! A promise lasts from a writer's probe until its write is acknowledged. After that, the record
//! has the stamp. Each space also has a *floor*: no stamp at or below it is promised. If a write
//! never arrives, its promise is removed and the floor is raised to its stamp. The table thus stays
//! small, and no promise is broken.

use std::collections::HashMap;

use holdfast_wire::{BlockId, ProbeEntry, Record, RecordKey, Stamp};
use parking_lot::Mutex;

/// The limit on open promises in all spaces: about 150 MB, or two calls of the largest size.
const PROMISES_MAX: usize = 1 << 21;
/// The limit on possibly outdated keys that are remembered until repair collects them.
const SUSPECTS_MAX: usize = 1 << 16;
/// The limit on the nodes whose missed writes are counted until the daemon collects the counts.
const ABSENT_NODES_MAX: usize = 1 << 12;

/// A promise whose write has not been acknowledged yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Promise {
    pub(crate) stamp: Stamp,
    /// The record that the probe's response reported to the writer.
    pub(crate) told: Record,
    /// The deadline of the writer's call, in monotonic milliseconds.
    expires_ms: u64,
}

#[derive(Default)]
struct SpacePromises {
    /// Only stamps above this one may be promised in the space.
    floor: Stamp,
    open: HashMap<BlockId, Promise>,
}

#[derive(Default)]
struct Table {
    spaces: HashMap<u32, SpacePromises>,
    /// Keys of which other nodes may have newer records.
    suspects: Vec<RecordKey>,
    /// The number of acknowledged writes that each node has missed, by node id.
    missed: HashMap<u64, u64>,
}

#[derive(Default)]
pub(crate) struct Promises(Mutex<Table>);

impl Table {
    /// If the table is full, drops all promises of the space with the most. Their writers retry.
    fn make_room(&mut self, wanted: usize) {
        let open = |space: &SpacePromises| space.open.len();
        if self.spaces.values().map(open).sum::<usize>() + wanted > PROMISES_MAX
            && let Some(space) = self.spaces.values_mut().max_by_key(|space| open(space))
        {
            let stamps = std::mem::take(&mut space.open)
                .into_values()
                .map(|it| it.stamp);
            space.floor = stamps.fold(space.floor, Stamp::max);
        }
    }

    fn suspect(&mut self, keys: impl Iterator<Item = RecordKey>) {
        let available = SUSPECTS_MAX - self.suspects.len();
        self.suspects.extend(keys.take(available));
    }
}

impl Promises {
    /// Promises `stamp` for each id that has only seen lower stamps. Returns the response entries
    /// and the highest conflicting stamp, or `None` if `records` returns `None`.
    ///
    /// The records are read under the lock that [`Promises::redeem`] takes, so a concurrent write
    /// either appears in them or is never acknowledged.
    pub(crate) fn grant(
        &self,
        (space, ids): (u32, &[BlockId]),
        (stamp, expires_ms): (Stamp, u64),
        records: impl FnOnce() -> Option<Vec<Record>>,
    ) -> Option<(Vec<ProbeEntry>, Stamp)> {
        let mut table = self.0.lock();
        let records = records()?;
        table.make_room(ids.len());
        let promises = table.spaces.entry(space).or_default();
        let mut highest = Stamp::ZERO;
        let grant = |(id, record): (&BlockId, Record)| {
            let promised = promises.open.get(id).map(|promise| promise.stamp);
            let seen = (record.stamp.max(promises.floor)).max(promised.unwrap_or_default());
            let is_granted = stamp > seen;
            if is_granted {
                let promise = Promise {
                    stamp,
                    told: record,
                    expires_ms,
                };
                promises.open.insert(*id, promise);
            } else {
                highest = highest.max(seen);
            }
            ProbeEntry { is_granted, record }
        };
        let entries = ids.iter().zip(records).map(grant).collect();
        Some((entries, highest))
    }

    /// The open promise of a key, if it is the one that a write names by its tag.
    pub(crate) fn find(&self, space: u32, id: &BlockId, tag: u32) -> Option<Promise> {
        let table = self.0.lock();
        let promise = table.spaces.get(&space)?.open.get(id)?;
        (promise.stamp.tag() == tag).then_some(*promise)
    }

    /// Removes the promise of a synced write, and returns its stamp. Returns `None` if a higher
    /// stamp was promised meanwhile. The caller must then not acknowledge the write.
    pub(crate) fn redeem(&self, space: u32, id: &BlockId, tag: u32) -> Option<Stamp> {
        let mut table = self.0.lock();
        let open = &mut table.spaces.get_mut(&space)?.open;
        open.get(id).filter(|promise| promise.stamp.tag() == tag)?;
        open.remove(id).map(|promise| promise.stamp)
    }

    /// Keeps the stamps of tombstones that are about to be forgotten from being promised again.
    pub(crate) fn raise_floors(&self, tombstones: &[(RecordKey, Stamp)]) {
        let mut table = self.0.lock();
        for (key, stamp) in tombstones {
            let floor = &mut table.spaces.entry(key.space).or_default().floor;
            *floor = (*floor).max(*stamp);
        }
    }

    /// Notes that other nodes may have newer records of these keys.
    pub(crate) fn suspect(&self, space: u32, ids: &[BlockId]) {
        let keys = ids.iter().map(|id| RecordKey::new(space, id));
        self.0.lock().suspect(keys);
    }

    /// Notes that another node has missed some writes, as a writer or a survey has found.
    pub(crate) fn note_missed(&self, node: u64, writes: usize) {
        let missed = &mut self.0.lock().missed;
        if missed.len() < ABSENT_NODES_MAX || missed.contains_key(&node) {
            *missed.entry(node).or_default() += writes as u64;
        }
    }

    pub(crate) fn take_missed(&self) -> HashMap<u64, u64> {
        std::mem::take(&mut self.0.lock().missed)
    }

    /// Removes the expired promises and returns their keys, which may have been written on other
    /// nodes only, together with the keys that were reported as outdated.
    pub(crate) fn take_suspects(&self, now_ms: u64) -> Vec<RecordKey> {
        let mut table = self.0.lock();
        let mut expired = Vec::new();
        for (space, promises) in &mut table.spaces {
            for (id, promise) in promises.open.extract_if(|_, it| it.expires_ms < now_ms) {
                promises.floor = promises.floor.max(promise.stamp);
                expired.push(RecordKey::new(*space, &id));
            }
            promises.open.shrink_to(2 * promises.open.len());
        }
        table.suspect(expired.into_iter());
        std::mem::take(&mut table.suspects)
    }

    pub(crate) fn drop_space(&self, space: u32) {
        self.0.lock().spaces.remove(&space);
    }
}
