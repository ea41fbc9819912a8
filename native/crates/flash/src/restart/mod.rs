//! Opens a store from its superblock, segment heads and footers. Only segments without a footer are
//! scanned.

mod data_key;
mod disk_calls;
mod replay;
mod scan;
mod superblocks;

use std::collections::HashSet;
use std::io;

use holdfast_engine::Millis;

use crate::disk::Disk;
use crate::layout::{
    Entry, FLAG_REINSERTED, FooterTail, Geometry, LayoutError, PAGE_BYTES, SegmentHead,
    SegmentKind, StoreId, decode_footer, encode_footer,
};
use crate::log::FOOTER_READ_PAGES;
use crate::state::{SegmentState, State};
use crate::{FlashConfig, FlashError, PageMemory};
use disk_calls::{read_all, sync, write, write_all};
use scan::{Scanned, scan};
use superblocks::find_or_create;
pub use superblocks::{owner_of, segment_bytes_of};

/// The number of segment heads that are read concurrently.
const HEADS_WINDOW: u32 = 256;
/// The number of footers that are read concurrently.
const FOOTERS_WINDOW: usize = 64;

/// What opening a store found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The store was created just now.
    pub created: bool,
    /// The store's id: random, new for each store.
    pub store: StoreId,
    /// The total number of flash segments.
    pub segments: u32,
    /// Segments of cache blocks.
    pub segments_cache: u32,
    /// Segments of durable blocks.
    pub segments_durable: u32,
    /// Segments without a footer, which were read batch by batch.
    pub segments_scanned: u32,
    /// Segments whose head could not be read and whose footer could.
    pub segments_headless: u32,
    /// Segments with neither a readable head nor a footer. If the head is corrupt, the contents are
    /// lost and the segment is freed. After a read error, the next start tries again.
    pub segments_unreadable: u32,
    /// The number of entries that were read.
    pub entries: u64,
    /// The number of tombstones among the entries that were read.
    pub tombstones: u64,
    /// Blocks that can be read.
    pub blocks: u64,
    /// Records that had expired.
    pub expired: u64,
}

impl OpenReport {
    /// Returns a nonzero number that identifies the store.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        let half = |half: &[u8]| {
            half.iter()
                .fold(0, |checksum, &byte| checksum << 8 | u64::from(byte))
        };
        (half(&self.store[..8]) >> 1) | 1
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Used {
    segment: u32,
    kind: SegmentKind,
    sequence: u64,
    salt: u64,
}

/// Rebuilds the state from the disk, or creates a store on an empty disk.
pub(crate) fn open_state(
    config: &FlashConfig,
    disk: &mut dyn Disk,
    now: Millis,
) -> Result<(State, OpenReport), FlashError> {
    // The disk still has blocks of deleted spaces, so it can have more spaces than the index holds.
    // To make room for the durable blocks, first leave out those spaces, and then the cache too.
    let (known, distrusted) = (&config.known_spaces[..], config.distrusted);
    for known in [&[], known] {
        match read_state(config, disk, now, known, distrusted) {
            Err(FlashError::IndexFull) => {}
            opened => return opened,
        }
    }
    read_state(config, disk, now, known, true)
}

fn read_state(
    config: &FlashConfig,
    disk: &mut dyn Disk,
    now: Millis,
    known_spaces: &[u32],
    only_durable: bool,
) -> Result<(State, OpenReport), FlashError> {
    let (superblock, encryption, created) = find_or_create(config, disk, now / 1000)?;
    let geometry = superblock.geometry;
    let mut state = State::new(config, geometry, superblock.store, now)
        .map_err(|source| FlashError::Index { source })?;
    state.encryption = encryption;
    state.config.known_spaces = known_spaces.to_vec();
    let mut report = OpenReport {
        created,
        store: superblock.store,
        segments: geometry.segments(),
        ..OpenReport::default()
    };
    if !created {
        let mut opening = Opening {
            disk,
            geometry,
            store: superblock.store,
            state: &mut state,
            report: &mut report,
            rotten: Vec::new(),
        };
        let mut used = opening.read_heads(only_durable)?;
        opening.undo_cleaning(&mut used)?;
        opening.read_footers(&used)?;
    }
    report.blocks = state.index.blocks();
    state.begin_aging();
    Ok((state, report))
}

struct Opening<'a> {
    disk: &'a mut dyn Disk,
    geometry: Geometry,
    store: StoreId,
    state: &'a mut State,
    report: &'a mut OpenReport,
    /// The segments with a corrupt head and no footer, which can never be recovered.
    rotten: Vec<u32>,
}

