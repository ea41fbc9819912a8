//! Frees one flash segment at a time: reads its footer, moves its live records, and wipes it.
//!
//! Invariants:
//! - A segment is wiped only when its moves have settled, and it has no live block and no reader.
//! - A live durable block is never dropped to free a segment. The segment is kept instead.
//! - A segment is also kept if it has a tombstone that is still needed and could not be moved.

use std::io;

use super::Log;
use super::flights::Flight;
use super::moving::Moving;
use super::victim::FREE_SEGMENTS_TARGET;
use crate::PageMemory;
use crate::disk::{Action, Span};
use crate::layout::{Entry, FooterTail, PAGE_BYTES, SegmentKind, decode_footer};
use crate::state::{Fate, GROUP_BYTES_MAX, Health, SegmentState, State, Target};

/// The number of pages that are read first for a footer, before its length is known.
pub(crate) const FOOTER_READ_PAGES: u32 = 8;
/// The most records that reclaim examines in one step.
const GROUP_ENTRIES_MAX: usize = 1024;
/// At most this percentage of reclaimed cache payload is rewritten, so that reclaim always frees
/// space.
const MOVED_PERCENT_MAX: u64 = 75;
/// The unused budget for moving cache blocks accumulates up to this many flash segments. That is
/// enough to move a whole segment, instead of keeping only a part of a prompt's prefix.
const MOVES_SAVED_SEGMENTS: u64 = 16;

/// A flash segment whose live blocks are being moved out. Only one is reclaimed at a time, so the
/// free segments in reserve always have room for its blocks.
pub(super) struct Reclaim {
    pub(super) segment: u32,
    pub(super) kind: SegmentKind,
    phase: Phase,
    /// Whether the segment has no footer.
    broken: bool,
    entries: Vec<Entry>,
    next: usize,
    pub(super) group: Vec<Moving>,
    /// The number of the group's reads that have not completed.
    pub(super) reading: usize,
    /// Whether the group's reads have yet to be started.
    pub(super) unread: bool,
    /// Moves that are queued or being written.
    pub(super) outstanding: usize,
    /// A durable block could not be read.
    pub(super) unreadable: bool,
    /// A block could not be moved.
    failed: bool,
    /// A tombstone could not be moved.
    failed_tombstone: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Footing,
    Moving,
    Draining,
}

impl Reclaim {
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
    /// Reports a write's outcome to the current reclaim, which ignores everything but moves.
    pub(super) fn settle_move(&mut self, target: Target, well: bool) {
        if let Some(reclaim) = &mut self.reclaim {
            reclaim.settled(target, well);
        }
    }

    /// Advances the current reclaim, or starts one when free segments run short.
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

    /// Returns whether the current reclaim can examine more records without waiting for I/O.
    pub(super) fn may_step(&self) -> bool {
        self.reclaim.as_ref().is_some_and(|reclaim| {
            reclaim.phase == Phase::Moving && reclaim.reading == 0 && reclaim.outstanding == 0
        })
    }

    /// Returns whether any segment could be reclaimed for the waiting records.
    pub(super) fn may_reclaim(&self, state: &State) -> bool {
        !state.stopping && self.choose(state).is_some()
    }

    fn start(&mut self, state: &mut State, segment: u32) {
        if state.segments.get(segment).kind == SegmentKind::Cache {
            // The spare segments of a backlog count as room, or each burst would break prompts.
            let others = state.segments.in_use(SegmentKind::Durable) + FREE_SEGMENTS_TARGET;
            state.rank_cache_blocks(self.geometry.segments().saturating_sub(others));
        }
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

    /// Handles a read of the footer, and reads again if the footer is longer than what was read.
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

    /// Stops reclaiming a partly unreadable durable segment until the store is reopened. Its
    /// readable blocks stay available, and the others may become readable after a restart.
    fn leave_alone(&mut self, state: &mut State, segment: u32) {
        state.segments.set_state(segment, SegmentState::Broken);
        self.reclaim = None;
    }

    /// Handles an unreadable footer. The blocks of a cache segment are dropped, and a durable
    /// segment is kept.
    fn without_footer(&mut self, state: &mut State, segment: u32) {
        if state.segments.get(segment).kind == SegmentKind::Durable {
            return self.leave_alone(state, segment);
        }
        state.forget_segment(segment, false);
        if let Some(reclaim) = &mut self.reclaim {
            reclaim.phase = Phase::Moving;
        }
    }

    /// Takes one step of the reclaim, and returns whether another can follow at once.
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
                // Examine only one group of records per turn, even if none of them moves, because
                // callers are waiting for the lock.
                self.begin_group(state);
                false
            }
            Phase::Draining | Phase::Footing => {
                self.drain(state);
                false
            }
        }
    }

    /// Abandons the current reclaim and restores the segment's state, so that it can be tried
    /// again.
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

    /// Decides which of the next records survive, and collects those into a group to be read.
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
                Fate::Gone => {
                    reclaim.next += 1;
                    continue;
                }
                Fate::MoveTombstone => None,
                Fate::Move(slot) => Some(slot),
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

    /// Wipes the segment once all moves are done and no read uses it.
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
            // Drop the cache blocks that could not be moved. In a durable segment, drop only
            // expired blocks.
            state.forget_segment(segment, durable);
        }
        let left = state.segments.get(segment).live_pages > 0;
        // If a tombstone could not be moved, the segment must be kept in two cases: an older
        // segment may hold the deleted block, or a durable key's current stamp is stored only here.
        // Otherwise nothing depends on the tombstone, and it can be dropped.
        let has_records = || {
            reclaim
                .entries
                .iter()
                .any(|it| state.records.depends_on(it))
        };
        let shows =
            reclaim.failed_tombstone && (state.segments.has_older(segment) || has_records());
        if left || shows {
            // Do not try to move durable blocks again until a segment has been freed.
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

    /// Handles the zeroing of a page of an empty segment. The footer's last page is zeroed before
    /// the head, so that a free segment with a damaged head cannot be recovered from its old
    /// footer.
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
