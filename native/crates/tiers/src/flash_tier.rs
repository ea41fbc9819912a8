use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_engine::{
    BlockBuffer, BlockId, Engine, Millis, PinnedBlock, PutKey, RefusedReason, Reservation,
    SpaceSpec,
};
use holdfast_flash::{
    Append, AppendRefused, Appended, FlashStore, Location, ReadDone, ReadEnd, ReadFailure, ReadInto,
};
use holdfast_qos::Flow;
use parking_lot::Mutex;

use crate::arena_read::ArenaRead;
use crate::fetch::{Cold, FetchDone, Fetched, Waiter};
use crate::overflow::{Overflow, OverflowRead};
use crate::read_coalescing::{BlockName, ReadCoalescer, name_of};
use crate::reserved_block::PendingWrite;
use crate::write_back::WriteBackQueue;
use crate::write_order::Put;

/// The pause before a retry while the flash store's queue is full or its disk is unresponsive.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);

/// The flash tier of one memory engine. It moves blocks between the two.
pub(crate) struct FlashTier {
    pub(crate) memory: Arc<Engine>,
    pub(crate) flash: FlashStore,
    /// The offset from the callers' monotonic time to Unix time, in milliseconds. Flash needs Unix
    /// time because its blocks outlive the process.
    ahead_ms: u64,
    /// Whether flash held blocks when the store was opened.
    pub(crate) began_with_blocks: bool,
    pub(crate) takes_cache: bool,
    /// A random 30-bit id of this process. List cursors include it, so that a restart is detected.
    pub(crate) process: u64,
    /// The latest time that was passed in.
    latest: AtomicU64,
    /// This lock is held while blocks pass from memory to flash, and while blocks are deleted from
    /// both. A deleted block therefore cannot reach flash afterwards.
    pub(crate) order: Mutex<()>,
    coalescer: Mutex<ReadCoalescer>,
    overflow: Overflow,
    /// The number of blocks served from flash, counted once per waiting request.
    hits: AtomicU64,
    pub(crate) write_back: Arc<WriteBackQueue>,
}

impl FlashTier {
    pub(crate) fn new(
        memory: Arc<Engine>,
        flash: FlashStore,
        ahead_ms: u64,
        held_max: u64,
    ) -> Self {
        Self {
            overflow: Overflow::new(memory.arena_range().1),
            memory,
            began_with_blocks: flash.stats().blocks > 0,
            takes_cache: !flash.is_durable_only(),
            process: holdfast_flash::random_number() >> 34,
            flash,
            ahead_ms,
            latest: AtomicU64::new(0),
            order: Mutex::new(()),
            coalescer: Mutex::default(),
            hits: AtomicU64::new(0),
            write_back: Arc::new(WriteBackQueue::new(held_max)),
        }
    }

    /// Converts a caller's time to the flash store's time.
    pub(crate) fn time(&self, now: Millis) -> Millis {
        self.latest.fetch_max(now, Ordering::Relaxed);
        now + self.ahead_ms
    }

    /// Returns the blocks' locations on flash. A block that is too large for the memory tier is
    /// reported as absent, because every read goes through memory.
    pub(crate) fn lookup(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        touch: bool,
    ) -> Vec<Option<Location>> {
        let mut found = Vec::new();
        let now = self.time(now);
        self.flash.lookup(space, ids, now, touch, &mut found);
        let spec = found.iter().flatten().next().map(|location| location.spec);
        if spec.is_some_and(|spec| self.memory.check_fits(&spec).is_err()) {
            found.fill(None);
        }
        found
    }

    pub(crate) fn queue_write_back(&self, names: &[PendingWrite]) {
        if self.takes_cache {
            self.write_back.push(names);
        }
    }

    /// Writes queued blocks until the store is closed.
    pub(crate) fn write_all(&self) {
        while let Some(put) = self.write_back.next() {
            self.write(put);
        }
    }

    /// Passes the blocks of one put to the flash store, except those that memory has evicted.
    fn write(&self, put: Put) {
        let ids: Vec<BlockId> = put.keys.iter().map(|key| key.id).collect();
        let mut held = Vec::new();
        let order = self.order.lock();
        let (space, write_id) = (put.spec.space, put.write_id);
        self.memory.hold_written(space, &ids, write_id, &mut held);
        let now = self.latest.load(Ordering::Relaxed);
        let mut keys = Vec::with_capacity(held.len());
        let mut blocks = Vec::with_capacity(held.len());
        for (key, block) in put.keys.iter().zip(held) {
            let Some(block) = block else { continue };
            keys.push(*key);
            blocks.push(Append {
                tag: 0,
                key: *key,
                age_ms: now.saturating_sub(put.born),
                stamp: Default::default(),
                is_repair: put.is_copy,
                flow: Flow::REPAIR,
                block: Box::new(self.write_back.hold(block)),
            });
        }
        let at = now + self.ahead_ms;
        let results = self.flash.write_back(&put.spec, blocks, put.facts, at);
        drop(order);
        self.settle(put, &keys, &results);
    }