impl Opening<'_> {
    /// Returns the segments in use, cache segments first, each kind in the order of opening. With
    /// `only_durable`, all other segments are freed, except unreadable ones, which may be durable.
    fn read_heads(&mut self, only_durable: bool) -> Result<Vec<Used>, FlashError> {
        let mut used = Vec::new();
        let segments = self.geometry.segments();
        for start in (0..segments).step_by(HEADS_WINDOW as usize) {
            let window = start..segments.min(start + HEADS_WINDOW);
            let offset = |segment| (self.geometry.offset(segment, 0), 1);
            let reads: Vec<_> = window.clone().map(offset).collect();
            for (segment, read) in window.zip(read_all(self.disk, &reads)?) {
                used.extend(self.take_head(segment, read)?);
            }
        }
        if only_durable {
            used.retain(|used| used.kind == SegmentKind::Durable);
            let durable: HashSet<u32> = used.iter().map(|used| used.segment).collect();
            let unread = |segment| self.state.segments.get(segment).state == SegmentState::Retired;
            let others =
                (0..segments).filter(|&segment| !durable.contains(&segment) && !unread(segment));
            let head = |segment| {
                let zeros = PageMemory::new(PAGE_BYTES);
                (self.geometry.offset(segment, 0), zeros)
            };
            let heads: Vec<_> = others.map(head).collect();
            write_all(self.disk, heads)?;
        }
        self.free_rotten()?;
        used.sort_by_key(|used| (used.kind == SegmentKind::Durable, used.sequence));
        let found: Vec<_> = used
            .iter()
            .map(|used| (used.segment, used.kind, used.sequence))
            .collect();
        self.state.segments.found_all(&found);
        let durable = used.iter().filter(|used| used.kind == SegmentKind::Durable);
        self.report.segments_durable = durable.count() as u32;
        self.report.segments_cache = used.len() as u32 - self.report.segments_durable;
        Ok(used)
    }

    fn take_head(
        &mut self,
        segment: u32,
        read: io::Result<PageMemory>,
    ) -> Result<Option<Used>, FlashError> {
        let was_read = read.is_ok();
        let head = match read {
            Ok(page) => SegmentHead::decode(&page),
            Err(_) => Err(LayoutError::Magic { what: "head" }),
        };
        match head {
            Ok(Some(head)) if head.store == self.store => Ok(Some(Used {
                segment,
                kind: head.kind,
                sequence: head.sequence,
                salt: head.salt,
            })),
            // The segment is free, or its head is left over from an earlier store on this disk.
            Ok(_) => Ok(None),
            Err(source @ LayoutError::Version { .. }) => Err(FlashError::Version { source }),
            Err(_) => self.take_headless(segment, was_read),
        }
    }

    /// Identifies a segment with an unreadable head by its footer. A free segment has no footer.
    fn take_headless(&mut self, segment: u32, was_read: bool) -> Result<Option<Used>, FlashError> {
        let last = self.geometry.segment_pages() - 1;
        let read = read_all(self.disk, &[(self.geometry.offset(segment, last), 1)])?;
        let page = read.into_iter().find_map(Result::ok);
        let is_rotten = was_read && page.is_some();
        let tail = page.and_then(|page| FooterTail::decode(&page, &self.geometry).ok());
        if let Some(tail) = tail.filter(|tail| tail.store == self.store) {
            self.report.segments_headless += 1;
            return Ok(Some(Used {
                segment,
                kind: tail.kind,
                sequence: tail.sequence,
                salt: tail.salt,
            }));
        }
        self.report.segments_unreadable += 1;
        if is_rotten {
            self.rotten.push(segment);
        } else {
            self.state.segments.retire_unread(segment);
        }
        Ok(None)
    }

    /// Frees the segments with a corrupt head and no footer. If they stayed, they would count as
    /// possibly holding deleted blocks, and no tombstone could ever be dropped.
    fn free_rotten(&mut self) -> Result<(), FlashError> {
        if self.rotten.is_empty() {
            return Ok(());
        }
        let rotten = std::mem::take(&mut self.rotten);
        let head = |&segment: &u32| {
            let zeros = PageMemory::new(PAGE_BYTES);
            (self.geometry.offset(segment, 0), zeros)
        };
        let heads = rotten.iter().map(head).collect();
        if write(self.disk, heads).is_err() {
            for segment in rotten {
                self.state.segments.retire_unread(segment);
            }
        }
        sync(self.disk)
    }

    /// Recovers from an interrupted reclaim that left no free segment, so that reclaim can resume.
    /// If every segment is durable, this frees the one that reclaim was copying into. That is safe:
    /// no segment was freed after it was opened, so the originals of its records still exist.
    fn undo_cleaning(&mut self, used: &mut Vec<Used>) -> Result<(), FlashError> {
        let is_jammed = self.report.segments_durable == self.geometry.segments();
        let Some(newest) = used.last().copied().filter(|_| is_jammed) else {
            return Ok(());
        };
        let found = scan(self.disk, self.state, &newest)?;
        let is_moved = |entry: &Entry| entry.flags & FLAG_REINSERTED != 0;
        let footer = self.read_window(&[newest])?.pop().flatten();
        if found.cut || !footer.unwrap_or(found.entries).iter().all(is_moved) {
            return Ok(());
        }
        for page in [self.geometry.segment_pages() - 1, 0] {
            let offset = self.geometry.offset(newest.segment, page);
            write_all(self.disk, vec![(offset, PageMemory::new(PAGE_BYTES))])?;
        }
        self.state.segments.free(newest.segment);
        self.report.segments_durable -= 1;
        used.pop();
        Ok(())
    }

    fn read_footers(&mut self, used: &[Used]) -> Result<(), FlashError> {
        let mut scanned = Vec::new();
        for window in used.chunks(FOOTERS_WINDOW) {
            let footers = self.read_window(window)?;
            self.expect(&footers, used.len())?;
            for (used, footer) in window.iter().zip(footers) {
                if let Some(entries) = footer {
                    self.state.replay(used.segment, &entries, self.report)?;
                    continue;
                }
                let found = scan(self.disk, self.state, used)?;
                self.report.segments_scanned += 1;
                self.state
                    .replay(used.segment, &found.entries, self.report)?;
                scanned.push((*used, found));
            }
        }
        if !scanned.is_empty() {
            // The recovered records may not have been synced before the crash, and callers will now
            // rely on them.
            sync(self.disk)?;
        }
        for (used, found) in scanned {
            self.close(used, found);
        }
        Ok(())
    }

    /// Presizes the index by extrapolating from the first window of footers.
    fn expect(&mut self, footers: &[Option<Vec<Entry>>], used: usize) -> Result<(), FlashError> {
        let known: Vec<usize> = footers.iter().flatten().map(Vec::len).collect();
        if self.report.entries > 0 || known.is_empty() {
            return Ok(());
        }
        let blocks = known.iter().sum::<usize>() / known.len() * used;
        let index = &mut self.state.index;
        index
            .expect(blocks as u64)
            .map_err(|source| FlashError::Index { source })
    }

    /// Returns the entries of each segment in the window, or `None` for a segment without a valid
    /// footer.
    fn read_window(&mut self, window: &[Used]) -> Result<Vec<Option<Vec<Entry>>>, FlashError> {
        let geometry = self.geometry;
        let pages = geometry.segment_pages();
        let last = |used: &Used, count| (geometry.offset(used.segment, pages - count), count);
        let reads: Vec<_> = window
            .iter()
            .map(|used| last(used, FOOTER_READ_PAGES))
            .collect();
        let first = read_all(self.disk, &reads)?;
        let mut found: Vec<Option<(FooterTail, PageMemory)>> = Vec::new();
        for (used, read) in window.iter().zip(first) {
            found.push(read.ok().and_then(|memory| self.tail_of(used, memory)));
        }
        let longer: Vec<usize> = (0..found.len())
            .filter(|&at| matches!(&found[at], Some((tail, _)) if tail.pages() > FOOTER_READ_PAGES))
            .collect();
        let reads: Vec<_> = longer
            .iter()
            .filter_map(|&at| {
                found[at]
                    .as_ref()
                    .map(|(tail, _)| last(&window[at], tail.pages()))
            })
            .collect();
        for (at, read) in longer.into_iter().zip(read_all(self.disk, &reads)?) {
            found[at] = read
                .ok()
                .and_then(|memory| self.tail_of(&window[at], memory));
        }
        let entries = |(tail, memory): (FooterTail, PageMemory)| {
            let mut entries = decode_footer(&tail, &memory, &geometry).ok()?;
            self.state.encryption.toggle_mask(tail.salt, &mut entries);
            Some(entries)
        };
        Ok(found
            .into_iter()
            .map(|found| found.and_then(entries))
            .collect())
    }

    /// Decodes a footer's tail, and returns it only if it belongs to the segment's current use.
    fn tail_of(&self, used: &Used, memory: PageMemory) -> Option<(FooterTail, PageMemory)> {
        let tail = FooterTail::decode(&memory, &self.geometry).ok()?;
        let own = (tail.sequence, tail.salt, tail.kind) == (used.sequence, used.salt, used.kind);
        (own && tail.store == self.store).then_some((tail, memory))
    }

    /// Writes a footer for a scanned segment, so that it is scanned only once. After a read error
    /// no footer is written, because the unread records would be lost for good.
    fn close(&mut self, used: Used, found: Scanned) {
        let pages = FooterTail::footer_pages(found.entries.len());
        let mut memory = PageMemory::new(pages as usize * PAGE_BYTES);
        let tail = FooterTail {
            store: self.store,
            sequence: used.sequence,
            salt: used.salt,
            kind: used.kind,
            entries: 0,
            closed_at: self.state.now / 1000,
            entries_crc: 0,
        };
        let mut masked = found.entries.clone();
        self.state.encryption.toggle_mask(used.salt, &mut masked);
        encode_footer(&tail, &masked, &mut memory);
        let page = self.geometry.segment_pages() - pages;
        let offset = self.geometry.offset(used.segment, page);
        if found.cut || write(self.disk, vec![(offset, memory)]).is_err() {
            let segments = &mut self.state.segments;
            segments.keep_entries(used.segment, found.entries);
            segments.set_state(used.segment, SegmentState::Broken);
        }
    }
}
