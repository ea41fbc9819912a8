//! The queue of blocks to write to flash. It holds ids, and pins a block only while it is written.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_engine::{PinnedBlock, StoredBlock};
use parking_lot::{Condvar, Mutex};

use crate::reserved_block::PendingWrite;
use crate::write_order::{Put, WriteOrder};

/// The limit on queued ids. Beyond it, puts with the deepest prompt positions are dropped.
const NAMES_MAX: usize = 1 << 20;
/// One call passes flash up to 1/N of the pinning budget from a single put, even if other puts have
/// priority. That avoids a call for each small block.
const RUN_PART: u64 = 256;
/// The longest time for which the write-back thread sleeps.
const LOOK: Duration = Duration::from_secs(1);

/// The write-back queue, and its budget of pinned memory.
pub(crate) struct WriteBackQueue {
    state: Mutex<State>,
    changed: Condvar,
    /// The limit on the bytes that write-back may pin.
    held_bytes_max: u64,
}

#[derive(Default)]
struct State {
    order: WriteOrder,
    /// The number of ids that have left the queue and are being passed to the flash store.
    submitting: usize,
    held_bytes: u64,
    dropped: u64,
    stopping: bool,
}

impl WriteBackQueue {
    pub(crate) fn new(held_bytes_max: u64) -> Self {
        Self {
            state: Mutex::default(),
            changed: Condvar::new(),
            held_bytes_max,
        }
    }

    /// Queues committed blocks, grouped by their put.
    pub(crate) fn push(&self, names: &[PendingWrite]) {
        let mut state = self.state.lock();
        if state.stopping {
            return;
        }
        let was_empty = state.order.blocks() == 0;
        state.order.push(names);
        while state.order.blocks() > NAMES_MAX {
            state.dropped += state.order.drop_deepest() as u64;
        }
        drop(state);
        if was_empty {
            self.changed.notify_all();
        }
    }

    /// Waits until blocks are queued and the budget can pin some of them, and returns those that are
    /// next. Returns `None` once the store is closed.
    pub(crate) fn next(&self) -> Option<Put> {
        let mut state = self.state.lock();
        state.submitting = 0;
        self.changed.notify_all();
        loop {
            if state.stopping {
                return None;
            }
            if let Some(put) = self.take(&mut state) {
                return Some(put);
            }
            self.changed.wait_for(&mut state, LOOK);
        }
    }

    fn take(&self, state: &mut State) -> Option<Put> {
        let free_bytes = self.held_bytes_max.saturating_sub(state.held_bytes);
        let run_bytes = self.held_bytes_max / RUN_PART;
        let put = state
            .order
            .take(run_bytes, free_bytes, state.held_bytes == 0)?;
        state.submitting = put.keys.len();
        Some(put)
    }

    /// Holds a block's memory until it is written.
    pub(crate) fn hold(self: &Arc<Self>, block: PinnedBlock) -> HeldBlock {
        self.state.lock().held_bytes += block.block_bytes() as u64;
        let charge = HeldCharge {
            bytes: block.block_bytes() as u64,
            write_back: Arc::clone(self),
        };
        HeldBlock {
            block,
            _charge: charge,
        }
    }

    pub(crate) fn put_back(&self, put: Put) {
        let mut state = self.state.lock();
        if !state.stopping {
            state.order.insert(put);
        }
    }

    pub(crate) fn count_dropped(&self, blocks: usize) {
        self.state.lock().dropped += blocks as u64;
    }

    /// Sleeps until pinned memory is released or `timeout` passes.
    pub(crate) fn pause(&self, timeout: Duration) {
        let mut state = self.state.lock();
        if !state.stopping {
            self.changed.wait_for(&mut state, timeout);
        }
    }

    pub(crate) fn wait_for_copies(&self, until: Instant) {
        let mut state = self.state.lock();
        while state.order.copies() > 0 && !self.changed.wait_until(&mut state, until).timed_out() {}
    }

    /// Waits until the queue is empty or `until` passes, then stops the queue and drops what
    /// remains.
    pub(crate) fn finish(&self, until: Instant) {
        let mut state = self.state.lock();
        while state.order.blocks() + state.submitting > 0
            && !self.changed.wait_until(&mut state, until).timed_out()
        {}
        state.stopping = true;
        state.dropped += std::mem::take(&mut state.order).blocks() as u64;
        drop(state);
        self.changed.notify_all();
    }

    /// Returns the queued ids, the pinned bytes and the number of dropped blocks.
    pub(crate) fn gauges(&self) -> (u64, u64, u64) {
        let state = self.state.lock();
        let names = state.order.blocks() + state.submitting;
        (names as u64, state.held_bytes, state.dropped)
    }
}

/// A block in the arena that is being written from there.
pub(crate) struct HeldBlock {
    block: PinnedBlock,
    /// Declared after `block`, so that the memory is reported free only once it is unpinned.
    _charge: HeldCharge,
}

/// Counts a block's bytes as held until it is dropped.
struct HeldCharge {
    bytes: u64,
    write_back: Arc<WriteBackQueue>,
}

impl StoredBlock for HeldBlock {
    fn as_slice(&self) -> &[u8] {
        self.block.as_slice()
    }

    fn crc(&self) -> u32 {
        self.block.crc()
    }

    fn write_id(&self) -> u32 {
        self.block.write_id()
    }
}

impl Drop for HeldCharge {
    fn drop(&mut self) {
        let mut state = self.write_back.state.lock();
        let before = state.held_bytes;
        state.held_bytes -= self.bytes;
        let (after, half) = (state.held_bytes, self.write_back.held_bytes_max / 2);
        drop(state);
        // Wake the writer only at these two thresholds, so that it passes on many blocks at once.
        if after == 0 || (before > half && after <= half) {
            self.write_back.changed.notify_all();
        }
    }
}
