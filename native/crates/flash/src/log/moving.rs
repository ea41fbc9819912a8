//! Moves the live blocks of a reclaimed segment to another segment.

use std::io;
use std::sync::Arc;

use holdfast_index::Slot;

use super::flights::Flight;
use super::jobs::{CheckMove, Job};
use super::{Log, READ_TRIES_MAX};
use crate::PageMemory;
use crate::disk::{Action, Span};
use crate::layout::{Entry, FLAG_REINSERTED, PAGE_BYTES, SegmentKind};
use crate::state::{End, Payload, Pending, State, Target, of_kind};

/// A live record of a reclaimed flash segment, which is copied to another one.
pub(super) struct Moving {
    entry: Entry,
    /// The block's slot, or `None` for a tombstone.
    slot: Option<Slot>,
    /// The block's payload, once it has been read.
    memory: Option<PageMemory>,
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
    /// Starts the reads of the next group of blocks to move. This runs without the lock, because it
    /// may allocate their buffers.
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
            let memory = self.pool.take(pages as usize * PAGE_BYTES);
            self.read_moving(place, memory);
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

    pub(super) fn end_moving(&mut self, place: usize, memory: PageMemory, result: io::Result<()>) {
        let Some(reclaim) = &self.reclaim else {
            return;
        };
        match result {
            Ok(()) => self.work(Job::CheckMove(CheckMove {
                place,
                entry: reclaim.group[place].entry,
                memory,
                is_intact: false,
            })),
            Err(error) => self.finish_moving(place, memory, &Err(error)),
        }
    }

    /// Finishes the read of a block that is being moved. `result` is whether it is intact.
    pub(super) fn finish_moving(
        &mut self,
        place: usize,
        memory: PageMemory,
        result: &io::Result<bool>,
    ) {
        let geometry = self.geometry;
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };
        let moving = &mut reclaim.group[place];
        // Keep a durable block after a read error, which may be transient. Dropping it would lose
        // it for good when its segment is erased.
        let stays = result.is_err() && reclaim.kind == SegmentKind::Durable;
        moving.failures += u32::from(result.is_err());
        if stays && moving.failures < READ_TRIES_MAX {
            return self.read_moving(place, memory);
        }
        reclaim.reading -= 1;
        reclaim.unreadable |= stays;
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        if matches!(result, Ok(true)) {
            moving.memory = Some(memory);
        } else {
            let counter = match result {
                Ok(_) => &mut state.counters.corrupt,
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
                // The copy must be synced before the old segment is erased, or a crash could lose
                // the record. That loss is acceptable only for a cache block.
                wants_sync: kind == SegmentKind::Durable || target == Target::MovedTombstone,
                end: End::Nobody,
            });
        }
    }
}
