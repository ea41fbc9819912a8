use holdfast_index::Slot;

use super::Log;
use super::flights::Flight;
use super::writer::{Stage, Writer};
use crate::disk::{Action, Span};
use crate::failures::AppendFailure;
use crate::layout::{Entry, PAGE_BYTES, SegmentHead, SegmentKind};
use crate::state::{
    Cleaning, Pending, Queue, RESERVE_SEGMENTS, SegmentState, State, Target, of_kind,
};

/// The limit on durable batches in flight while one tenant's small writes compete with another's
/// large ones. A deeper queue at the drive would delay the small writes.
const CONTENDED_WRITES_MAX: u32 = 4;

impl Log {
    /// Builds batches from the queue whenever no write is in flight or a full batch is waiting.
    pub(super) fn build(&mut self, state: &mut State, kind: SegmentKind) {
        loop {
            self.discard_dead(state, kind);
            let queue = &state.queues[of_kind(kind)];
            if queue.is_empty() || self.must_wait(state, kind) {
                return;
            }
            let flying: usize = self.writers_of(kind).map(Writer::flying).sum();
            let full = queue.fills_batch(state.config.batch_pages_max());
            if flying > 0 && (!full || flying >= writes_max(state, kind) as usize) {
                return;
            }
            if !self.build_one(state, kind) {
                self.refuse_stuck(state, kind);
                return;
            }
            state.admit_writes(&mut self.let_go, &mut self.ended);
        }
    }

    /// Returns whether the next record must wait. A new durable write waits for reclaim. A moved
    /// tombstone waits to see if a newer record of its key is stored, because it would hide that.
    fn must_wait(&self, state: &State, kind: SegmentKind) -> bool {
        match state.queues[of_kind(kind)].moves.front() {
            Some(next) => newer_record(state, next).is_some() && self.is_flying(&next.entry),
            None => kind == SegmentKind::Durable && self.holds_back_callers(state),
        }
    }

    fn writers_of(&self, kind: SegmentKind) -> impl Iterator<Item = &Writer> {
        self.writers
            .iter()
            .filter(move |writer| writer.kind == kind)
    }

    pub(super) fn open_writer(&self, kind: SegmentKind) -> Option<usize> {
        let open = |writer: &Writer| writer.kind == kind && writer.stage == Stage::Open;
        self.writers.iter().position(open)
    }

    /// Starts one batch. Returns false if no segment has room for it.
    fn build_one(&mut self, state: &mut State, kind: SegmentKind) -> bool {
        let Some(at) = self.writer_for_first(state, kind) else {
            return false;
        };
        let items = self.take_items(state, kind, at);
        let payload_bytes = count(state, kind, &items);
        let writer = &mut self.writers[at];
        let (number, pages) = writer.begin(items);
        self.unloaded.push((writer.segment, number));
        if kind == SegmentKind::Cache {
            state.advance_clock(pages);
        }
        state.counters.padding_bytes += u64::from(pages) * PAGE_BYTES as u64 - payload_bytes;
        state.counters.batches += 1;
        true
    }

    /// Returns the open segment of this kind if the next record fits there, and otherwise opens a
    /// new one.
    fn writer_for_first(&mut self, state: &mut State, kind: SegmentKind) -> Option<usize> {
        let queue = &state.queues[of_kind(kind)];
        let moving = !queue.moves.is_empty();
        let pages = first(queue)?.entry.payload_pages();
        if let Some(at) = self.open_writer(kind) {
            if self.writers[at].fits(&self.geometry, 1, pages) {
                return Some(at);
            }
            if kind == SegmentKind::Durable
                && !moving
                && stays_open(&self.writers[at], state, pages)
            {
                return None;
            }
            self.writers[at].stage = Stage::Closing;
        }
        // Only records that reclaim moves may use a reserved segment, or exceed the durable limit
        // by one segment. That is temporary, because reclaim then frees their old segment.
        let durable_full = kind == SegmentKind::Durable
            && state.segments.in_use(kind) >= state.durable_segments_max();
        if durable_full && !moving {
            return None;
        }
        let reserve = if moving { 0 } else { RESERVE_SEGMENTS };
        let segment = state.segments.open(kind, reserve)?;
        let head = SegmentHead {
            store: state.store,
            sequence: state.segments.get(segment).sequence,
            salt: self.next_salt(),
            kind,
            opened_at: state.now / 1000,
        };
        self.writers.push(Writer::new(segment, head));
        Some(self.writers.len() - 1)
    }

    /// Returns a salt that no other use of a segment has.
    fn next_salt(&mut self) -> u64 {
        self.salt = self.salt.wrapping_add(1);
        self.salt
    }

    /// Takes as many queued records as fit in one batch, and always at least one.
    fn take_items(&mut self, state: &mut State, kind: SegmentKind, at: usize) -> Vec<Pending> {
        let pages_max = state.config.batch_pages_max();
        let mut items: Vec<Pending> = Vec::new();
        let mut pages = 0;
        loop {
            self.discard_dead(state, kind);
            if !items.is_empty() && self.must_wait(state, kind) {
                return items;
            }
            let queue = &mut state.queues[of_kind(kind)];
            let Some(next) = first(queue) else {
                return items;
            };
            let (writer, count) = (&self.writers[at], items.len() + 1);
            let more = next.entry.payload_pages();
            let fits = writer.fits(&self.geometry, count, pages + more);
            // Count the heads against the size limit too. Otherwise the write could exceed the
            // device's largest request, and the kernel would split it.
            let full = writer.write_pages(count, pages + more) > pages_max;
            if !items.is_empty() && (full || !fits) {
                return items;
            }
            let next = if queue.moves.is_empty() {
                queue.pop_front()
            } else {
                queue.moves.pop_front()
            };
            items.extend(next);
            pages += more;
        }
    }

