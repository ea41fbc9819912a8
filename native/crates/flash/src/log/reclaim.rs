use std::io;

use super::Log;
use super::flights::Flight;
use super::moving::Moving;
use crate::PageMemory;
use crate::disk::{Action, Span};
use crate::layout::{Entry, FooterTail, PAGE_BYTES, SegmentKind, decode_footer};
use crate::state::{GROUP_BYTES_MAX, Health, ReuseCounts, SegmentState, State, Target};

/// Pages of the first read of a footer.
pub(crate) const FOOTER_READ_PAGES: u32 = 8;
/// Records that are looked at for one group.
const GROUP_ENTRIES_MAX: usize = 1024;
/// Most of the cache blocks' payload that is written again, percent: reclaim must gain something.
const MOVED_PERCENT_MAX: u64 = 75;
/// Segments' worth of that which one segment after another may save up: a single one may be moved
/// whole, so that a prefix is not torn for the sake of the limit.
const MOVES_SAVED_SEGMENTS: u64 = 16;

/// A segment whose live blocks are moved out of it. One at a time, so that the reserve suffices.
pub(super) struct Reclaim {
    pub(super) segment: u32,
    pub(super) kind: SegmentKind,
    phase: Phase,
    /// Whether it has no footer.
    broken: bool,
    entries: Vec<Entry>,
    next: usize,
    pub(super) group: Vec<Moving>,
    /// Reads of the group that have not ended.
    pub(super) reading: usize,
    /// They have not begun.
    pub(super) unread: bool,
    /// Moves that are queued or being written.
    pub(super) outstanding: usize,
    /// A durable block could not be read.
    pub(super) unreadable: bool,
    /// A block could not be moved.
    failed: bool,
    /// A tombstone could not.
    failed_tombstone: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Footing,
    Moving,
    Draining,
}

impl Reclaim {
    /// Something that was moved has ended.
    fn settled(&mut self, target: Target, well: bool) {
        match target {
            Target::Moved(..) => self.failed |= !well,
            Target::MovedTombstone => self.failed_tombstone |= !well,
            Target::Block(_) | Target::Tombstone => return,
        }
        self.outstanding -= 1;
    }
}

impl Log {
    /// Something that may have been moved has ended.
    pub(super) fn settle_move(&mut self, target: Target, well: bool) {
        if let Some(reclaim) = &mut self.reclaim {
            reclaim.settled(target, well);
        }
    }

    /// Goes on with the segment that is reclaimed, or chooses one when free ones run short.
    pub(super) fn step_reclaim(&mut self, state: &mut State) {
        if self.reclaim.is_none() && !state.stopping {
            self.restore_reserve(state);
            self.plan_rotation(state);
            if let Some(segment) = self.choose(state) {
                self.start(state, segment);
            }
        }
        while self.step(state) {}
    }

    /// Whether the segment that is reclaimed has more records to look at, and nothing to wait for.
    pub(super) fn may_step(&self) -> bool {
        self.reclaim.as_ref().is_some_and(|reclaim| {
            reclaim.phase == Phase::Moving && reclaim.reading == 0 && reclaim.outstanding == 0
        })
    }

    /// Whether a segment could be reclaimed for what waits.
    pub(super) fn may_reclaim(&self, state: &State) -> bool {
        !state.stopping && self.choose(state).is_some()
    }

    fn start(&mut self, state: &mut State, segment: u32) {
        let entries = state.segments.take_entries(segment);
        let earned = u64::from(state.segments.get(segment).payload_pages) * MOVED_PERCENT_MAX / 100;
        let saved_max = u64::from(self.geometry.segment_pages()) * MOVES_SAVED_SEGMENTS;
        self.moves_saved_pages = (self.moves_saved_pages + earned).min(saved_max);
        state.segments.set_state(segment, SegmentState::Reclaiming);
        let broken = entries.is_some();
        self.reclaim = Some(Reclaim {
            segment,
            kind: state.segments.get(segment).kind,
            phase: if broken {
                Phase::Moving
            } else {
                Phase::Footing
            },
            broken,
            entries: entries.unwrap_or_default(),
            next: 0,
            group: Vec::new(),
            reading: 0,
            unread: false,
            outstanding: 0,
            unreadable: false,
            failed: false,
            failed_tombstone: false,
        });
        if !broken {
            self.read_footer(segment, FOOTER_READ_PAGES);
        }
    }