    /// Requeues the blocks that flash refused for a full queue or an unresponsive disk, and counts
    /// the others that were not written.
    fn settle(&self, mut put: Put, keys: &[PutKey], results: &[Appended]) {
        let evicted = put.keys.len() - keys.len();
        let is_full = |result: &Appended| {
            let Appended::Refused(reason) = result else {
                return false;
            };
            matches!(
                reason,
                AppendRefused::QueueFull { .. } | AppendRefused::Unresponsive
            )
        };
        let refused = |result: &&Appended| matches!(result, Appended::Refused(_));
        let waiting = keys.iter().zip(results);
        let waiting = waiting.filter(|(_, result)| is_full(result));
        put.keys = waiting.map(|(key, _)| *key).collect();
        let refused = results.iter().filter(refused).count();
        self.write_back
            .count_dropped(evicted + refused - put.keys.len());
        if !put.keys.is_empty() {
            self.write_back.put_back(put);
            self.write_back.pause(REFUSED_PAUSE);
        }
    }

    /// Returns how many of these blocks are not being read already.
    pub(crate) fn count_unread(&self, cold: &[Cold]) -> usize {
        let coalescer = self.coalescer.lock();
        let is_unread = |cold: &&Cold| coalescer.waiting(&name_of(&cold.location)).is_empty();
        cold.iter().filter(is_unread).count()
    }

    /// Reads blocks from flash into memory. Concurrent requests for a block share one read.
    pub(crate) fn fetch(
        self: &Arc<Self>,
        (flow, is_prefetch): (Flow, bool),
        cold: &[Cold],
        now: Millis,
        done: &FetchDone,
    ) {
        let mut begun: BTreeMap<(u32, u64), Vec<&Cold>> = BTreeMap::new();
        let mut coalescer = self.coalescer.lock();
        for cold in cold {
            if coalescer.join(cold, Waiter::new(cold.key, done, is_prefetch)) {
                let write = (cold.location.write_id, cold.location.age_ms);
                begun.entry(write).or_default().push(cold);
            }
        }
        drop(coalescer);
        let mut reads = Vec::new();
        for ((write_id, age_ms), cold) in begun {
            let spec = cold[0].location.spec;
            let age_ms = if spec.ttl_s == 0 { 0 } else { age_ms };
            self.reserve(&spec, (write_id, age_ms), &cold, now, &mut reads);
        }
        let tier = Arc::clone(self);
        let ended: ReadDone = Arc::new(move |end| tier.land(end));
        self.flash.read_for(flow, reads, &ended);
    }

    /// Reserves arena slots for blocks that have the same write id and age.
    fn reserve(
        self: &Arc<Self>,
        spec: &SpaceSpec,
        (write_id, age_ms): (u32, u64),
        cold: &[&Cold],
        now: Millis,
        reads: &mut Vec<ReadInto>,
    ) {
        let key = |cold: &&Cold| PutKey {
            id: cold.location.id,
            position: cold.location.position,
        };
        let keys: Vec<PutKey> = cold.iter().map(key).collect();
        let mut out = Vec::new();
        let memory = &self.memory;
        memory.reserve_reads(spec, &keys, write_id, age_ms, now, &mut out);
        for (cold, reservation) in cold.iter().zip(out) {
            let name = name_of(&cold.location);
            match reservation {
                Reservation::Write(slot) => reads.push(ReadInto {
                    tag: 0,
                    location: cold.location,
                    buffer: Box::new(ArenaRead::new(slot, name, self)),
                    verify: true,
                }),
                Reservation::Present if self.hand_out(&name, now) => {}
                Reservation::Present
                | Reservation::Busy
                | Reservation::Duplicate
                | Reservation::Refused(RefusedReason::TooManySpaces) => {
                    reads.extend(self.read_into_overflow(&cold.location));
                }
                Reservation::Refused(_) => drop(self.end_read(&name)),
            }
        }
    }

