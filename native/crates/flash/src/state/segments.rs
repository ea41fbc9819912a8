//! The life cycle of flash segments: `Free`, `Open`, `Closed`, `Reclaiming`, `Wiping`, and `Free`
//! again. Failed I/O leads to `Broken` or `Retired`.
//!
//! Invariants:
//! - Each segment that is opened gets a sequence number above all earlier ones.
//! - A segment becomes `Free` only without live pages and readers, and after its wipe is synced.
//! - The totals for each kind are the sums over the segments of that kind.

use std::collections::BTreeMap;

use super::of_kind;
use super::packing::{Packing, RECORD_BYTES};
use crate::layout::{ENTRY_BYTES, Entry, Geometry, PAGE_BYTES, SegmentKind};

/// When no write is waiting, a durable segment is reclaimed only if that frees this percentage of
/// it. A lower value could match the unused end of a newly filled segment, which would then be
/// reclaimed again at once.
const GAIN_PERCENT_MIN: u64 = 30;

/// Tombstones that are kept only to tell other nodes of a delete may fill 1/N of a segment.
const REMEMBERED_PART: u64 = 16;

/// Which durable segments are worth cleaning (reclaiming). Each variant includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cleaning {
    /// Segments that are largely dead or unwritten, such as the one that each restart closes early.
    Sparse,
    /// Segments that are at least 1% obsolete. Reclaiming several adds up their small gains.
    Dead,
    /// Segments whose cleaning makes room for a waiting record with this many pages of payload.
    For { pages: u32 },
}

/// The stage of a segment's life cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentState {
    /// The segment is empty, and its zeroed head is synced.
    Free,
    /// The segment is being written to, or is waiting for its footer.
    Open,
    /// Complete, with a footer.
    Closed,
    /// The segment is read-only and has no footer, because a write to it failed.
    Broken,
    /// The segment's live blocks are being moved out.
    Reclaiming,
    /// The segment is empty, and its head is being zeroed.
    Wiping,
    /// The segment is out of use until the store is reopened.
    Retired,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct FlashSegment {
    /// The segment's position in the order of opening. It is meaningless for a free segment.
    pub(crate) sequence: u64,
    /// The segment's kind. It is meaningless for a free segment.
    pub(crate) kind: SegmentKind,
    pub(crate) state: SegmentState,
    /// The payload pages of the blocks that the index refers to.
    pub(crate) live_pages: u32,
    /// The bytes that the live blocks would take if they were rewritten, or 0 in a cache segment.
    footprint_bytes: u64,
    /// Pages of payloads that were written.
    pub(crate) payload_pages: u32,
    pub(crate) tombstones: u32,
    /// The number of tombstones that have a write id and that reclaim has not handled yet.
    pub(crate) deletions: u32,
    /// The number of reads from the segment that are in flight.
    pub(crate) readers: u32,
}

impl FlashSegment {
    fn empty(sequence: u64, kind: SegmentKind, state: SegmentState) -> Self {
        Self {
            sequence,
            kind,
            state,
            live_pages: 0,
            footprint_bytes: 0,
            payload_pages: 0,
            tombstones: 0,
            deletions: 0,
            readers: 0,
        }
    }

    /// Returns an upper bound on the bytes that cleaning this durable segment would rewrite.
    fn kept_bytes(&self) -> u64 {
        self.footprint_bytes + u64::from(self.tombstones) * RECORD_BYTES
    }
}

#[derive(Debug)]
pub(crate) struct FlashSegments {
    geometry: Geometry,
    packing: Packing,
    /// The capacity that the live durable blocks are charged, in bytes.
    durable_charge_bytes: u64,
    /// Tombstones in the segments of each kind.
    tombstones: [u64; 2],
    /// Segments of each kind that are being wiped.
    wiping: [u32; 2],
    list: Vec<FlashSegment>,
    free: Vec<u32>,
    sequence_next: u64,
    /// Entries of segments without a footer.
    entries: BTreeMap<u32, Vec<Entry>>,
    /// Live pages of each kind.
    live_pages: [u64; 2],
    /// The number of tombstones with a write id in the segments of each kind.
    deletions: [u64; 2],
    /// Segments of each kind that are not free.
    in_use: [u32; 2],
}

