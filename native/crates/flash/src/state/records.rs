//! The stamps of durable blocks and tombstones, which order the writes of each durable key.
//!
//! A block's stamp is in its log entry. A tombstone is a log entry without payload, and so is a
//! restamp, which gives a stored block a newer stamp. Reclaim keeps such an entry as long as it is
//! the only place on the disk that holds the key's current stamp.

use std::collections::BTreeMap;

use holdfast_wire::{
    Content, ListedRecord, Record, RecordKey, RecordsRequest, Stamp, bitmap_get, group_of,
};

use super::{DeleteEnd, End, Health, Pending, State, Target, of_kind};
use crate::layout::{Entry, FLAG_RESTAMP, PAGE_BYTES, SegmentKind};
use crate::types::{DeleteDone, RecordChange};

/// The store allows one tombstone per durable page, but clamps that limit to this range.
const TOMBSTONES_MAX: (u64, u64) = (1 << 14, 1 << 22);
/// The most keys of damaged blocks that are kept until repair takes them.
const DAMAGED_MAX: usize = 1 << 16;

#[derive(Debug, Clone, Copy)]
struct StampedBlock {
    stamp: Stamp,
    content: Content,
    /// Whether the block's own log entry has an older stamp.
    is_restamped: bool,
}

#[derive(Debug, Clone, Copy)]
struct Tombstone {
    stamp: Stamp,
    /// When the tombstone was written, in Unix seconds.
    written_s: u32,
}

/// The records of all durable spaces. No key is in both tables.
#[derive(Debug, Default)]
pub(crate) struct Records {
    blocks: BTreeMap<RecordKey, StampedBlock>,
    tombstones: BTreeMap<RecordKey, Tombstone>,
    /// Blocks that were dropped because they could not be read.
    damaged: Vec<RecordKey>,
}

fn key_of(entry: &Entry) -> RecordKey {
    RecordKey::new(entry.space, &entry.id)
}

impl StampedBlock {
    fn record(&self) -> Record {
        Record {
            stamp: self.stamp,
            content: Some(self.content),
        }
    }
}

impl Records {
    pub(crate) fn get(&self, key: &RecordKey) -> Record {
        let block = self.blocks.get(key).map(StampedBlock::record);
        let tombstone = || Some(Record::tombstone(self.tombstones.get(key)?.stamp));
        block.or_else(tombstone).unwrap_or_default()
    }

    pub(crate) fn tombstone_count(&self) -> u64 {
        self.tombstones.len() as u64 - u64::from(self.tombstones.contains_key(&RecordKey::MARK))
    }

    /// Records the stamp and content of a durable block that has become readable.
    pub(crate) fn add_block(&mut self, entry: &Entry) {
        // In an entry without a stamp, the write id is a random number rather than a digest.
        let is_stamped = entry.stamp != Stamp::ZERO;
        let block = StampedBlock {
            stamp: entry.stamp,
            content: Content {
                digest: if is_stamped { entry.write_id } else { 0 },
                crc: entry.crc,
            },
            is_restamped: false,
        };
        self.tombstones.remove(&key_of(entry));
        self.blocks.insert(key_of(entry), block);
    }

    pub(crate) fn remove_block(&mut self, key: &RecordKey) {
        self.blocks.remove(key);
    }

    pub(crate) fn note_damaged(&mut self, key: RecordKey) {
        if self.damaged.len() < DAMAGED_MAX {
            self.damaged.push(key);
        }
    }

    pub(crate) fn damaged_count(&self) -> u64 {
        self.damaged.len() as u64
    }

    pub(crate) fn take_damaged(&mut self) -> Vec<RecordKey> {
        std::mem::take(&mut self.damaged)
    }

