use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use holdfast_engine::{
    BlockId, BlockLocation, BlockStat, Engine, Millis, PinnedBlock, PutKey, Reservation, SpaceSpec,
};
use holdfast_flash::FlashStore;
use holdfast_qos::Flow;
use holdfast_wire::Stamp;
use parking_lot::{Condvar, Mutex};

use crate::fetch::{Cold, FetchDone, Fetched};
use crate::flash_tier::FlashTier;
use crate::reserved_block::{PendingWrite, ReservedBlock};
use crate::retention::Retentions;
use crate::{TierError, TierStats};

/// Write-back may pin 1/N of the arena.
const HELD_PART: u64 = 8;
/// The most bytes that write-back may pin, however large the arena is.
const HELD_BYTES_MAX: u64 = 256 << 20;
/// The time that a dropped store has to finish its write-back.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// A thread-safe block store over memory and, optionally, flash.
///
/// A lookup returns a block that is only on flash as [`Cold`], and [`TieredStore::fetch`] reads it.
pub struct TieredStore {
    memory: Arc<Engine>,
    tier: Option<Arc<FlashTier>>,
    writer: Mutex<Option<JoinHandle<()>>>,
    pub(crate) retentions: Retentions,
}

impl TieredStore {
    /// Creates a store without flash.
    #[must_use]
    pub fn in_memory(memory: Engine) -> Self {
        Self {
            memory: Arc::new(memory),
            tier: None,
            writer: Mutex::new(None),
            retentions: Retentions::default(),
        }
    }

    /// Creates a store over memory and flash. `ahead_ms` is the flash store's time minus the
    /// callers' time.
    ///
    /// # Errors
    /// The write-back thread could not be started.
    pub fn over_flash(memory: Engine, flash: FlashStore, ahead_ms: u64) -> Result<Self, TierError> {
        let memory = Arc::new(memory);
        let held_max = (memory.arena_range().1 / HELD_PART).min(HELD_BYTES_MAX);
        let tier = Arc::new(FlashTier::new(
            Arc::clone(&memory),
            flash,
            ahead_ms,
            held_max,
        ));
        let writing = Arc::clone(&tier);
        let thread = thread::Builder::new().name("flash-behind".to_owned());
        let spawned: io::Result<_> = thread.spawn(move || writing.write_all());
        let writer = spawned.map_err(|source| TierError::Thread { source })?;
        Ok(Self {
            memory,
            tier: Some(tier),
            writer: Mutex::new(Some(writer)),
            retentions: Retentions::default(),
        })
    }

    /// Returns the memory tier.
    #[must_use]
    pub fn memory(&self) -> &Engine {
        &self.memory
    }

    /// Returns whether there is flash below the memory.
    #[must_use]
    pub fn has_flash(&self) -> bool {
        self.tier.is_some()
    }

    pub(crate) fn tier(&self) -> Option<&Arc<FlashTier>> {
        self.tier.as_ref()
    }

