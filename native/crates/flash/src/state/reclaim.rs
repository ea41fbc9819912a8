use holdfast_index::Slot;

use super::{State, TICKS_PER_RESIDENCE};
use crate::index::Record;
use crate::layout::{Entry, FLAG_DEEPEST, FLAG_REINSERTED, SegmentKind};

/// A priority keeps no block that is idle for this many ticks. Reclaim visits each block at least
/// every `TICKS_PER_RESIDENCE` ticks, so it sees that before the idle time wraps around at 64.
const IDLE_TICKS_MAX: f64 = 40.0;
/// A priority keeps an idle block for so many residence times, and the second number more for each
/// of its steps. A residence time is the time that it takes to write all cache segments once.
const PRIORITY_RESIDENCES: (f64, f64) = (0.8, 0.5);
/// The number of slots from which a reclaim estimates the order of last use, at least.
const SAMPLED_SLOTS: u32 = 2048;

/// The fate of a record whose segment is reclaimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The record is obsolete or evicted.
    Gone,
    /// The block of this slot is written again.
    Move(Slot),
    /// The tombstone is written again.
    MoveTombstone,
}

impl State {
    /// Decides the fate of a record in a reclaimed segment, and drops the block if it is not moved.
    /// `has_older` is the result of `FlashSegments::has_older`, which is too slow to call per
    /// record.
    pub(crate) fn fate(
        &mut self,
        segment: u32,
        entry: &Entry,
        may_move: bool,
        has_older: bool,
    ) -> Fate {
        if entry.is_tombstone() {
            return self.fate_of_tombstone(segment, entry, has_older);
        }
        let Some(slot) = self.live_slot(segment, entry) else {
            return Fate::Gone;
        };
        let record = *self.index.record(slot);
        if self.is_over(&record) {
            self.counters.expired += 1;
            self.forget(slot);
            return Fate::Gone;
        }
        let durable = self.segments.get(segment).kind == SegmentKind::Durable;
        if entry.flags & FLAG_REINSERTED == 0 {
            let deepest = entry.flags & FLAG_DEEPEST != 0;
            let space = self.index.spaces_mut().get_mut(record.place.space());
            space.reuse.ended(deepest, record.place.is_reused());
        }
        if durable || (may_move && self.is_wanted(slot, &record)) {
            return Fate::Move(slot);
        }
        self.counters.evicted += 1;
        self.forget(slot);
        Fate::Gone
    }

    /// Returns the block's slot if the index points at this entry, even in a dropped space.
    pub(crate) fn live_slot(&self, segment: u32, entry: &Entry) -> Option<Slot> {
        let page = self.geometry.page(segment, entry.page);
        let handles = self.index.spaces().handles_with_dropped(entry.space);
        handles
            .into_iter()
            .flatten()
            .filter_map(|space| self.index.find(space, &entry.id))
            .find(|&slot| self.index.record(slot).place.page() == Some(page))
    }

    /// Drops every block of a segment, or only the expired ones. This walks the whole index, so it
    /// works without the segment's entries.
    pub(crate) fn forget_segment(&mut self, segment: u32, only_over: bool) {
        for slot in 0..self.index.slots_used() {
            let record = *self.index.record(slot);
            let page = record.place.page().filter(|_| record.place.space() != 0);
            let there = page.is_some_and(|page| self.geometry.split(page).0 == segment);
            if there && (!only_over || self.is_over(&record)) {
                self.counters.evicted += 1;
                self.forget(slot);
            }
        }
    }

    /// The slot of the block that an entry names, written or being written.
    pub(crate) fn find(&self, entry: &Entry) -> Option<Slot> {
        self.slot_of(entry.space, &entry.id)
    }

    /// Decides whether to keep a tombstone. It is kept while it may hide an older record, or while
    /// other nodes may need to learn of the delete. It is dropped if the id was appended again,
    /// because a rewritten tombstone would hide the new record.
    fn fate_of_tombstone(&mut self, segment: u32, entry: &Entry, has_older: bool) -> Fate {
        let is_current = self.records.depends_on(entry);
        if entry.is_restamp() {
            return if is_current {
                Fate::MoveTombstone
            } else {
                Fate::Gone
            };
        }
        let is_told = entry.write_id != 0 && self.segments.pass_deletion(segment);
        if !is_told && !has_older && !is_current {
            return Fate::Gone;
        }
        match self.find(entry) {
            Some(slot) if self.index.record(slot).place.page().is_some() => Fate::Gone,
            _ => Fate::MoveTombstone,
        }
    }

    /// Finds the rank above which the cache blocks fill `kept_percent` of `segments`, before a cache
    /// segment is reclaimed. Flash thus keeps all that an exact LRU of that size would keep.
    pub(crate) fn rank_cache_blocks(&mut self, segments: u32) {
        let slots = self.index.slots_used();
        let step = (slots / SAMPLED_SLOTS).max(1);
        let sampled = |slot| {
            let record = self.index.record(slot);
            let is_cached = record.place.space() != 0
                && record.place.page().is_some()
                && self.index.space_of(record).kind == SegmentKind::Cache
                && !self.is_over(record);
            is_cached.then(|| (self.index.uses.rank(slot), self.pages_of_record(record)))
        };
        let mut sample: Vec<_> = (0..slots)
            .step_by(step as usize)
            .filter_map(sampled)
            .collect();
        sample.sort_unstable();
        let kept_percent = u64::from(self.config.reclaim.kept_percent);
        let room_pages = u64::from(segments) * self.segments.cache_payload_pages_mean();
        let kept_pages = room_pages * kept_percent / 100;
        let mut pages = 0;
        self.dropped_rank = sample.into_iter().rev().find_map(|(rank, own_pages)| {
            pages += u64::from(own_pages) * u64::from(step);
            (pages > kept_pages).then_some(rank)
        });
    }

    /// Returns whether a cache block was used recently enough to be kept, given its priority.
    fn is_wanted(&self, slot: Slot, record: &Record) -> bool {
        let priority = f64::from(self.index.space_of(record).priority);
        let residences = PRIORITY_RESIDENCES.0 + PRIORITY_RESIDENCES.1 * priority;
        let ticks = (residences * TICKS_PER_RESIDENCE)
            .round()
            .min(IDLE_TICKS_MAX);
        Some(self.index.uses.rank(slot)) > self.dropped_rank
            || (priority > 0.0 && f64::from(record.place.idle_ticks(self.tick())) < ticks)
    }
}
