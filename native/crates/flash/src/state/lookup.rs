use std::collections::HashSet;
use std::{iter, slice};

use holdfast_engine::{BlockId, Millis};
use holdfast_index::Slot;

use super::{DeleteEnd, End, Pending, SegmentState, State, Target, of_kind};
use crate::index::{AGE_UNIT_MS, SpaceHandle};
use crate::layout::{Entry, FLAG_TOMBSTONE, SegmentKind};
use crate::types::{DeleteDone, Location};

impl State {
    /// Replaces `out` with the location of each readable block. `touch` records a use of it.
    pub(crate) fn lookup(
        &mut self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        touch: bool,
        out: &mut Vec<Option<Location>>,
    ) {
        self.note(now);
        out.clear();
        out.resize(ids.len(), None);
        if self.is_readable()
            && let Some(handle) = self.index.spaces().handle(space)
        {
            self.locate_all(handle, ids, out);
        }
        if !touch {
            return;
        }
        let used = self.use_now();
        for location in out.iter().flatten() {
            self.index.touch(location.slot, used);
        }
        if self.admission.is_limited() {
            for (id, _) in ids.iter().zip(out).filter(|(_, found)| found.is_none()) {
                let hash = self.index.hash_of(id);
                self.admission.saw(hash);
            }
        }
    }

    fn locate_all(&mut self, space: SpaceHandle, ids: &[BlockId], out: &mut [Option<Location>]) {
        let mut over: Vec<Slot> = Vec::new();
        let (now, segments, geometry) = (self.now, &self.segments, self.geometry);
        let known = *self.index.spaces().get(space);
        self.index.find_all(space, ids, |index, number, slot| {
            let Some(slot) = slot else { return };
            let record = index.record(slot);
            let Some(page) = record.place.page() else {
                return;
            };
            if known.is_expired(record.place.birth(), now) {
                over.push(slot);
                return;
            }
            out[number] = Some(Location {
                id: record.id,
                spec: known.spec(),
                age_ms: known.age_ms(record.place.birth(), now),
                payload_bytes: known.block_bytes,
                crc: record.crc,
                write_id: record.write_id,
                position: index.uses.rank(slot).position(),
                idle_ms: index.uses.idle_ms(slot, now),
                page,
                sequence: segments.get(geometry.split(page).0).sequence,
                slot,
            });
        });
        over.sort_unstable();
        over.dedup();
        for slot in over {
            self.counters.expired += 1;
            self.forget(slot);
        }
    }

    /// Returns whether a location's segment has not been reclaimed since the lookup.
    pub(crate) fn lies_at(&self, location: &Location) -> bool {
        let segment = self.segments.get(self.geometry.split(location.page).0);
        let emptied = matches!(
            segment.state,
            SegmentState::Free | SegmentState::Wiping | SegmentState::Retired
        );
        !emptied && segment.sequence == location.sequence
    }

    /// Returns the current location of a block that reclaim may have moved, if it is still the same
    /// write.
    pub(crate) fn find_again(&self, location: &Location) -> Option<Location> {
        let moved = self.locate_slot(self.slot_of(location.spec.space, &location.id)?)?;
        let same = moved.write_id == location.write_id && moved.crc == location.crc;
        (same && self.lies_at(&moved)).then_some(moved)
    }

    pub(crate) fn note_use(&mut self, space: u32, ids: &[BlockId], now: Millis) {
        self.note(now);
        let Some(handle) = self.index.spaces().handle(space) else {
            return;
        };
        let used = self.use_now();
        self.index.find_all(handle, ids, |index, _, slot| {
            if let Some(slot) = slot {
                index.touch(slot, used);
            }
        });
    }

    /// Returns the slot of a block that is stored or being written.
    pub(crate) fn slot_of(&self, space: u32, id: &BlockId) -> Option<Slot> {
        self.index.find(self.index.spaces().handle(space)?, id)
    }

    pub(crate) fn holds(&self, space: u32, id: &BlockId, write_id: u32) -> bool {
        self.slot_of(space, id).is_some_and(|slot| {
            let record = self.index.record(slot);
            let same = record.write_id == write_id && record.place.page().is_some();
            same && !self.is_over(record)
        })
    }

    pub(crate) fn holds_durably(&self, space: u32, id: &BlockId) -> bool {
        let slot = self.slot_of(space, id);
        let page = slot.and_then(|slot| self.index.record(slot).place.page());
        page.is_some_and(|page| {
            let (segment, _) = self.geometry.split(page);
            self.segments.get(segment).kind == SegmentKind::Durable
        })
    }

    /// Returns the write id of each block, even while the disk is unresponsive or has failed.
    pub(crate) fn written_by(&self, space: u32, ids: &[BlockId]) -> Vec<Option<u32>> {
        let handle = self.index.spaces().handle(space);
        let find = |id| self.index.find(handle?, id);
        let found = ids.iter().map(find);
        found
            .map(|slot| slot.map(|slot| self.index.record(slot).write_id))
            .collect()
    }