impl FlashSegments {
    pub(crate) fn new(geometry: Geometry, packing: Packing) -> Self {
        let free = FlashSegment::empty(0, SegmentKind::Cache, SegmentState::Free);
        let count = geometry.segments();
        Self {
            geometry,
            packing,
            durable_charge_bytes: 0,
            tombstones: [0; 2],
            wiping: [0; 2],
            list: vec![free; count as usize],
            // Segments are popped from the end, so the first segment is used first.
            free: (0..count).rev().collect(),
            sequence_next: 1,
            entries: BTreeMap::new(),
            live_pages: [0; 2],
            deletions: [0; 2],
            in_use: [0; 2],
        }
    }

    #[inline]
    pub(crate) fn get(&self, segment: u32) -> &FlashSegment {
        &self.list[segment as usize]
    }

    /// Returns a segment for modification. Use [`FlashSegments::set_state`] to change its state.
    pub(crate) fn get_mut(&mut self, segment: u32) -> &mut FlashSegment {
        &mut self.list[segment as usize]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &FlashSegment)> {
        (0..).zip(&self.list)
    }

    pub(crate) fn free_count(&self) -> u32 {
        self.free.len() as u32
    }

    pub(crate) fn in_use(&self, kind: SegmentKind) -> u32 {
        self.in_use[of_kind(kind)]
    }

    /// Returns the mean pages of blocks in a closed cache segment, dead ones included.
    pub(crate) fn cache_payload_pages_mean(&self) -> u64 {
        let all = self.iter().map(|(_, segment)| segment);
        let closed =
            all.filter(|it| it.kind == SegmentKind::Cache && it.state == SegmentState::Closed);
        let add =
            |(pages, count), it: &FlashSegment| (pages + u64::from(it.payload_pages), count + 1);
        let (pages, count) = closed.fold((0, 0), add);
        pages / u64::max(count, 1)
    }

    pub(crate) fn live_pages(&self, kind: SegmentKind) -> u64 {
        self.live_pages[of_kind(kind)]
    }

    pub(super) fn packing(&self) -> &Packing {
        &self.packing
    }

    pub(super) fn durable_charge_bytes(&self) -> u64 {
        self.durable_charge_bytes
    }

    /// Tombstones in durable segments, obsolete ones included.
    pub(crate) fn durable_tombstones(&self) -> u64 {
        self.tombstones[of_kind(SegmentKind::Durable)]
    }

    pub(crate) fn sequence_next(&self) -> u64 {
        self.sequence_next
    }

    /// Whether a segment of a kind is about to be free.
    pub(crate) fn is_wiping(&self, kind: SegmentKind) -> bool {
        self.wiping[of_kind(kind)] > 0
    }

    pub(crate) fn wiping_count(&self) -> u32 {
        self.wiping.iter().sum()
    }

    /// Opens a free segment, unless only `reserve` free segments remain.
    pub(crate) fn open(&mut self, kind: SegmentKind, reserve: u32) -> Option<u32> {
        if self.free_count() <= reserve {
            return None;
        }
        let segment = self.free.pop()?;
        self.list[segment as usize] =
            FlashSegment::empty(self.sequence_next, kind, SegmentState::Open);
        self.sequence_next += 1;
        self.in_use[of_kind(kind)] += 1;
        Some(segment)
    }

    /// Registers a segment that recovery found in use.
    pub(crate) fn found(&mut self, segment: u32, kind: SegmentKind, sequence: u64) {
        self.free.retain(|&free| free != segment);
        self.adopt(segment, kind, sequence);
    }

    fn adopt(&mut self, segment: u32, kind: SegmentKind, sequence: u64) {
        self.list[segment as usize] = FlashSegment::empty(sequence, kind, SegmentState::Closed);
        self.in_use[of_kind(kind)] += 1;
        self.sequence_next = self.sequence_next.max(sequence + 1);
    }