    fn read_footer(&mut self, segment: u32, pages: u32) {
        let mut memory = PageMemory::new(pages as usize * PAGE_BYTES);
        let into = Span::of_mut(&mut memory);
        let page = self.geometry.segment_pages() - pages;
        let offset = self.geometry.offset(segment, page);
        self.fly(Flight::Footing { memory }, Action::Read { offset, into });
    }

    /// A footer was read, or its first part.
    pub(super) fn end_footing(
        &mut self,
        state: &mut State,
        memory: PageMemory,
        result: &io::Result<()>,
    ) {
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };
        let segment = reclaim.segment;
        let sequence = state.segments.get(segment).sequence;
        let tail = FooterTail::decode(&memory, &self.geometry)
            .ok()
            .filter(|tail| {
                result.is_ok() && tail.sequence == sequence && tail.store == state.store
            });
        let pages = (memory.len() / PAGE_BYTES) as u32;
        if let Some(tail) = tail
            && tail.pages() > pages
        {
            self.read_footer(segment, tail.pages());
            return;
        }
        let entries = tail.and_then(|tail| decode_footer(&tail, &memory, &self.geometry).ok());
        if let Some((tail, mut entries)) = tail.zip(entries) {
            self.encryption.toggle_mask(tail.salt, &mut entries);
            reclaim.entries = entries;
            reclaim.phase = Phase::Moving;
        } else {
            state.counters.read_errors += 1;
            self.without_footer(state, segment);
        }
    }

    /// Leaves a durable segment that cannot be read whole alone until the next start: what can be
    /// read stays, and what cannot may be read then.
    fn leave_alone(&mut self, state: &mut State, segment: u32) {
        state.segments.set_state(segment, SegmentState::Broken);
        self.reclaim = None;
    }

    /// Nobody knows what lies in a segment: cache blocks are given up, durable ones stay.
    fn without_footer(&mut self, state: &mut State, segment: u32) {
        if state.segments.get(segment).kind == SegmentKind::Durable {
            return self.leave_alone(state, segment);
        }
        state.forget_segment(segment, false);
        if let Some(reclaim) = &mut self.reclaim {
            reclaim.phase = Phase::Moving;
        }
    }

    /// One step; whether there may be another at once.
    fn step(&mut self, state: &mut State) -> bool {
        let Some(reclaim) = &mut self.reclaim else {
            return false;
        };
        if reclaim.phase == Phase::Footing || reclaim.reading > 0 || reclaim.outstanding > 0 {
            return false;
        }
        let (segment, durable) = (reclaim.segment, reclaim.kind == SegmentKind::Durable);
        match reclaim.phase {
            Phase::Moving if reclaim.unreadable => {
                self.leave_alone(state, segment);
                false
            }
            Phase::Moving if reclaim.failed && durable => {
                self.stand_back(state);
                false
            }
            Phase::Moving if reclaim.next == reclaim.entries.len() => {
                reclaim.phase = Phase::Draining;
                true
            }
            Phase::Moving => {
                // One group at a time, also when nothing of it is moved: callers wait for the lock.
                self.begin_group(state);
                false
            }
            Phase::Draining | Phase::Footing => {
                self.drain(state);
                false
            }
        }
    }

    /// Leaves the segment as it is, to be tried again.
    fn stand_back(&mut self, state: &mut State) {
        if let Some(reclaim) = self.reclaim.take() {
            let back = if reclaim.broken {
                state
                    .segments
                    .keep_entries(reclaim.segment, reclaim.entries);
                SegmentState::Broken
            } else {
                SegmentState::Closed
            };
            state.segments.set_state(reclaim.segment, back);
        }
    }

    /// Decides about the next records; those that are moved are read next.
    fn begin_group(&mut self, state: &mut State) {
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };
        let segment = reclaim.segment;
        let end = reclaim.entries.len().min(reclaim.next + GROUP_ENTRIES_MAX);
        let has_older = state.segments.has_older(segment);
        let mut bytes = 0;
        while reclaim.next < end && bytes < GROUP_BYTES_MAX {
            let entry = reclaim.entries[reclaim.next];
            let pages = u64::from(entry.payload_pages());
            let may_move = self.moves_saved_pages >= pages;
            let slot = match state.fate(segment, &entry, may_move, has_older) {
                ReuseCounts::Gone => {
                    reclaim.next += 1;
                    continue;
                }
                ReuseCounts::MoveTombstone => None,
                ReuseCounts::Move(slot) => Some(slot),
            };
            reclaim.next += 1;
            self.moves_saved_pages = self.moves_saved_pages.saturating_sub(pages);
            bytes += pages * PAGE_BYTES as u64;
            reclaim.group.push(Moving::new(entry, slot));
        }
        reclaim.reading = reclaim.group.iter().filter(|it| it.is_block()).count();
        reclaim.unread = reclaim.reading > 0;
        self.move_group(state);
    }

    /// Nothing is left to move: empties the segment once nobody reads it.
    fn drain(&mut self, state: &mut State) {
        let Some(reclaim) = &self.reclaim else {
            return;
        };
        let (segment, broken) = (reclaim.segment, reclaim.broken);
        if state.segments.get(segment).readers > 0 {
            return;
        }
        let durable = state.segments.get(segment).kind == SegmentKind::Durable;
        if state.segments.get(segment).live_pages > 0 {
            // Cache blocks that could not be moved; durable ones only if their time is over.
            state.forget_segment(segment, durable);
        }
        let left = state.segments.get(segment).live_pages > 0;
        // Without an older segment there is nothing that a cache tombstone hides: it was to tell of
        // a delete, which is forgotten then. The stamp of a durable key must not be forgotten.
        let has_records = || {
            reclaim
                .entries
                .iter()
                .any(|it| state.records.depends_on(it))
        };
        let shows =
            reclaim.failed_tombstone && (state.segments.has_older(segment) || has_records());
        if left || shows {
            // Not to be tried again before something has changed.
            self.cleaning_hopeless |= left && durable;
            self.stand_back(state);
            return;
        }
        self.reclaim = None;
        if broken {
            state.segments.set_state(segment, SegmentState::Retired);
            return;
        }
        state.segments.set_state(segment, SegmentState::Wiping);
        let last = self.geometry.segment_pages() - 1;
        self.wipe(segment, last);
    }

    /// Writes zeros over a page of a segment that is empty.
    fn wipe(&mut self, segment: u32, page: u32) {
        let memory = PageMemory::new(PAGE_BYTES);
        let pieces = vec![Span::of(&memory)];
        let offset = self.geometry.offset(segment, page);
        self.fly(
            Flight::Wipe {
                segment,
                page,
                memory,
            },
            Action::Write { offset, pieces },
        );
    }

    /// A page of an empty segment was zeroed, or was not: first its last page, so that a free
    /// segment whose head rots is not taken for what it was before, then its head.
    pub(super) fn end_wipe(&mut self, state: &mut State, segment: u32, page: u32, well: bool) {
        if state.health != Health::Serving {
            return;
        }
        match (well, page) {
            (false, _) => state.segments.set_state(segment, SegmentState::Retired),
            (true, 0) => self.wiped.push(segment),
            (true, _) => self.wipe(segment, 0),
        }
    }
}
