use super::Used;
use super::disk_calls::read_all;
use crate::disk::Disk;
use crate::layout::{
    BATCH_ENTRIES_MAX, BatchHead, ENTRY_BYTES, Entry, Geometry, HEAD_BYTES, LayoutError,
    PAGE_BYTES, SegmentKind, StoreId, decode_batch, pages_of,
};
use crate::state::State;
use crate::{FlashError, PageMemory};

/// The number of pages that the scan reads at a time.
const WINDOW_PAGES: u32 = 1024;
/// The pages of payload that are verified at a time.
const CHECKSUMMED_PAGES: u32 = 4096;
/// Pages of the longest head of a batch.
const HEAD_PAGES_MAX: u32 = ((HEAD_BYTES + BATCH_ENTRIES_MAX * ENTRY_BYTES) / PAGE_BYTES) as u32;

/// The result of scanning a segment that has no footer.
pub(super) struct Scanned {
    /// The records that were written completely.
    pub(super) entries: Vec<Entry>,
    /// A read failed, so the segment may hold more records.
    pub(super) cut: bool,
}

/// Reads a segment's batches in order, and stops at the first one that does not continue the
/// sequence.
pub(super) fn scan(disk: &mut dyn Disk, state: &State, used: &Used) -> Result<Scanned, FlashError> {
    let (geometry, store) = (&state.geometry, state.store);
    let segment = used.segment;
    let mut window = Window::default();
    let mut page = 1;
    let mut batches: Vec<(u32, Vec<Entry>)> = Vec::new();
    let mut synced = 0;
    let mut cut = false;
    while page < geometry.segment_pages() {
        let Some(bytes) = window.at(disk, geometry, segment, page)? else {
            // Treat the scan of a cache segment as complete, so that it gets a footer. Losing its
            // unread blocks is harmless, but a partly read segment prevents dropping tombstones.
            cut = used.kind == SegmentKind::Durable;
            break;
        };
        let Ok((head, mut entries)) = decode_batch(bytes, geometry) else {
            break;
        };
        let next = batches.len() as u32;
        if !is_next(&head, store, used, next) || page + head.pages > geometry.segment_pages() {
            break;
        }
        synced = head.synced;
        page += head.pages;
        state.encryption.toggle_mask(used.salt, &mut entries);
        batches.push((head.number, entries));
    }
    let (sure, unsure): (Vec<_>, Vec<_>) = batches
        .into_iter()
        .partition(|&(number, _)| number < synced);
    let entries: Vec<Entry> = sure.into_iter().flat_map(|(_, entries)| entries).collect();
    let unsure: Vec<Entry> = unsure
        .into_iter()
        .flat_map(|(_, entries)| entries)
        .collect();
    let mut scanned = Scanned { entries, cut };
    keep_whole(disk, state, used, &unsure, &mut scanned)?;
    Ok(scanned)
}

fn is_next(head: &BatchHead, store: StoreId, used: &Used, number: u32) -> bool {
    let own = (head.sequence, head.salt) == (used.sequence, used.salt);
    own && head.store == store && head.number == number
}

/// Adds the records whose payload matches its checksum.
fn keep_whole(
    disk: &mut dyn Disk,
    state: &State,
    used: &Used,
    unsure: &[Entry],
    scanned: &mut Scanned,
) -> Result<(), FlashError> {
    let geometry = &state.geometry;
    let mut start = 0;
    while start < unsure.len() {
        let mut end = start;
        let mut pages = 0;
        while end < unsure.len() && (end == start || pages < CHECKSUMMED_PAGES) {
            pages += unsure[end].payload_pages();
            end += 1;
        }
        let group = &unsure[start..end];
        let blocks: Vec<&Entry> = group.iter().filter(|entry| !entry.is_tombstone()).collect();
        let reads: Vec<(u64, u32)> = blocks
            .iter()
            .map(|entry| {
                let offset = geometry.offset(used.segment, entry.page);
                (offset, entry.payload_pages())
            })
            .collect();
        let mut payloads = read_all(disk, &reads)?.into_iter();
        for entry in group {
            if entry.is_tombstone() {
                scanned.entries.push(*entry);
                continue;
            }
            let payload = match payloads.next() {
                Some(Ok(payload)) => Some(payload),
                _ => {
                    let pages = entry.payload_pages();
                    read_one(disk, geometry, used.segment, entry.page, pages)?
                }
            };
            match payload.map(|mut pages| state.encryption.open_and_check(entry, &mut pages)) {
                Some(true) => scanned.entries.push(*entry),
                // The record may have been acknowledged, and a later start may be able to read it.
                None if used.kind == SegmentKind::Durable => scanned.cut = true,
                // A crash left the record only partly written, or it is an unreadable cache block.
                _ => {}
            }
        }
        start = end;
    }
    Ok(())
}

/// A part of a segment in memory, so that small batches are not read one by one.
#[derive(Default)]
struct Window {
    start: u32,
    memory: Option<PageMemory>,
    /// A large read failed in the range up to this page, so only batch heads are read there.
    heads_until: u32,
}

impl Window {
    /// Returns the bytes from `page` onward, or `None` after a read error. They include at least
    /// the head and entries of the batch at that page, unless the segment ends first.
    fn at(
        &mut self,
        disk: &mut dyn Disk,
        geometry: &Geometry,
        segment: u32,
        page: u32,
    ) -> Result<Option<&[u8]>, FlashError> {
        let end = geometry.segment_pages();
        let needed = (page + HEAD_PAGES_MAX).min(end);
        let held = self
            .memory
            .as_ref()
            .map_or(0, |memory| pages_of(memory.len() as u64));
        if self.memory.is_none() || page < self.start || needed > self.start + held {
            self.start = page;
            self.memory = None;
            if page >= self.heads_until {
                let pages = WINDOW_PAGES.min(end - page);
                self.memory = read_one(disk, geometry, segment, page, pages)?;
                if self.memory.is_none() {
                    self.heads_until = page + pages;
                }
            }
            if self.memory.is_none() {
                self.memory = read_head(disk, geometry, segment, page)?;
            }
        }
        let from = (page - self.start) as usize * PAGE_BYTES;
        Ok(self.memory.as_ref().map(|memory| &memory[from..]))
    }
}

/// Reads only the head and entries of the batch at `page`.
fn read_head(
    disk: &mut dyn Disk,
    geometry: &Geometry,
    segment: u32,
    page: u32,
) -> Result<Option<PageMemory>, FlashError> {
    let first = read_one(disk, geometry, segment, page, 1)?;
    match first.as_ref().map(|page| decode_batch(page, geometry)) {
        Some(Err(LayoutError::Short { needed, .. })) => {
            let pages = pages_of(needed as u64).min(geometry.segment_pages() - page);
            read_one(disk, geometry, segment, page, pages)
        }
        _ => Ok(first),
    }
}

fn read_one(
    disk: &mut dyn Disk,
    geometry: &Geometry,
    segment: u32,
    page: u32,
    pages: u32,
) -> Result<Option<PageMemory>, FlashError> {
    let read = read_all(disk, &[(geometry.offset(segment, page), pages)])?;
    Ok(read.into_iter().find_map(Result::ok))
}
