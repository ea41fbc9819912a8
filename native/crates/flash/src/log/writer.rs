//! The writer of one open flash segment, with its batches that are not yet synced.
//!
//! Invariants:
//! - Every batch leaves room for the footer.
//! - Batches count as synced only in order, and a sync covers only writes that had completed when
//!   it began.
//! - The footer is written only after all batches are synced, and never to a `Broken` segment.

use std::collections::VecDeque;
use std::ops::Range;

use super::batch_memory::BatchMemory;
use crate::encryption::Encryption;
use crate::layout::{
    BATCH_ENTRIES_MAX, BatchHead, Entry, FooterTail, Geometry, PAGE_BYTES, SegmentHead,
    SegmentKind, StoreId, encode_batch, encode_footer,
};
use crate::state::Pending;
use crate::{PageMemory, disk::Span};

/// The stage of a segment that is being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// More batches may come.
    Open,
    /// The segment takes no more batches. Its footer is written once they are all synced.
    Closing,
    /// The footer is being written.
    Footing,
    /// A write failed, so nothing more is written to the segment.
    Broken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchStage {
    Flying,
    Written,
    Failed,
}

/// A batch that is not yet known to be on stable storage.
pub(super) struct Batch {
    pub(super) number: u32,
    pub(super) stage: BatchStage,
    /// The unfinished records: all of them during the write, and afterwards those that await a
    /// sync.
    pub(super) items: Vec<Pending>,
    /// The batch's range in the writer's `entries`.
    entries: Range<usize>,
    /// The batch's first page within the segment.
    start: u32,
    /// The buffers of the write, which must live until it completes.
    pub(super) memory: Option<BatchMemory>,
}

pub(super) struct Writer {
    pub(super) segment: u32,
    pub(super) kind: SegmentKind,
    pub(super) stage: Stage,
    head: SegmentHead,
    page_next: u32,
    entries: Vec<Entry>,
    pub(super) batches: VecDeque<Batch>,
    batch_next: u32,
    /// The number of leading batches that are synced.
    synced: u32,
}

impl Writer {
    pub(super) fn new(segment: u32, head: SegmentHead) -> Self {
        Self {
            segment,
            kind: head.kind,
            stage: Stage::Open,
            head,
            page_next: 1,
            entries: Vec::new(),
            batches: VecDeque::new(),
            batch_next: 0,
            synced: 0,
        }
    }

    /// Returns whether a batch with these entries and payload pages fits before the footer.
    pub(super) fn fits(&self, geometry: &Geometry, entries: usize, payload_pages: u32) -> bool {
        let footer = FooterTail::footer_pages(self.entries.len() + entries);
        let batch = BatchHead::head_pages(entries) + payload_pages;
        entries <= BATCH_ENTRIES_MAX && self.page_next + batch + footer <= geometry.segment_pages()
    }

    /// Returns the pages of the next batch's write. The first batch includes the segment's head.
    pub(super) fn write_pages(&self, entries: usize, payload_pages: u32) -> u32 {
        BatchHead::head_pages(entries) + payload_pages + u32::from(self.batch_next == 0)
    }

    pub(super) fn flying(&self) -> usize {
        let flying = |batch: &&Batch| batch.stage == BatchStage::Flying;
        self.batches.iter().filter(flying).count()
    }

    /// Assigns pages to the items, which must fit, and forms a batch. Returns its number and its
    /// size in pages.
    pub(super) fn begin(&mut self, mut items: Vec<Pending>) -> (u32, u32) {
        let start = self.page_next;
        let mut page = start + BatchHead::head_pages(items.len());
        for item in &mut items {
            item.entry.page = page;
            page += item.entry.payload_pages();
        }
        let entries_start = self.entries.len();
        self.entries.extend(items.iter().map(|item| item.entry));
        let number = self.batch_next;
        self.batches.push_back(Batch {
            number,
            stage: BatchStage::Flying,
            items,
            entries: entries_start..self.entries.len(),
            start,
            memory: None,
        });
        let pages = page - start + u32::from(number == 0);
        self.page_next = page;
        self.batch_next += 1;
        (number, pages)
    }

