use holdfast_index::Slot;

use super::{State, TICKS_PER_RESIDENCE};
use crate::index::Record;
use crate::layout::{Entry, FLAG_DEEPEST, FLAG_REINSERTED, SegmentKind};

/// A block that is idle for this many ticks is always evicted. Reclaim visits each block at least
/// every `TICKS_PER_RESIDENCE` ticks, so it does that before the idle time wraps around at 64.
const IDLE_TICKS_MAX: f64 = 40.0;
/// Each step of priority keeps a block for this fraction of a residence time longer.
const PRIORITY_RESIDENCE: f64 = 0.5;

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
        if durable || (may_move && self.is_wanted(&record)) {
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

    /// Returns whether a cache block was used recently enough to be kept, given its priority.
    fn is_wanted(&self, record: &Record) -> bool {
        let priority = f64::from(self.index.space_of(record).priority);
        let residences =
            f64::from(self.config.reclaim.idle_percent) / 100.0 + PRIORITY_RESIDENCE * priority;
        let ticks = (residences * TICKS_PER_RESIDENCE)
            .round()
            .min(IDLE_TICKS_MAX);
        f64::from(record.place.idle_ticks(self.tick())) < ticks
    }
}
