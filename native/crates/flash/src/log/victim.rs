//! The choice of the segment that is reclaimed next.

use super::Log;
use super::writer::{Stage, Writer};
use crate::layout::SegmentKind::{Cache, Durable};
use crate::state::{Cleaning, State, of_kind};

/// A segment is reclaimed when fewer than this many are free.
pub(super) const FREE_SEGMENTS_TARGET: u32 = 2;
/// The most extra segments that are kept free while writes are backlogged. They let writing
/// continue until a slow sync makes the reclaimed segments reusable.
const SPARE_SEGMENTS_MAX: u32 = 4;
/// The extra free segments take at most 1/N of the store, because they hold no cache blocks.
const SPARE_PART: u32 = 10;
/// The number of batches, queued or in flight, that count as a backlog.
const BACKLOG_BATCHES: u64 = 4;

/// A pass that reclaims every durable segment, oldest first, in order to drop obsolete tombstones.
/// A tombstone must stay while an older segment exists, and an old segment whose blocks are never
/// deleted would not be reclaimed otherwise.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// The pass must reclaim the segments with a sequence below this. It is 0 between passes.
    end_sequence: u64,
    /// The lowest count of obsolete tombstones since the last pass began, which estimates how many
    /// a pass cannot remove.
    left_tombstones: u64,
}

impl Log {
    pub(super) fn choose(&self, state: &State) -> Option<u32> {
        let segments = &state.segments;
        let (free, spares) = (segments.free_count(), self.spares_wanted(state));
        let short = free + (self.wiped.len() as u32) < FREE_SEGMENTS_TARGET
            || (spares > 0 && free + segments.wiping_count() < FREE_SEGMENTS_TARGET + spares);
        let cache = (short || state.index.is_short()).then(|| segments.oldest_cache());
        let cache = cache.flatten();
        let in_use = segments.in_use(Durable);
        let full = in_use + 1 + spares >= state.durable_segments_max();
        let is_due = short || full || self.rotation.end_sequence != 0;
        // Reclaiming a durable segment needs a free segment to move its blocks to.
        if in_use == 0 || !is_due || (cache.is_some() && segments.free_count() == 0) {
            return cache;
        }
        self.choose_durable(state, cache.is_some()).or(cache)
    }

    /// Returns how many free segments the write backlog needs beyond `FREE_SEGMENTS_TARGET`.
    fn spares_wanted(&self, state: &State) -> u32 {
        let backlog_bytes = BACKLOG_BATCHES * u64::from(state.config.batch_bytes_max);
        match state.queued_bytes.iter().sum::<u64>() >= backlog_bytes {
            true => SPARE_SEGMENTS_MAX.min(self.geometry.segments() / SPARE_PART),
            false => 0,
        }
    }

    /// Returns whether to start a sync just to free the wiped segments. That is unnecessary while
    /// writes continue and enough segments are free, because closing the open segment will sync.
    pub(super) fn wipes_want_sync(&self, state: &State) -> bool {
        let is_writing = self.writers.iter().any(|writer| writer.flying() > 0);
        let is_short = state.segments.free_count() < FREE_SEGMENTS_TARGET;
        let holds_up_durable = state.segments.is_wiping(Durable);
        !self.wiped.is_empty() && (!is_writing || is_short || holds_up_durable)
    }

    fn choose_durable(&self, state: &State, may_evict: bool) -> Option<u32> {
        let segments = &state.segments;
        if segments.is_wiping(Durable) {
            // The durable segment that was reclaimed last is not free yet.
            return None;
        }
        if self.cleaning_hopeless {
            return segments.dead_durable();
        }
        let (in_use, segments_max) = (segments.in_use(Durable), state.durable_segments_max());
        if in_use <= segments_max
            && let Some(oldest) = segments.oldest_durable_before(self.rotation.end_sequence)
        {
            return Some(oldest);
        }
        let cleaning = match self.blocked_pages(state) {
            // While durable blocks are below their share, evicting a cache segment makes room.
            Some(_) if may_evict && in_use < segments_max => Cleaning::Sparse,
            Some(pages) => Cleaning::For { pages },
            None if in_use > segments_max => Cleaning::Dead,
            None => Cleaning::Sparse,
        };
        segments.emptiest_durable(cleaning)
    }

    /// Returns the payload pages of the next durable record, if there is no room for it.
    fn blocked_pages(&self, state: &State) -> Option<u32> {
        let next = state.queues[of_kind(Durable)].front()?;
        let pages = next.entry.payload_pages();
        let open = self.open_writer(Durable);
        let fits = open.is_some_and(|at| self.writers[at].fits(&self.geometry, 1, pages));
        (!fits && !state.may_open_durable()).then_some(pages)
    }

    /// Returns whether new durable writes must wait because reclaim is using the open segment. The
    /// moved blocks need the room in it. Also, crash recovery assumes that only moved blocks are
    /// written to the last free segment.
    pub(super) fn holds_back_callers(&self, state: &State) -> bool {
        let segments = &state.segments;
        let is_cleaning = (self.reclaim.as_ref()).is_some_and(|it| it.kind == Durable);
        if segments.free_count() == 0 {
            return is_cleaning || segments.is_wiping(Durable);
        }
        is_cleaning && segments.in_use(Durable) > state.durable_segments_max()
    }

    /// Starts a [`Rotation`] when obsolete tombstones have grown by a quarter of `slack_records`,
    /// and ends one that has reclaimed all of its segments.
    pub(super) fn plan_rotation(&mut self, state: &State) {
        let segments = &state.segments;
        let current = state.records.tombstone_count();
        let obsolete = segments.durable_tombstones().saturating_sub(current);
        self.rotation.left_tombstones = self.rotation.left_tombstones.min(obsolete);
        let end_sequence = self.rotation.end_sequence;
        if end_sequence == 0 {
            if obsolete > self.rotation.left_tombstones + state.slack_records() / 4 {
                self.rotation = Rotation {
                    end_sequence: segments.sequence_next(),
                    left_tombstones: obsolete,
                };
                if let Some(at) = self.open_writer(Durable) {
                    self.writers[at].stage = Stage::Closing;
                }
            }
            return;
        }
        let is_closing = |writer: &Writer| {
            writer.kind == Durable && segments.get(writer.segment).sequence < end_sequence
        };
        if !self.writers.iter().any(is_closing)
            && segments.oldest_durable_before(end_sequence).is_none()
        {
            self.rotation.end_sequence = 0;
        }
    }

    /// Closes the open cache segment, so that it can be evicted, if nothing else can free a
    /// segment.
    pub(super) fn restore_reserve(&mut self, state: &State) {
        let segments = &state.segments;
        if segments.free_count() == 0
            && !segments.is_wiping(Durable)
            && !segments.is_wiping(Cache)
            && segments.oldest_cache().is_none()
            && let Some(at) = self.open_writer(Cache)
        {
            self.writers[at].stage = Stage::Closing;
        }
    }
}