    pub(crate) fn delete_writes(
        &mut self,
        space: u32,
        writes: &[(BlockId, u32)],
        out: &mut [bool],
    ) {
        out.fill(false);
        let ids: Vec<BlockId> = writes.iter().map(|(id, _)| *id).collect();
        let written = self.written_by(space, &ids);
        for (((id, write_id), written), there) in writes.iter().zip(written).zip(out) {
            if written == Some(*write_id) {
                self.delete(space, &[*id], &[], slice::from_mut(there), None);
            }
        }
    }

    /// Deletes blocks, queues their tombstones, and reports for each id whether it was stored.
    ///
    /// `named` holds the write id to record in each tombstone; 0 or a missing element means none.
    /// If `done` is given, even absent blocks of a known space get a tombstone, and `done` is
    /// called once all tombstones are synced. If there is no tombstone or the log has stopped, the
    /// function returns `done` without calling it.
    pub(crate) fn delete(
        &mut self,
        space: u32,
        ids: &[BlockId],
        named: &[u32],
        out: &mut [bool],
        mut done: Option<DeleteDone>,
    ) -> Option<DeleteDone> {
        out.fill(false);
        let handle = self.index.spaces().handle(space);
        let durable = done.is_some();
        let mut tombstones: Vec<Entry> = Vec::new();
        let named = named.iter().copied().chain(iter::repeat(0));
        for ((id, there), write_id) in ids.iter().zip(out).zip(named) {
            let hides = handle.is_some_and(|space| self.delete_one(space, id, durable, there));
            if hides || write_id != 0 {
                tombstones.push(self.tombstone(space, id, write_id));
            }
        }
        if self.has_ended() {
            return done;
        }
        // An unknown space has no block in a durable segment.
        let kind = handle.map_or(SegmentKind::Cache, |handle| {
            self.index.spaces().get(handle).kind
        });
        let count = tombstones.len();
        let all = done
            .take_if(|_| count > 0)
            .map(|done| DeleteEnd::new(count, done));
        for entry in tombstones {
            let end = all.clone().map_or(End::Nobody, End::Delete);
            self.queues[of_kind(kind)].push_back(Pending {
                entry,
                payload: None,
                target: Target::Tombstone,
                wants_sync: durable,
                end,
            });
        }
        done
    }

    fn has_segments_of(&self, space: SpaceHandle) -> bool {
        let kind = self.index.spaces().get(space).kind;
        self.segments.in_use(kind) > 0
    }

    /// Removes a block from the index, and returns whether it needs a tombstone.
    fn delete_one(
        &mut self,
        space: SpaceHandle,
        id: &BlockId,
        durable: bool,
        there: &mut bool,
    ) -> bool {
        let slot = self.index.find(space, id);
        match slot {
            Some(slot) if self.index.record(slot).place.page().is_some() => {
                *there = !self.is_over(self.index.record(slot));
                self.forget(slot);
            }
            Some(slot) => self.doom(slot),
            // A block that is not in the index can still be on disk, in a segment that is not yet
            // wiped or was unreadable. An earlier tombstone for it may also be unsynced.
            None => return durable || self.has_segments_of(space),
        }
        true
    }

    pub(super) fn tombstone(&self, space: u32, id: &BlockId, write_id: u32) -> Entry {
        Entry {
            id: *id,
            space,
            write_id,
            birth_s: (self.now / 1000) as u32,
            flags: FLAG_TOMBSTONE,
            ..Entry::default()
        }
    }

    /// The block in a slot, if there is one that can be read.
    pub(crate) fn locate_slot(&self, slot: Slot) -> Option<Location> {
        let record = self.index.record(slot);
        if record.place.space() == 0 || self.is_over(record) {
            return None;
        }
        let page = record.place.page()?;
        let space = self.index.space_of(record);
        Some(Location {
            id: record.id,
            spec: space.spec(),
            age_ms: space.age_ms(record.place.birth(), self.now),
            payload_bytes: space.block_bytes,
            crc: record.crc,
            write_id: record.write_id,
            position: self.index.uses.rank(slot).position(),
            idle_ms: self.index.uses.idle_ms(slot, self.now),
            page,
            sequence: self.segments.get(self.geometry.split(page).0).sequence,
            slot,
        })
    }

    /// Drops every space except those in `alive`, which are the spaces that the cluster still has.
    pub(crate) fn keep_spaces(&mut self, alive: &[u32]) {
        let alive: HashSet<u32> = alive.iter().copied().collect();
        (self.records).retain_tombstones(|key| alive.contains(&key.space));
        for number in self.index.spaces().numbers() {
            if !alive.contains(&number) {
                self.drop_space(number);
            }
        }
    }

    /// Makes a space unreachable, and requests a pass that frees its records.
    pub(crate) fn drop_space(&mut self, space: u32) {
        self.index.spaces_mut().drop_space(space);
        self.records.retain_tombstones(|key| key.space != space);
        self.note_unit(AGE_UNIT_MS);
        self.aging.hurry();
    }
}