    /// Assembles a batch's buffers. Returns the spans to write and their first page within the
    /// segment. The first batch includes the segment's head. `sealed` replaces the payloads.
    pub(super) fn load(
        &mut self,
        store: StoreId,
        number: u32,
        encryption: &Encryption,
        sealed: Option<PageMemory>,
    ) -> Option<(Vec<Span>, u32)> {
        let (head, synced) = (self.head, self.synced);
        let page_next = self.page_next;
        let next = self
            .batches
            .iter()
            .find(|batch| batch.number == number + 1)
            .map_or(page_next, |batch| batch.start);
        let entries = self.batch(number)?.entries.clone();
        let mut entries: Vec<Entry> = self.entries[entries].to_vec();
        encryption.toggle_mask(head.salt, &mut entries);
        let batch = self.batch(number)?;
        let batch_head = BatchHead {
            store,
            sequence: head.sequence,
            salt: head.salt,
            number,
            entries: entries.len() as u32,
            pages: next - batch.start,
            synced,
        };
        let head_pages = BatchHead::head_pages(entries.len());
        let mut memory = PageMemory::new(head_pages as usize * PAGE_BYTES);
        encode_batch(&batch_head, &entries, &mut memory);
        let first = number == 0;
        let memory = BatchMemory::new(first.then_some(head), memory, &batch.items, sealed);
        let pieces = memory.pieces.clone();
        batch.memory = Some(memory);
        Some((pieces, if first { 0 } else { batch.start }))
    }

    pub(super) fn batch(&mut self, number: u32) -> Option<&mut Batch> {
        self.batches.iter_mut().find(|batch| batch.number == number)
    }

    /// Returns the number of leading batches that a sync would cover if it started now.
    pub(super) fn coverable(&self) -> u32 {
        let written = |batch: &&Batch| batch.stage == BatchStage::Written;
        self.synced + self.batches.iter().take_while(written).count() as u32
    }

    /// Returns whether a sync that starts now would complete a record, or allow the footer to be
    /// written.
    pub(super) fn wants_sync(&self) -> bool {
        let written = |batch: &&Batch| batch.stage == BatchStage::Written;
        let mut covered = self.batches.iter().take_while(written);
        let closing = self.stage == Stage::Closing && self.flying() == 0;
        (closing && !self.batches.is_empty()) || covered.any(|batch| !batch.items.is_empty())
    }

    /// Returns whether the segment has an operation in flight or due.
    pub(super) fn is_busy(&self) -> bool {
        self.flying() > 0 || self.wants_sync() || self.stage != Stage::Open
    }

    /// Marks the first `covered` batches as synced, and returns the records that waited for that.
    pub(super) fn synced(&mut self, covered: u32) -> Vec<Pending> {
        let mut items = Vec::new();
        while self.synced < covered {
            let Some(batch) = self.batches.pop_front() else {
                break;
            };
            debug_assert_eq!(batch.stage, BatchStage::Written);
            items.extend(batch.items);
            self.synced += 1;
        }
        items
    }

    /// Whether all batches are on stable storage and the footer may be written.
    pub(super) fn is_ready_for_footer(&self) -> bool {
        self.stage == Stage::Closing && self.batches.is_empty()
    }

    /// Returns the encoded footer and its first page within the segment.
    pub(super) fn footer(
        &self,
        geometry: &Geometry,
        closed_at: u64,
        encryption: &Encryption,
    ) -> (PageMemory, u32) {
        let pages = FooterTail::footer_pages(self.entries.len());
        let mut memory = PageMemory::new(pages as usize * PAGE_BYTES);
        let tail = FooterTail {
            store: self.head.store,
            sequence: self.head.sequence,
            salt: self.head.salt,
            kind: self.kind,
            entries: 0,
            closed_at,
            entries_crc: 0,
        };
        let mut entries = self.entries.clone();
        encryption.toggle_mask(self.head.salt, &mut entries);
        encode_footer(&tail, &entries, &mut memory);
        (memory, geometry.segment_pages() - pages)
    }

    /// Returns all entries, which must stay in memory if the footer could not be written.
    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    /// Returns a broken segment's failed records and its readable entries. Returns `None` while a
    /// write is in flight, or while a batch before the failed one awaits a sync.
    pub(super) fn take_broken(&mut self) -> Option<(Vec<Pending>, Vec<Entry>)> {
        if self.stage != Stage::Broken || self.flying() > 0 || self.wants_sync() {
            return None;
        }
        let first = self.batches.front().map(|batch| batch.entries.start);
        let mut entries = self.entries[..first.unwrap_or(self.entries.len())].to_vec();
        let mut items = Vec::new();
        for batch in self.batches.drain(..) {
            if batch.stage == BatchStage::Written {
                entries.extend_from_slice(&self.entries[batch.entries]);
            }
            items.extend(batch.items);
        }
        Some((items, entries))
    }
}
