use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_engine::StoredBlock;
use holdfast_index::Slot;
use holdfast_qos::{FairQueue, Flow, Priority};
use parking_lot::Mutex;

use crate::PageMemory;
use crate::failures::AppendFailure;
use crate::layout::{BATCH_ENTRIES_MAX, BatchHead, Entry, PAGE_BYTES};
use crate::types::{AppendDone, DeleteDone};

/// The most credit, in bytes, that an idle flow keeps in the fair queue of writes.
const WRITE_CREDIT_BYTES: u64 = 16 << 20;

/// A record that is queued, being written, or waiting for a sync.
pub(crate) struct Pending {
    /// The record's entry. Its page is set when the record joins a batch.
    pub(crate) entry: Entry,
    /// The payload, which is `None` for a tombstone and after the write.
    pub(crate) payload: Option<Payload>,
    pub(crate) target: Target,
    /// Whether the record is complete only after a sync.
    pub(crate) wants_sync: bool,
    pub(crate) end: End,
}

pub(crate) enum Payload {
    /// The caller's memory.
    Caller(Box<dyn StoredBlock>),
    /// A block that reclaim has read from a flash segment in order to move it.
    Moved(PageMemory),
}

impl Payload {
    /// Returns the payload. A moved payload includes the padding of its last page.
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Caller(block) => block.as_slice(),
            Self::Moved(memory) => memory,
        }
    }
}

/// The change to the index when a record has been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The block in this slot becomes readable.
    Block(Slot),
    /// The block in this slot gets its new page, provided that it is still at the given old page.
    Moved(Slot, u64),
    /// A caller's tombstone, which does not change the index.
    Tombstone,
    /// A tombstone that reclaim moves, which does not change the index.
    MovedTombstone,
}

/// The callback that receives a record's result.
pub(crate) enum End {
    Nobody,
    /// The callback of an append, with the block's tag.
    Append(u64, AppendDone),
    /// The callback of a delete, which runs after the last of its tombstones.
    Delete(Arc<DeleteEnd>),
}

/// Collects the results of a delete's tombstones, and runs the callback after the last one.
pub(crate) struct DeleteEnd(Mutex<Deleting>);

struct Deleting {
    left: usize,
    result: Result<(), AppendFailure>,
    done: Option<DeleteDone>,
}

impl DeleteEnd {
    pub(crate) fn new(left: usize, done: DeleteDone) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Deleting {
            left,
            result: Ok(()),
            done: Some(done),
        })))
    }

    fn tell(&self, result: Result<(), AppendFailure>) {
        let mut deleting = self.0.lock();
        deleting.left -= 1;
        deleting.result = deleting.result.and(result);
        let over = deleting.left == 0;
        let (result, done) = (deleting.result, deleting.done.take_if(|_| over));
        drop(deleting);
        if let Some(done) = done {
            done(result);
        }
    }
}

impl End {
    pub(crate) fn tell(self, result: Result<(), AppendFailure>) {
        match self {
            Self::Nobody => {}
            Self::Append(tag, done) => done(tag, result),
            Self::Delete(end) => end.tell(result),
        }
    }
}

/// The capacity that an empty queue keeps.
const ITEMS_KEPT: usize = 8192;

/// The records that wait to be written to flash segments of one kind.
///
/// The records of one key must reach the log in the order of their calls. A tombstone joins `items`
/// at once, so no later block can overtake it. An earlier block of the same key that is still in
/// `backlog` would be written after the tombstone, so the delete cancels that block. Each key has
/// at most one waiting block that is not cancelled.
pub(crate) struct Queue {
    /// Records from reclaimed segments. They are written first, because they free space.
    pub(crate) moves: VecDeque<Pending>,
    /// Callers' records, in the order in which they will be written.
    items: VecDeque<Pending>,
    /// The total payload of `items`, in pages.
    item_pages: u64,
    /// Durable blocks that wait for their flow's turn to join `items`.
    backlog: FairQueue<Pending>,
    /// Whether the backlog may hold a deleted block, which must not be admitted.
    pub(super) has_deleted: bool,
}

impl Queue {
    pub(crate) fn new() -> Self {
        Self {
            moves: VecDeque::new(),
            items: VecDeque::new(),
            item_pages: 0,
            backlog: FairQueue::new(WRITE_CREDIT_BYTES),
            has_deleted: false,
        }
    }

    /// Appends a record to the write order, bypassing the fair queue.
    pub(crate) fn push_back(&mut self, pending: Pending) {
        self.item_pages += u64::from(pending.entry.payload_pages());
        self.items.push_back(pending);
    }

    /// Adds a record ahead of all callers' records.
    pub(crate) fn push_front(&mut self, pending: Pending) {
        self.item_pages += u64::from(pending.entry.payload_pages());
        self.items.push_front(pending);
    }

    /// Adds a block to the backlog, where it waits for its flow's turn.
    pub(crate) fn push_fair(&mut self, flow: Flow, pending: Pending) {
        self.backlog.push(flow, Priority::Bulk, pending);
    }

    /// Moves blocks from the backlog to the write order until it holds `window_pages` of payload.
    /// Returns the blocks that were deleted while they waited, which are never written.
    pub(crate) fn admit(
        &mut self,
        window_pages: u32,
        is_deleted: impl FnMut(&Pending) -> bool,
    ) -> Vec<Pending> {
        let deleted = match std::mem::take(&mut self.has_deleted) {
            true => self.backlog.extract_if(is_deleted),
            false => Vec::new(),
        };
        while self.item_pages < u64::from(window_pages)
            && let Some((flow, _, pending)) = self.backlog.pop()
        {
            let bytes = u64::from(pending.entry.payload_pages()) * PAGE_BYTES as u64;
            self.backlog.charge(flow, bytes);
            self.push_back(pending);
        }
        deleted
    }

    pub(crate) fn front(&self) -> Option<&Pending> {
        self.items.front()
    }

    pub(crate) fn pop_front(&mut self) -> Option<Pending> {
        let pending = self.items.pop_front()?;
        self.item_pages -= u64::from(pending.entry.payload_pages());
        if self.items.is_empty() {
            // Free the memory that a burst of tombstones has left allocated.
            self.items.shrink_to(ITEMS_KEPT);
        }
        Some(pending)
    }

    pub(crate) fn take_all(&mut self) -> Vec<Pending> {
        self.item_pages = 0;
        let ordered = self.moves.drain(..).chain(self.items.drain(..));
        ordered.chain(self.backlog.drain()).collect()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.items.len() + self.backlog.len()
    }

    /// Returns whether the records outside the backlog fill a batch of `batch_pages` pages.
    pub(crate) fn fills_batch(&self, batch_pages: u32) -> bool {
        let all = self.moves.iter().chain(&self.items);
        let (mut count, mut pages) = (0, 0);
        for pending in all.take(BATCH_ENTRIES_MAX) {
            count += 1;
            pages += pending.entry.payload_pages();
        }
        count == BATCH_ENTRIES_MAX || BatchHead::head_pages(count) + pages >= batch_pages
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.waiting() == 0
    }
}
