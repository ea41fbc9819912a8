//! Blocks of a segment that is reused, on their way to another one.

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
    /// Of a block; none of a tombstone.
    slot: Option<Slot>,
    /// Its payload, once it was read.
    memory: Option<PageMemory>,
    /// How often it was read in vain.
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
    /// Begins to read the blocks of a new group, outside of the lock: their memory is zeroed.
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

    /// Lets go of memory that was written; that of moved blocks is used for the next ones.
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

    /// A block that is moved was read, or was not. It is summed outside of the lock.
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
        // A disk that fails for a moment must not cost a durable block, which goes with its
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

    /// Queues what was read to be written, once all of the group was read.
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
                // The old record goes when its segment does: the new one must be there by then,
                // unless it may be lost.
                wants_sync: kind == SegmentKind::Durable || target == Target::MovedTombstone,
                end: End::Nobody,
            });
        }
    }
}
