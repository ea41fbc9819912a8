//! Moves the live blocks of a reclaimed segment to another segment.

use std::io;
use std::sync::Arc;

use holdfast_index::Slot;

use super::flights::Flight;
use super::{Log, READ_TRIES_MAX, Shared};
use crate::PageMemory;
use crate::disk::{Action, Span};
use crate::layout::{Entry, FLAG_REINSERTED, PAGE_BYTES, SegmentKind};
use crate::state::{End, Payload, Pending, State, Target, of_kind};

/// A record that is written again.
pub(super) struct Moving {
    entry: Entry,
    /// The block's slot, or `None` for a tombstone.
    slot: Option<Slot>,
    /// Its payload, once it was read.
    memory: Option<PageMemory>,
    /// The number of failed reads.
    failures: u32,
}

impl Moving {
    pub(super) fn new(entry: Entry, slot: Option<Slot>) -> Self {
        Self {
            entry,
            slot,
            memory: None,
            failures: 0,
        }
    }

    pub(super) fn is_block(&self) -> bool {
        self.slot.is_some()
    }
}

impl Log {
    /// Starts the reads of a new group. This runs without the lock, because it zeroes their
    /// buffers.
    pub(super) fn read_group(&mut self) {
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };
        if !std::mem::take(&mut reclaim.unread) {
            return;
        }
        let group = reclaim.group.iter().enumerate();
        let blocks = group.filter(|(_, moving)| moving.is_block());
        let reads: Vec<(usize, u32)> = blocks
            .map(|(place, moving)| (place, moving.entry.payload_pages()))
            .collect();
        for (place, pages) in reads {
            let bytes = pages as usize * PAGE_BYTES;
            let spare = self.spare.pop().filter(|memory| memory.len() == bytes);
            let memory = spare.unwrap_or_else(|| PageMemory::new(bytes));
            self.read_moving(place, memory);
        }
    }

    /// Drops written payloads, and keeps the buffers of moved blocks for the next group.
    pub(super) fn reuse_memory(&mut self) {
        let moved = self.let_go.drain(..).filter_map(|payload| match payload {
            Payload::Moved(memory) => Some(memory),
            Payload::Caller(_) => None,
        });
        self.spare.extend(moved);
        if self.reclaim.is_none() {
            self.spare = Vec::new();
        }
    }

    fn read_moving(&mut self, place: usize, mut memory: PageMemory) {
        let Some(reclaim) = &self.reclaim else {
            return;
        };
        let into = Span::of_mut(&mut memory);
        let page = reclaim.group[place].entry.page;
        let offset = self.geometry.offset(reclaim.segment, page);
        self.fly(
            Flight::Moving { place, memory },
            Action::Read { offset, into },
        );
    }

    /// Handles the read of a block that is being moved. The checksum is verified without the lock.
    pub(super) fn end_moving(
        &mut self,
        shared: &Arc<Shared>,
        place: usize,
        mut memory: PageMemory,
        result: &io::Result<()>,
    ) {
        let geometry = self.geometry;
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };
        let moving = &mut reclaim.group[place];
        // A transient read error must not lose a durable block, which would be erased with its
        // segment.
        let stays = result.is_err() && reclaim.kind == SegmentKind::Durable;
        moving.failures += u32::from(result.is_err());
        if stays && moving.failures < READ_TRIES_MAX {
            return self.read_moving(place, memory);
        }
        reclaim.reading -= 1;
        reclaim.unreadable |= stays;
        let well = result.is_ok() && self.encryption.open_and_check(&moving.entry, &mut memory);
        let mut state = shared.state.lock();
        if well {
            moving.memory = Some(memory);
        } else {
            let counter = match result {
                Ok(()) => &mut state.counters.corrupt,
                Err(_) => &mut state.counters.read_errors,
            };
            *counter += 1;
            let page = geometry.page(reclaim.segment, moving.entry.page);
            if let Some(slot) = moving.slot.take_if(|_| !stays) {
                state.forget_at(slot, page);
            }
        }
        self.move_group(&mut state);
    }

    /// Queues a group's records for writing once all of them have been read.
    pub(super) fn move_group(&mut self, state: &mut State) {
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };
        if reclaim.reading > 0 {
            return;
        }
        let (segment, kind) = (reclaim.segment, reclaim.kind);
        for moving in reclaim.group.drain(..) {
            let mut entry = moving.entry;
            let from = self.geometry.page(segment, entry.page);
            entry.flags |= FLAG_REINSERTED;
            let (target, payload) = match (moving.slot, moving.memory) {
                (Some(slot), Some(memory)) => {
                    state.records.refresh(&mut entry);
                    (Target::Moved(slot, from), Some(Payload::Moved(memory)))
                }
                _ if entry.is_tombstone() => (Target::MovedTombstone, None),
                _ => continue,
            };
            reclaim.outstanding += 1;
            state.queues[of_kind(kind)].moves.push_back(Pending {
                entry,
                payload,
                target,
                // The old record is erased with its segment, so the new one must be synced by then.
                // Only a cache block may be lost.
                wants_sync: kind == SegmentKind::Durable || target == Target::MovedTombstone,
                end: End::Nobody,
            });
        }
    }
}