    /// Applies a tombstone or a restamp. For a tombstone, the caller must first remove the block.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        let key = key_of(entry);
        if entry.stamp <= self.get(&key).stamp {
            return;
        }
        if !entry.is_restamp() {
            let (stamp, written_s) = (entry.stamp, entry.birth_s);
            self.tombstones.insert(key, Tombstone { stamp, written_s });
        } else if let Some(block) = self.blocks.get_mut(&key)
            && block.content.crc == entry.crc
        {
            (block.stamp, block.is_restamped) = (entry.stamp, true);
        }
    }

    /// Whether an entry without payload is still needed to restore a record after a restart.
    pub(crate) fn depends_on(&self, entry: &Entry) -> bool {
        let key = key_of(entry);
        let stamp = match entry.is_restamp() {
            true => (self.blocks.get(&key))
                .filter(|block| block.is_restamped)
                .map(|block| block.stamp),
            false => self.tombstones.get(&key).map(|tombstone| tombstone.stamp),
        };
        stamp == Some(entry.stamp)
    }

    /// Gives the entry of a block that is about to be rewritten the block's present stamp.
    pub(crate) fn refresh(&self, entry: &mut Entry) {
        if let Some(block) = self.blocks.get(&key_of(entry))
            && block.is_restamped
        {
            (entry.stamp, entry.write_id) = (block.stamp, block.content.digest);
        }
    }

    /// Clears a block's `is_restamped` if it was rewritten with its current stamp.
    pub(crate) fn note_rewritten(&mut self, entry: &Entry) {
        if let Some(block) = self.blocks.get_mut(&key_of(entry)) {
            block.is_restamped &= block.stamp != entry.stamp;
        }
    }

    /// Forgets tombstones that still have the given stamps. Reclaim later drops their log entries.
    pub(crate) fn collect(&mut self, tombstones: &[(RecordKey, Stamp)]) {
        for (key, stamp) in tombstones {
            if self.get(key) == Record::tombstone(*stamp) {
                self.tombstones.remove(key);
            }
        }
    }

    pub(crate) fn retain_tombstones(&mut self, keep: impl Fn(&RecordKey) -> bool) {
        (self.tombstones).retain(|key, _| *key == RecordKey::MARK || keep(key));
    }

    /// The records from a key on, in the order of their keys.
    fn range(&self, from: RecordKey, now_s: u32) -> impl Iterator<Item = ListedRecord> {
        let blocks = self.blocks.range(from..).map(|(key, block)| ListedRecord {
            key: *key,
            record: block.record(),
            age_s: 0,
        });
        let tombstones = self.tombstones.range(from..);
        let tombstones = tombstones.map(move |(key, tombstone)| ListedRecord {
            key: *key,
            record: Record::tombstone(tombstone.stamp),
            age_s: now_s.saturating_sub(tombstone.written_s),
        });
        let (mut blocks, mut tombstones) = (blocks.peekable(), tombstones.peekable());
        std::iter::from_fn(move || match (blocks.peek(), tombstones.peek()) {
            (Some(block), Some(tombstone)) if tombstone.key < block.key => tombstones.next(),
            (Some(_), _) => blocks.next(),
            (None, _) => tombstones.next(),
        })
    }
}

impl State {
    /// Returns the number of tombstones at which deletes of absent keys are refused. Deletes of
    /// stored blocks are allowed up to twice that number.
    pub(crate) fn tombstones_max(&self) -> u64 {
        let pages = self.geometry.disk_bytes() / PAGE_BYTES as u64;
        (pages * u64::from(self.config.durable_percent) / 100)
            .clamp(TOMBSTONES_MAX.0, TOMBSTONES_MAX.1)
    }

    /// One page of records, and the key at which the next page begins.
    pub(crate) fn list_records(
        &self,
        request: &RecordsRequest,
    ) -> (Vec<ListedRecord>, Option<RecordKey>) {
        let (group_count, now_s) = (request.group_count, (self.now / 1000) as u32);
        let groups = request.from.group(group_count)..group_count;
        let mut page = Vec::new();
        for group in groups.filter(|group| bitmap_get(&request.groups, *group as usize)) {
            let from = request.from.max(RecordKey::first_of(group, group_count));
            for listed in self.records.range(from, now_s) {
                if group_of(&listed.key.id(), group_count) != group {
                    break;
                }
                if page.len() >= request.limit.max(1) as usize {
                    return (page, Some(listed.key));
                }
                page.push(listed);
            }
        }
        (page, None)
    }

    /// Applies the changes that are possible and queues their log entries; returns for each change
    /// whether it was applied. `done` is taken if there is anything to wait for.
    pub(crate) fn change_records(
        &mut self,
        space: u32,
        changes: &[RecordChange],
        done: &mut Option<DeleteDone>,
    ) -> Vec<bool> {
        let entries = changes.iter().map(|it| self.change_record(space, it));
        let entries: Vec<Option<Entry>> = entries.collect();
        let count = entries.iter().flatten().count();
        if let Some(done) = done.take_if(|_| count > 0) {
            let all = DeleteEnd::new(count, done);
            for entry in entries.iter().flatten() {
                self.queues[of_kind(SegmentKind::Durable)].push_back(Pending {
                    entry: *entry,
                    payload: None,
                    target: Target::Tombstone,
                    wants_sync: true,
                    end: End::Delete(all.clone()),
                });
            }
        }
        entries.iter().map(Option::is_some).collect()
    }

    fn change_record(&mut self, space: u32, change: &RecordChange) -> Option<Entry> {
        let RecordChange { id, from, to } = *change;
        let slot = self.slot_of(space, &id);
        let is_being_written = slot.is_some_and(|it| self.index.record(it).place.page().is_none());
        let tombstones_max = self.tombstones_max() << u32::from(from.content.is_some());
        let adds_tombstone = to.is_tombstone() && !from.is_tombstone();
        if self.health != Health::Serving
            || self.stopping
            || is_being_written
            || self.records.get(&RecordKey::new(space, &id)) != from
            || (to.content.is_some() && to.content != from.content)
            || (adds_tombstone && self.records.tombstone_count() >= tombstones_max)
        {
            return None;
        }
        let mut entry = self.tombstone(space, &id, 0);
        entry.stamp = to.stamp;
        if let Some(content) = to.content {
            entry.crc = content.crc;
            entry.flags |= FLAG_RESTAMP;
        } else if let Some(slot) = slot {
            self.forget(slot);
        }
        self.records.apply(&entry);
        Some(entry)
    }
}