    /// Prepares a read into an overflow buffer. If none is available, the waiters are told that the
    /// node is busy.
    fn read_into_overflow(self: &Arc<Self>, location: &Location) -> Option<ReadInto> {
        let Some(buffer) = self.overflow.allocate(location) else {
            tell_all(self.end_read(&name_of(location)), &|| Fetched::Busy);
            return None;
        };
        Some(ReadInto {
            tag: 0,
            location: *location,
            buffer: Box::new(OverflowRead::new(buffer, location, self)),
            verify: true,
        })
    }

    /// Serves the waiters of a read with a block that is already in memory. Returns false, and
    /// leaves them waiting, if that block has been evicted in the meantime.
    fn hand_out(&self, name: &BlockName, now: Millis) -> bool {
        let get = || {
            let mut found = Vec::new();
            self.memory.get(name.0, &[name.1], now, &mut found);
            found.pop().flatten()
        };
        // This pin keeps the block from being evicted until every waiter has its own pin.
        let Some(_held) = get() else { return false };
        tell_all(self.end_read(name), &|| {
            get().map_or(Fetched::Absent, Fetched::Block)
        });
        true
    }

    pub(crate) fn end_read(&self, name: &BlockName) -> Vec<Waiter> {
        self.coalescer.lock().end(name)
    }

    pub(crate) fn reads_under_way(&self) -> usize {
        self.coalescer.lock().len()
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    /// Counts the served waiters as hits, except prefetches, whose later get counts instead.
    fn count_hits(&self, served: &[Waiter]) {
        let hits = served.iter().filter(|it| !it.is_prefetch).count();
        self.hits.fetch_add(hits as u64, Ordering::Relaxed);
    }

    /// Handles a completed flash read.
    fn land(&self, end: ReadEnd) {
        let (location, result) = (end.location, end.result);
        let destination: Box<dyn Any> = end.buffer;
        match destination.downcast::<ArenaRead>() {
            Ok(arena_read) => self.finish_in_arena(*arena_read, &location, result),
            Err(other) => {
                if let Ok(read) = other.downcast::<OverflowRead>() {
                    self.finish_in_overflow(*read, &location, result);
                }
            }
        }
    }

    fn finish_in_overflow(
        &self,
        read: OverflowRead,
        location: &Location,
        result: Result<(), ReadFailure>,
    ) {
        let Some(buffer) = read.finish() else { return };
        let name = name_of(location);
        let waiters = self.end_read(&name);
        match result {
            // Serve the block only if it is still on flash. It may have been deleted during the
            // read.
            Ok(()) if self.flash.holds(name.0, &name.1, name.2) => {
                self.count_hits(&waiters);
                let buffer: BlockBuffer = Arc::new(buffer);
                let block = || PinnedBlock::from_buffer(Arc::clone(&buffer), location.crc, name.2);
                tell_all(waiters, &|| Fetched::Block(block()));
            }
            Err(ReadFailure::Busy { .. }) => tell_all(waiters, &|| Fetched::Busy),
            _ => tell_all(waiters, &|| Fetched::Absent),
        }
    }

    fn finish_in_arena(
        &self,
        arena_read: ArenaRead,
        location: &Location,
        result: Result<(), ReadFailure>,
    ) {
        let name = name_of(location);
        if let Err(failure) = result {
            if matches!(failure, ReadFailure::Busy { .. }) {
                tell_all(arena_read.give_back(), &|| Fetched::Busy);
            }
            return;
        }
        // A block that left flash during the read was deleted, or its group or space was dropped.
        // This check suffices because every delete updates flash before memory.
        if !self.flash.holds(name.0, &name.1, name.2) {
            return;
        }
        let Some(slot) = arena_read.take() else {
            return;
        };
        let mut coalescer = self.coalescer.lock();
        let waiting = coalescer.waiting(&name);
        let (readers, is_prefetch) = (waiting.len(), waiting.iter().any(|it| it.is_prefetch));
        let again = coalescer.is_second(&name);
        let stays = again || is_prefetch || readers > 1 || self.memory.has_free_extents();
        let blocks = self.memory.commit_read(slot, location.crc, readers, stays);
        let waiters = coalescer.end(&name);
        drop(coalescer);
        self.count_hits(&waiters[..blocks.len()]);
        for (waiter, block) in waiters.into_iter().zip(blocks) {
            waiter.tell(Fetched::Block(block));
        }
    }
}

fn tell_all(waiters: Vec<Waiter>, fetched: &dyn Fn() -> Fetched) {
    for waiter in waiters {
        waiter.tell(fetched());
    }
}