    /// Reports for each id whether either tier stores it, and returns the blocks that are only on
    /// flash. This does not count as a use.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn exists(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) -> Vec<Cold> {
        self.memory.exists(space, ids, now, out);
        found_too(self.below(space, ids, now, false, |key| out[key]), out)
    }

    /// Works like [`TieredStore::exists`], and records a use of each block.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn touch(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) -> Vec<Cold> {
        self.memory.touch(space, ids, now, out);
        found_too(self.below(space, ids, now, true, |key| out[key]), out)
    }

    /// Replaces `out` with one entry per id, which holds the pinned block if it is in memory.
    /// Returns the blocks that are only on flash, for [`TieredStore::fetch`].
    pub fn get(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        out: &mut Vec<Option<PinnedBlock>>,
    ) -> Vec<Cold> {
        self.memory.get(space, ids, now, out);
        self.below(space, ids, now, true, |key| out[key].is_some())
    }

    /// Replaces `out` with each block's location in memory, without pinning it. Returns the blocks
    /// that are only on flash.
    pub fn locate(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        out: &mut Vec<Option<BlockLocation>>,
    ) -> Vec<Cold> {
        self.memory.locate(space, ids, now, out);
        self.below(space, ids, now, true, |key| out[key].is_some())
    }

    /// Reads blocks from flash into memory. Concurrent requests for a block share one read.
    pub fn fetch(&self, cold: &[Cold], now: Millis, done: &FetchDone) {
        self.fetch_for(Flow::REPAIR, cold, now, done);
    }

    /// As [`TieredStore::fetch`], within a flow's fair share of the disk.
    pub fn fetch_for(&self, flow: Flow, cold: &[Cold], now: Millis, done: &FetchDone) {
        if let Some(tier) = &self.tier {
            tier.fetch((flow, false), cold, now, done);
        }
    }

    /// Works like [`TieredStore::fetch_for`] for blocks that will be requested soon. They stay in
    /// memory although nobody holds them.
    pub fn prefetch(&self, flow: Flow, cold: &[Cold], now: Millis, done: &FetchDone) {
        if let Some(tier) = &self.tier {
            tier.fetch((flow, true), cold, now, done);
        }
    }

    /// Returns how many reads a fetch of these blocks would start now.
    #[must_use]
    pub fn count_unread(&self, cold: &[Cold]) -> usize {
        self.tier.as_ref().map_or(0, |tier| tier.count_unread(cold))
    }

    /// Works like [`TieredStore::get`], but waits up to `deadline` for blocks on flash. A late
    /// block is a miss. Background work and tools use this.
    pub fn read(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        deadline: Duration,
        out: &mut Vec<Option<PinnedBlock>>,
    ) {
        let cold = self.get(space, ids, now, out);
        if cold.is_empty() {
            return;
        }
        let arrived = Arc::new((Mutex::new(Vec::new()), Condvar::new()));
        let arriving = Arc::clone(&arrived);
        let done: FetchDone = Arc::new(move |key, fetched| {
            arriving.0.lock().push((key, fetched));
            arriving.1.notify_all();
        });
        self.fetch(&cold, now, &done);
        let until = Instant::now() + deadline;
        let mut blocks = arrived.0.lock();
        while blocks.len() < cold.len() && !arrived.1.wait_until(&mut blocks, until).timed_out() {}
        for (key, fetched) in blocks.drain(..) {
            if let Fetched::Block(block) = fetched {
                out[key as usize] = Some(block);
            }
        }
    }

    /// Looks up on flash the ids for which `here` is false.
    pub(crate) fn below(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        touch: bool,
        here: impl Fn(usize) -> bool,
    ) -> Vec<Cold> {
        let Some(tier) = &self.tier else {
            return Vec::new();
        };
        let missing: Vec<u32> = (0..ids.len() as u32)
            .filter(|&key| !here(key as usize))
            .collect();
        if touch && missing.len() < ids.len() {
            // Tell flash about hits in memory, so that it does not evict blocks that are in use.
            tier.flash.note_use(space, ids, tier.time(now));
        }
        if missing.is_empty() {
            return Vec::new();
        }
        let wanted: Vec<BlockId> = missing.iter().map(|&key| ids[key as usize]).collect();
        let found = tier.lookup(space, &wanted, now, touch);
        let cold = |(key, location): (u32, Option<_>)| {
            Some(Cold {
                key,
                location: location?,
            })
        };
        missing.into_iter().zip(found).filter_map(cold).collect()
    }

    /// Reserves memory for the blocks of a put, and replaces `out` with one result per key.
    pub fn reserve(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation<ReservedBlock>>,
    ) {
        self.reserve_all(
            spec,
            writes,
            (write_id, now, false),
            now,
            out,
            |writes, out| {
                self.memory.reserve(spec, writes, write_id, now, out);
            },
        );
    }

    /// As [`TieredStore::reserve`], for blocks that were written elsewhere `age_ms` ago; see
    /// [`Engine::reserve_copies`].
    pub fn reserve_copies(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        age_ms: u64,
        now: Millis,
        out: &mut Vec<Reservation<ReservedBlock>>,
    ) {
        let write = (write_id, now.saturating_sub(age_ms), true);
        self.reserve_all(spec, writes, write, now, out, |writes, out| {
            let memory = &self.memory;
            memory.reserve_copies(spec, writes, write_id, age_ms, now, out);
        });
    }

    /// Reserves memory for the blocks that are not already on flash.
    fn reserve_all(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        (write_id, born, is_copy): (u32, Millis, bool),
        now: Millis,
        out: &mut Vec<Reservation<ReservedBlock>>,
        reserve: impl Fn(&[PutKey], &mut Vec<Reservation>),
    ) {
        let ids: Vec<BlockId> = match self.tier {
            Some(_) => writes.iter().map(|write| write.id).collect(),
            None => Vec::new(),
        };
        let mut stored = vec![false; writes.len()];
        // This lookup must not count as a use. Flash would remember each miss, and its write
        // admission would then treat every new block as one that it has seen before.
        let cold = found_too(
            self.below(spec.space, &ids, now, false, |_| false),
            &mut stored,
        );
        let used = self.tier.as_ref().map_or(now, |tier| tier.time(now));
        if let Some(tier) = self.tier.as_ref().filter(|_| !cold.is_empty() && !is_copy) {
            tier.flash.note_use(spec.space, &ids, used);
        }
        let lacking = writes.iter().zip(&stored).filter(|(_, stored)| !**stored);
        let lacking: Vec<PutKey> = lacking.map(|(write, _)| *write).collect();
        let mut reserved = Vec::new();
        if !lacking.is_empty() {
            reserve(&lacking, &mut reserved);
        }
        let mut reserved = reserved.into_iter();
        out.clear();
        out.extend(writes.iter().zip(stored).map(|(key, stored)| {
            let reservation = if stored { None } else { reserved.next() };
            let block_of = |slot| ReservedBlock {
                slot,
                name: PendingWrite {
                    spec: *spec,
                    key: *key,
                    write_id,
                    born,
                    used,
                    is_copy,
                },
                tier: self.tier.clone(),
                stamp: Stamp::ZERO,
                is_repair: false,
            };
            match reservation {
                None | Some(Reservation::Present) => Reservation::Present,
                Some(Reservation::Write(slot)) => Reservation::Write(block_of(slot)),
                Some(Reservation::Busy) => Reservation::Busy,
                Some(Reservation::Refused(reason)) => Reservation::Refused(reason),
                Some(Reservation::Duplicate) => Reservation::Duplicate,
            }
        }));
    }

    /// Commits blocks in memory, queues them for write-back, and returns whether each is now
    /// visible.
    ///
    /// # Panics
    /// Panics if a reservation belongs to another store.
    pub fn commit_batch(
        &self,
        reservations: impl IntoIterator<Item = (ReservedBlock, u32)>,
    ) -> Vec<bool> {
        let mut names = Vec::new();
        let slots = reservations.into_iter().map(|(reserved, crc)| {
            names.push(reserved.name);
            (reserved.slot, crc)
        });
        let visible = self.memory.commit_batch(slots);
        if let Some(tier) = &self.tier {
            let mut is_visible = visible.iter();
            names.retain(|_| is_visible.next() == Some(&true));
            tier.queue_write_back(&names);
        }
        visible
    }

    /// Drops every block of the space for good.
    pub fn drop_space(&self, space: u32) {
        let Some(tier) = &self.tier else {
            return self.memory.drop_space(space);
        };
        let _order = tier.order.lock();
        tier.flash.drop_space(space);
        self.memory.drop_space(space);
    }

    /// Drops the blocks on flash of all spaces that are not in `alive`. Call it after a restart.
    pub fn set_spaces_alive(&self, alive: &[u32]) {
        if let Some(tier) = &self.tier {
            tier.flash.set_spaces_alive(alive);
        }
    }

    /// Replaces `out` with the attributes of each block. This does not count as a use.
    pub fn stat(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut Vec<Option<BlockStat>>) {
        self.memory.stat(space, ids, now, out);
        for cold in self.below(space, ids, now, false, |key| out[key].is_some()) {
            out[cold.key as usize] = Some(BlockStat {
                crc: cold.location.crc,
                write_id: cold.location.write_id,
                position_class: 0,
                touches: 0,
                age_ms: cold.location.age_ms,
                pinned: false,
            });
        }
    }

    /// Bounds a tenant's bytes; `None` lifts the bound.
    pub fn set_tenant_limit(&self, tenant: u32, bytes: Option<u64>) {
        self.memory.set_tenant_limit(tenant, bytes);
        if let Some(tier) = &self.tier {
            tier.flash.set_tenant_limit(tenant, bytes);
        }
    }

    /// Blocks that left this node to make room for others, since its start.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.flash_evictions()
            .unwrap_or_else(|| self.memory.stats().evictions)
    }

    /// Returns whether one more block of this space is certain to evict another from this node. It
    /// is always false if flash takes cache blocks, because flash evicts later, in whole segments.
    /// Only [`TieredStore::evictions`] shows those evictions.
    #[must_use]
    pub fn would_evict(&self, spec: &SpaceSpec) -> bool {
        !self.memory.has_free_slot(spec) && self.flash_evictions().is_none()
    }

    /// Returns `None` unless the node has working flash that takes cache blocks.
    fn flash_evictions(&self) -> Option<u64> {
        let tier = self.tier.as_ref().filter(|tier| tier.takes_cache)?;
        let flash = tier.flash.stats();
        (!flash.failed && !flash.lost).then_some(flash.counters.evicted)
    }

    /// Whether flash held blocks when the store was opened.
    #[must_use]
    pub fn began_with_blocks(&self) -> bool {
        self.tier
            .as_ref()
            .is_some_and(|tier| tier.began_with_blocks)
    }

    /// Flushes the write-back queue and closes the flash store. Returns false if the disk still has
    /// operations in flight at the deadline. The memory tier keeps serving.
    pub fn close(&self, deadline: Duration) -> bool {
        let (Some(tier), Some(writer)) = (&self.tier, self.writer.lock().take()) else {
            return true;
        };
        let until = Instant::now() + deadline;
        tier.write_back.finish(until);
        // The thread waits only on the queue, which has stopped. A panic in it has already been
        // printed.
        let _ = writer.join();
        let rest = until.saturating_duration_since(Instant::now());
        tier.flash.close_within(rest)
    }

    /// Counters and gauges of the flash below memory, if there is any.
    #[must_use]
    pub fn stats(&self) -> Option<TierStats> {
        self.tier.as_ref().map(|tier| TierStats::of(tier))
    }
}

impl Drop for TieredStore {
    fn drop(&mut self) {
        self.close(CLOSE_DEADLINE);
    }
}

/// Sets `out` to true for each block in `cold`, and returns `cold`.
fn found_too(cold: Vec<Cold>, out: &mut [bool]) -> Vec<Cold> {
    for cold in &cold {
        out[cold.key as usize] = true;
    }
    cold
}