    /// Registers many recovered segments in linear time.
    pub(crate) fn found_all(&mut self, found: &[(u32, SegmentKind, u64)]) {
        let mut used = vec![false; self.list.len()];
        for &(segment, kind, sequence) in found {
            used[segment as usize] = true;
            self.adopt(segment, kind, sequence);
        }
        self.free.retain(|&segment| !used[segment as usize]);
    }

    /// Changes the state of a segment that remains in use.
    pub(crate) fn set_state(&mut self, segment: u32, state: SegmentState) {
        debug_assert_ne!(state, SegmentState::Free);
        self.change_state(segment, state);
    }

    fn change_state(&mut self, segment: u32, state: SegmentState) {
        let changed = &mut self.list[segment as usize];
        let wiping = &mut self.wiping[of_kind(changed.kind)];
        *wiping -= u32::from(changed.state == SegmentState::Wiping);
        *wiping += u32::from(state == SegmentState::Wiping);
        changed.state = state;
    }

    /// Takes an unreadable segment out of use.
    pub(crate) fn retire_unread(&mut self, segment: u32) {
        self.found(segment, SegmentKind::Cache, 0);
        self.set_state(segment, SegmentState::Retired);
    }

    pub(crate) fn free(&mut self, segment: u32) {
        self.change_state(segment, SegmentState::Free);
        let freed = &self.list[segment as usize];
        debug_assert_eq!((freed.live_pages, freed.readers), (0, 0));
        self.tombstones[of_kind(freed.kind)] -= u64::from(freed.tombstones);
        self.deletions[of_kind(freed.kind)] -= u64::from(freed.deletions);
        self.in_use[of_kind(freed.kind)] -= 1;
        self.free.insert(0, segment);
    }

    /// Counts a block of `pages` pages at `page` as live, and returns its segment's kind.
    pub(crate) fn add_live(&mut self, page: u64, pages: u32) -> SegmentKind {
        let (segment, _) = self.geometry.split(page);
        let found = &mut self.list[segment as usize];
        found.live_pages += pages;
        self.live_pages[of_kind(found.kind)] += u64::from(pages);
        if found.kind == SegmentKind::Durable {
            found.footprint_bytes += self.packing.footprint_bytes(pages);
            self.durable_charge_bytes += self.packing.charge_bytes(pages);
        }
        found.kind
    }

    pub(crate) fn remove_live(&mut self, page: u64, pages: u32) -> SegmentKind {
        let (segment, _) = self.geometry.split(page);
        let found = &mut self.list[segment as usize];
        found.live_pages -= pages;
        self.live_pages[of_kind(found.kind)] -= u64::from(pages);
        if found.kind == SegmentKind::Durable {
            found.footprint_bytes -= self.packing.footprint_bytes(pages);
            self.durable_charge_bytes -= self.packing.charge_bytes(pages);
        }
        found.kind
    }