    /// Discards the moves at the front of the queue that have become obsolete.
    fn discard_dead(&mut self, state: &mut State, kind: SegmentKind) {
        while let Some(next) = state.queues[of_kind(kind)].moves.front() {
            let target = next.target;
            let is_obsolete = match target {
                // The block was deleted after it was read.
                Target::Moved(slot, page) => !state.is_at(slot, page),
                // The key was appended again, and a tombstone written now would hide that too.
                _ => newer_record(state, next)
                    .is_some_and(|slot| state.index.record(slot).place.page().is_some()),
            };
            if !is_obsolete {
                return;
            }
            state.queues[of_kind(kind)].moves.pop_front();
            self.settle_move(target, true);
        }
    }

    fn is_flying(&self, entry: &Entry) -> bool {
        let same = |item: &Pending| item.entry.id == entry.id && item.entry.space == entry.space;
        let mut batches = self.writers.iter().flat_map(|writer| &writer.batches);
        batches.any(|batch| batch.items.iter().any(same))
    }

    /// Fails the waiting records if no operation in progress can make room for them.
    fn refuse_stuck(&mut self, state: &mut State, kind: SegmentKind) {
        let is_moving = self.reclaim.as_ref().is_some_and(|it| it.reading > 0);
        let is_writing = self.writers.iter().any(Writer::is_busy) || !self.unloaded.is_empty();
        if self.flights.has_other_than_reads() || is_moving || is_writing || !self.wiped.is_empty()
        {
            return;
        }
        let moves = std::mem::take(&mut state.queues[of_kind(kind)].moves);
        if !moves.is_empty() {
            // A failed move blocks only the reclaim of a durable segment. Cache blocks that cannot
            // be moved are simply evicted.
            self.cleaning_hopeless |= kind == SegmentKind::Durable;
            for pending in moves {
                self.settle_move(pending.target, false);
            }
            return;
        }
        if self.reclaim.is_none() && !self.may_reclaim(state) {
            let failure = AppendFailure::NoSpace;
            let (let_go, ended) = (&mut self.let_go, &mut self.ended);
            if kind == SegmentKind::Cache {
                state.fail_queued(kind, failure, let_go, ended);
            } else if let Some(next) = state.queues[of_kind(kind)].pop_front() {
                // Fail only this record, because later tombstones and smaller blocks may fit.
                state.fail_unwritten(next, kind, failure, let_go, ended);
            }
        }
    }

    /// Writes the footers of closing segments whose batches are all synced. This runs without the
    /// lock.
    pub(super) fn begin_footers(&mut self, closed_at: u64) {
        let geometry = self.geometry;
        let mut ready = Vec::new();
        for writer in &mut self.writers {
            if writer.is_ready_for_footer() {
                writer.stage = Stage::Footing;
                let (memory, page) = writer.footer(&geometry, closed_at, &self.encryption);
                ready.push((writer.segment, memory, page));
            }
        }
        for (segment, memory, page) in ready {
            let pieces = vec![Span::of(&memory)];
            let offset = geometry.offset(segment, page);
            self.fly(
                Flight::Footer { segment, memory },
                Action::Write { offset, pieces },
            );
        }
    }

    pub(super) fn end_footer(&mut self, state: &mut State, segment: u32, written: bool) {
        let Some(at) = self
            .writers
            .iter()
            .position(|writer| writer.segment == segment)
        else {
            return;
        };
        let writer = self.writers.remove(at);
        if written {
            state.segments.set_state(segment, SegmentState::Closed);
        } else {
            state.segments.keep_entries(segment, writer.into_entries());
            state.segments.set_state(segment, SegmentState::Broken);
        }
    }
}

/// Returns whether to keep a durable segment open although a new record of `pages` pages does not
/// fit in it. If no other segment can be opened, its remaining space is needed for moved blocks and
/// tombstones. It is closed anyway if reclaiming it would be worthwhile.
fn stays_open(writer: &Writer, state: &State, pages: u32) -> bool {
    let segments = &state.segments;
    let is_victim =
        segments.is_worth_cleaning(segments.get(writer.segment), Cleaning::For { pages });
    // A busy segment cannot be judged yet, because blocks in flight do not count as live.
    !state.may_open_durable() && (writer.is_busy() || !is_victim)
}

fn writes_max(state: &State, kind: SegmentKind) -> u32 {
    let configured = state.config.writes_in_flight_max;
    match kind == SegmentKind::Durable && state.write_contention.is_on(state.now) {
        true => configured.min(CONTENDED_WRITES_MAX),
        false => configured,
    }
}

/// Returns the slot of a block that was appended after the delete that `moved` records, if any.
fn newer_record(state: &State, moved: &Pending) -> Option<Slot> {
    let is_delete = moved.target == Target::MovedTombstone && !moved.entry.is_restamp();
    is_delete.then(|| state.find(&moved.entry))?
}

fn first(queue: &Queue) -> Option<&Pending> {
    queue.moves.front().or_else(|| queue.front())
}

/// Adds a batch to the counters, and returns its payload bytes.
fn count(state: &mut State, kind: SegmentKind, items: &[Pending]) -> u64 {
    let mut payload_bytes = 0;
    for item in items {
        let bytes = u64::from(item.entry.payload_bytes);
        payload_bytes += bytes;
        match item.target {
            Target::Block(_) => {
                state.counters.admitted_bytes += bytes;
            }
            Target::Moved(..) => {
                state.counters.reinserted += 1;
                state.counters.reinserted_bytes += bytes;
                if kind == SegmentKind::Cache {
                    state.admission.charge(item.entry.tenant, bytes);
                }
            }
            Target::Tombstone | Target::MovedTombstone => state.counters.tombstones += 1,
        }
    }
    payload_bytes
}
