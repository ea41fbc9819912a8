//! The queue of blocks to write to flash. It holds ids, and pins a block only while it is written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_engine::{Millis, PinnedBlock, PutKey, SpaceSpec, StoredBlock};
use parking_lot::{Condvar, Mutex};

use crate::reserved_block::PendingWrite;

/// The most ids that may wait; beyond it the oldest are dropped. The newest are written first,
/// because memory evicts the older blocks first when puts outrun the disk.
const NAMES_MAX: usize = 1 << 20;
/// The longest time for which the write-back thread sleeps.
const LOOK: Duration = Duration::from_secs(1);

/// Blocks of one put that wait to be written.
pub(crate) struct Put {
    pub(crate) spec: SpaceSpec,
    pub(crate) write_id: u32,
    pub(crate) born: Millis,
    pub(crate) keys: Vec<PutKey>,
}

impl Put {
    fn is_of(&self, name: &PendingWrite) -> bool {
        (self.spec, self.write_id, self.born) == (name.spec, name.write_id, name.born)
    }
}

/// The write-back queue, and its budget of pinned memory.
pub(crate) struct WriteBackQueue {
    state: Mutex<State>,
    changed: Condvar,
    /// Memory that may be held, bytes.
    held_bytes_max: u64,
}

#[derive(Default)]
struct State {
    puts: VecDeque<Put>,
    names: usize,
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
        let was_empty = state.puts.is_empty();
        let mut rest = names;
        while let Some(first) = rest.first() {
            let mut put = Put {
                spec: first.spec,
                write_id: first.write_id,
                born: first.born,
                keys: Vec::new(),
            };
            let same = rest.iter().take_while(|name| put.is_of(name)).count();
            put.keys.extend(rest[..same].iter().map(|name| name.key));
            state.names += same;
            state.puts.push_back(put);
            rest = &rest[same..];
        }
        while state.names > NAMES_MAX {
            let Some(oldest) = state.puts.pop_front() else {
                break;
            };
            state.names -= oldest.keys.len();
            state.dropped += oldest.keys.len() as u64;
        }
        drop(state);
        if was_empty {
            self.changed.notify_all();
        }
    }

    /// Waits until a put is queued and the budget can pin its blocks, and returns it. A put that
    /// exceeds the whole budget is split. Returns `None` once the store is closed.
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
        let first = state.puts.back_mut()?;
        let block_bytes = u64::from(first.spec.block_bytes);
        let most = (self.held_bytes_max / block_bytes).max(1) as usize;
        let count = first.keys.len().min(most);
        let held_bytes = state.held_bytes;
        if held_bytes > 0 && held_bytes + count as u64 * block_bytes > self.held_bytes_max {
            return None;
        }
        state.names -= count;
        state.submitting = count;
        if count == first.keys.len() {
            return state.puts.pop_back();
        }
        let rest = first.keys.split_off(count);
        let keys = std::mem::replace(&mut first.keys, rest);
        let (spec, write_id, born) = (first.spec, first.write_id, first.born);
        Some(Put {
            spec,
            write_id,
            born,
            keys,
        })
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

    /// Requeues blocks that flash could not take yet, as the next to be written.
    pub(crate) fn put_back(&self, put: Put) {
        let mut state = self.state.lock();
        if !state.stopping {
            state.names += put.keys.len();
            state.puts.push_back(put);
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

    /// Waits until the queue is empty or `until` passes, then stops the queue and drops what
    /// remains.
    pub(crate) fn finish(&self, until: Instant) {
        let mut state = self.state.lock();
        while state.names + state.submitting > 0
            && !self.changed.wait_until(&mut state, until).timed_out()
        {}
        state.stopping = true;
        state.dropped += state.names as u64;
        state.names = 0;
        state.puts.clear();
        drop(state);
        self.changed.notify_all();
    }

    /// Returns the queued ids, the pinned bytes and the number of dropped blocks.
    pub(crate) fn gauges(&self) -> (u64, u64, u64) {
        let state = self.state.lock();
        let names = state.names + state.submitting;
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
        // Wake the writer only at these two thresholds, because it needs room for a whole put.
        if after == 0 || (before > half && after <= half) {
            self.write_back.changed.notify_all();
        }
    }
}