    /// Counts the tombstones among entries that were written to a segment.
    pub(crate) fn add_tombstones<'a>(
        &mut self,
        segment: u32,
        entries: impl Iterator<Item = &'a Entry>,
    ) {
        let found = &mut self.list[segment as usize];
        for entry in entries.filter(|entry| entry.is_tombstone()) {
            found.tombstones += 1;
            self.tombstones[of_kind(found.kind)] += 1;
            if entry.write_id != 0 {
                found.deletions += 1;
                self.deletions[of_kind(found.kind)] += 1;
            }
        }
    }

    /// Records that reclaim has reached one of the segment's tombstones with a write id. Returns
    /// whether to rewrite it: true if all such tombstones fit in `1/REMEMBERED_PART` of a segment.
    pub(crate) fn pass_deletion(&mut self, segment: u32) -> bool {
        let passed = &mut self.list[segment as usize];
        let left = &mut self.deletions[of_kind(passed.kind)];
        // The count is already zero if an earlier attempt to reclaim this segment was abandoned.
        if passed.deletions > 0 {
            passed.deletions -= 1;
            *left -= 1;
        }
        *left * ENTRY_BYTES as u64 <= self.geometry.segment_bytes() / REMEMBERED_PART
    }

    pub(crate) fn keep_entries(&mut self, segment: u32, entries: Vec<Entry>) {
        self.entries.insert(segment, entries);
    }

    pub(crate) fn take_entries(&mut self, segment: u32) -> Option<Vec<Entry>> {
        self.entries.remove(&segment)
    }

    /// Returns whether an older segment of the same kind, or an unreadable one, is still in use.
    /// Such a segment may hold a block that a tombstone in this segment hides.
    pub(crate) fn has_older(&self, segment: u32) -> bool {
        let this = self.get(segment);
        self.iter().any(|(_, other)| {
            other.state != SegmentState::Free
                && (other.kind == this.kind || other.sequence == 0)
                && other.sequence < this.sequence
        })
    }

    /// The oldest cache segment that may be reused.
    pub(crate) fn oldest_cache(&self) -> Option<u32> {
        self.iter()
            .filter(|&(number, segment)| {
                segment.kind == SegmentKind::Cache && self.is_complete(number, segment)
            })
            .min_by_key(|(_, segment)| segment.sequence)
            .map(|(number, _)| number)
    }

    /// Returns the durable segments that may be cleaned. A broken segment is not reused afterwards,
    /// so moving its blocks must not consume the last free segment.
    fn cleanable(&self) -> impl Iterator<Item = (u32, &FlashSegment)> {
        self.iter().filter(|&(number, segment)| {
            let comes_back = segment.state == SegmentState::Closed;
            segment.kind == SegmentKind::Durable
                && self.is_complete(number, segment)
                && (comes_back || segment.live_pages == 0 || self.free_count() > 1)
        })
    }

    /// Returns the oldest durable segment that may be cleaned, if it was opened before `sequence`.
    pub(crate) fn oldest_durable_before(&self, sequence: u64) -> Option<u32> {
        if sequence == 0 {
            return None;
        }
        self.cleanable()
            .filter(|(_, segment)| segment.sequence < sequence)
            .min_by_key(|(_, segment)| segment.sequence)
            .map(|(number, _)| number)
    }

    /// Returns the durable segment with the least to move, among those that are worth cleaning.
    pub(crate) fn emptiest_durable(&self, cleaning: Cleaning) -> Option<u32> {
        self.cleanable()
            .filter(|(_, segment)| self.is_worth_cleaning(segment, cleaning))
            .min_by_key(|(_, segment)| (segment.kept_bytes(), segment.sequence))
            .map(|(number, _)| number)
    }

    /// Returns whether cleaning a durable segment frees enough space for the given purpose.
    pub(crate) fn is_worth_cleaning(&self, segment: &FlashSegment, cleaning: Cleaning) -> bool {
        let usable_bytes = self.packing.usable_bytes;
        let gained_bytes = match segment.state {
            SegmentState::Broken if segment.live_pages > 0 => 0,
            _ => usable_bytes.saturating_sub(segment.kept_bytes()),
        };
        let is_sparse = gained_bytes * 100 >= usable_bytes * GAIN_PERCENT_MIN;
        let dead_pages = segment.payload_pages - segment.live_pages;
        let has_dead = dead_pages * 100 >= self.geometry.segment_pages();
        match cleaning {
            Cleaning::Sparse => is_sparse,
            Cleaning::Dead => is_sparse || has_dead,
            Cleaning::For { pages } => {
                // Add a page, because the record may need a batch head of its own.
                let needed_bytes = (u64::from(pages) + 1) * PAGE_BYTES as u64;
                is_sparse || has_dead || gained_bytes >= needed_bytes
            }
        }
    }

    /// Returns a durable segment that has neither live blocks nor tombstones.
    pub(crate) fn dead_durable(&self) -> Option<u32> {
        self.iter()
            .find(|&(number, segment)| {
                segment.kind == SegmentKind::Durable
                    && (segment.live_pages, segment.tombstones) == (0, 0)
                    && self.is_complete(number, segment)
            })
            .map(|(number, _)| number)
    }

    /// Returns whether a segment can be reclaimed: it is no longer written to, and its entries are
    /// available.
    fn is_complete(&self, number: u32, segment: &FlashSegment) -> bool {
        match segment.state {
            SegmentState::Closed => true,
            SegmentState::Broken => self.entries.contains_key(&number),
            _ => false,
        }
    }
}
