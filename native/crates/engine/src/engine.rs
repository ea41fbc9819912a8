use std::os::fd::OwnedFd;
use std::sync::Arc;

use holdfast_checksum::crc32c;
use parking_lot::{Mutex, MutexGuard};

use crate::arena::Arena;
use crate::extent::ArenaExtent;
use crate::state::{Cleared, ExtentMove, Found, KeyResult, Put, Relocation, State, Step};
use crate::{
    BlockId, BlockLocation, BlockStat, ChunkStore, EngineConfig, EngineError, EngineStats,
    ListedBlock, Millis, PinTerms, PinnedBlock, PutKey, Reservation, SpaceSpec, WriteSlot,
};

/// The arena and its bookkeeping. They live as long as the engine or any handle to one of its
/// blocks.
pub(crate) struct Shared {
    arena: Arena,
    pub(crate) state: Mutex<State>,
}

impl Shared {
    pub(crate) fn address(&self, location: &BlockLocation) -> *mut u8 {
        // SAFETY: The engine creates every location from a slot, so its offset lies inside its
        // extent.
        unsafe {
            self.arena
                .extent_ptr(location.extent)
                .add(location.offset as usize)
        }
    }
}

/// The in-memory block store. Threads share it as `Arc<Engine>`, and a call takes the lock once per
/// batch.
///
/// Blocks and slots that the engine has handed out remain valid after the engine is dropped.
pub struct Engine {
    shared: Arc<Shared>,
}

impl Engine {
    /// Reserves, maps and prefaults the arena.
    ///
    /// # Errors
    /// The configuration breaks a rule, or the kernel refuses memory or file descriptors.
    pub fn new(config: EngineConfig) -> Result<Self, EngineError> {
        let config = config.validate()?;
        let count = (config.arena_bytes / config.extent_bytes) as u32;
        let arena = Arena::reserve(
            count,
            config.extent_bytes,
            config.prefault,
            config.huge_pages,
        )?;
        let mut extents = Vec::with_capacity(count as usize);
        for number in 0..count {
            extents.push(ArenaExtent::new(
                Arc::new(arena.install(number)?),
                number + 1,
            ));
        }
        let state = State::new(&config, extents).map_err(|source| EngineError::Index { source })?;
        Ok(Self {
            shared: Arc::new(Shared {
                arena,
                state: Mutex::new(state),
            }),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    /// Locks the state and advances its clock to `now`.
    fn state_at(&self, now: Millis) -> MutexGuard<'_, State> {
        let mut state = self.state();
        state.note_time(now);
        state
    }

    pub(crate) fn is_own(&self, shared: &Arc<Shared>) -> bool {
        Arc::ptr_eq(shared, &self.shared)
    }

    pub(crate) fn held(&self, found: &Found) -> PinnedBlock {
        PinnedBlock::new(self.shared.clone(), found)
    }

    /// Reports for each id whether its block is committed and unexpired. This does not count as a
    /// use.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn exists(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        assert_eq!(ids.len(), out.len(), "one answer for each id");
        self.state_at(now).exists(space, ids, now, out);
    }

    /// Replaces `out` with one entry per id. A returned block stays in place until its handle is
    /// dropped.
    pub fn get(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        out: &mut Vec<Option<PinnedBlock>>,
    ) {
        let mut found = Vec::new();
        self.state_at(now).lookup(space, ids, now, true, &mut found);
        out.clear();
        out.extend(found.iter().map(|found| Some(self.held(found.as_ref()?))));
    }

    /// Unpins many blocks under one acquisition of the lock. Blocks of another engine are released
    /// too.
    pub fn release_batch(&self, blocks: impl IntoIterator<Item = PinnedBlock>) {
        // Collect before locking, because the iterator may be slow or may take the lock itself.
        let (own, others): (Vec<_>, Vec<_>) = blocks
            .into_iter()
            .filter_map(PinnedBlock::into_slot)
            .partition(|(shared, _)| self.is_own(shared));
        let mut state = self.state();
        for &(_, slot) in &own {
            state.release(slot);
        }
        drop(state);
        for (shared, slot) in others {
            shared.state.lock().release(slot);
        }
    }

    /// Works like [`Engine::exists`], but also counts as a use of each block. This is for blocks
    /// whose bytes the caller has read from somewhere else.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn touch(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        assert_eq!(ids.len(), out.len(), "one answer for each id");
        self.state_at(now).touch_many(space, ids, now, out);
    }

    /// Replaces `out` with the location of each block, and records a use without pinning the block.
    ///
    /// The block may be evicted and overwritten at any time, so the reader must copy it and then
    /// verify the checksum of the copy.
    pub fn locate(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        out: &mut Vec<Option<BlockLocation>>,
    ) {
        let mut found = Vec::new();
        self.state_at(now)
            .lookup(space, ids, now, false, &mut found);
        out.clear();
        out.extend(found.iter().map(|found| found.map(|found| found.location)));
    }

    /// Returns the memory file of an extent, for a client of `tenant` to map read-only. Returns
    /// `None` if the extent's file or tenant has changed since [`Engine::locate`] returned `view`.
    /// The caller must then treat the block as a miss.
    pub fn export_view(&self, extent: u32, view: u32, tenant: u32) -> Option<Arc<OwnedFd>> {
        self.state().export_view(extent, view, tenant)
    }

    /// Returns the size of one arena extent, which is also the size of its memory file.
    #[must_use]
    pub fn extent_bytes(&self) -> u64 {
        self.shared.arena.extent_bytes()
    }

    /// Registers a callback that gets an extent's number before that extent's memory is replaced.
    /// This happens when an extent that clients have mapped changes tenant. The callback must drop
    /// any RDMA registration of the extent. Only the first callback is kept.
    pub fn watch_extents(&self, watcher: impl Fn(u32) + Send + Sync + 'static) {
        self.shared.arena.watch(Box::new(watcher));
    }

    /// Returns the address and length in bytes of the arena, which is one contiguous range.
    #[must_use]
    pub fn arena_range(&self) -> (*mut u8, u64) {
        let extents = u64::from(self.state().extents.len());
        (self.shared.arena.base(), extents * self.extent_bytes())
    }

    /// Returns whether one more block of this space can be stored now without an eviction.
    #[must_use]
    pub fn has_free_slot(&self, spec: &SpaceSpec) -> bool {
        self.state().has_free_slot(spec)
    }

    /// Reserves a slot for each block of a put, and replaces `out` with one result per write.
    pub fn reserve(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation>,
    ) {
        self.reserve_all(Put::new(spec, writes, write_id, now), now, out);
    }

    /// Works like [`Engine::reserve`] for copies of blocks that were written elsewhere `age_ms`
    /// ago. A copy expires with its original, and a delete cancels a copy that is not yet
    /// committed.
    pub fn reserve_copies(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        age_ms: u64,
        now: Millis,
        out: &mut Vec<Reservation>,
    ) {
        let put = Put::new(spec, writes, write_id, now).copying(age_ms);
        self.reserve_all(put, now, out);
    }

    pub(crate) fn reserve_all(&self, mut put: Put<'_>, now: Millis, out: &mut Vec<Reservation>) {
        loop {
            // Release the lock before clearing an extent.
            let step = self.state_at(now).advance_put(&mut put);
            match step {
                Step::Done => break,
                Step::Again => {}
                Step::Relocate(relocations) => self.relocate(&relocations),
                Step::Move(extent) => {
                    if !self.clear_extent(&extent) {
                        put.stay();
                    }
                }
            }
        }
        out.clear();
        out.extend(put.results.into_iter().map(|result| match result {
            KeyResult::Write {
                slot,
                location,
                slot_bytes,
            } => Reservation::Write(WriteSlot::new(
                self.shared.clone(),
                slot,
                location,
                slot_bytes as usize,
            )),
            KeyResult::Present => Reservation::Present,
            KeyResult::Busy => Reservation::Busy,
            KeyResult::Refused(reason) => Reservation::Refused(reason),
            KeyResult::Duplicate => Reservation::Duplicate,
        }));
    }

    /// Copies blocks to their new slots without holding the lock.
    fn relocate(&self, relocations: &[Relocation]) {
        for Relocation { source, target, .. } in relocations {
            let (from, to) = (self.shared.address(source), self.shared.address(target));
            // SAFETY: The two slots are distinct, mapped and large enough for the block. Until the
            // relocation ends, the source is held and immutable, and only we use the target.
            unsafe { std::ptr::copy_nonoverlapping(from, to, source.block_bytes as usize) };
        }
        let mut state = self.state();
        for relocation in relocations {
            state.finish_relocation(relocation);
        }
    }

    /// Clears an extent that changes tenant, without holding the lock. Returns false if the kernel
    /// refuses.
    fn clear_extent(&self, moved: &ExtentMove) -> bool {
        let cleared = if moved.replace {
            match self.shared.arena.install(moved.extent) {
                Ok(file) => Cleared::Replaced(file),
                Err(_) => Cleared::Failed,
            }
        } else {
            self.shared.arena.zero(moved.extent);
            Cleared::Zeroed
        };
        self.state().finish_move(moved, cleared)
    }

    /// Commits many slots under one acquisition of the lock, and returns whether each is now
    /// visible. A slot is not visible if its space or group was dropped, or if it is a copy of a
    /// deleted block.
    ///
    /// # Panics
    /// Panics if a slot belongs to another engine.
    pub fn commit_batch(&self, slots: impl IntoIterator<Item = (WriteSlot, u32)>) -> Vec<bool> {
        let slots: Vec<(WriteSlot, u32)> = slots.into_iter().collect();
        let slots = slots.into_iter().map(|(slot, crc)| {
            let (shared, slot) = slot.into_slot();
            assert!(self.is_own(&shared), "a slot of this engine");
            (slot, crc)
        });
        let slots: Vec<_> = slots.collect();
        let mut state = self.state();
        for &(slot, _) in &slots {
            state.prefetch_slot(slot);
        }
        let commit = |(slot, crc)| state.commit(slot, crc);
        slots.into_iter().map(commit).collect()
    }

    /// Deletes the blocks and cancels incoming copies of them. Reports for each id whether it was
    /// readable.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn delete(&self, space: u32, ids: &[BlockId], out: &mut [bool]) {
        assert_eq!(ids.len(), out.len(), "one answer for each id");
        self.state().delete(space, ids, out);
    }

    /// Drops committed blocks without cancelling any write in progress. This is for a caller that
    /// has stored the blocks elsewhere or is about to write them again.
    pub fn forget(&self, space: u32, ids: &[BlockId]) {
        self.state().forget(space, ids);
    }

    /// Deletes each block only if it still has the given write id, and reports whether it did. A
    /// late call therefore cannot delete a block that was put again.
    ///
    /// # Panics
    /// Panics if `out` and `writes` differ in length.
    pub fn delete_writes(&self, space: u32, writes: &[(BlockId, u32)], out: &mut [bool]) {
        assert_eq!(writes.len(), out.len(), "one answer for each write");
        self.state().delete_writes(space, writes, out);
    }

    /// Pins blocks against eviction until `until`, within the tenant's `pin_bytes_max`, and reports
    /// success for each id. A time that is not after `now` removes the pin.
    ///
    /// If another tenant or block size needs a pinned block's extent, the block moves to another
    /// slot. If no slot is available, the pin ends early in two cases: its tenant uses more than an
    /// equal share of the arena, or a few scattered pins leave no extent for another block size.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn pin(&self, space: u32, ids: &[BlockId], until: Millis, now: Millis, out: &mut [bool]) {
        self.pin_for(
            space,
            ids,
            PinTerms {
                is_retention: false,
                until,
            },
            now,
            out,
        );
    }

    /// Works like [`Engine::pin`] for a plain pin or a retention. Retentions are limited to half of
    /// the tenant's memory instead of `pin_bytes_max`.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn pin_for(
        &self,
        space: u32,
        ids: &[BlockId],
        terms: PinTerms,
        now: Millis,
        out: &mut [bool],
    ) {
        assert_eq!(ids.len(), out.len(), "one answer for each id");
        self.state_at(now).pin(space, ids, terms, now, out);
    }

    /// Verifies the checksum of the block that `write_id` wrote. Drops a corrupt block and returns
    /// true.
    pub fn drop_if_corrupt(&self, space: u32, id: &BlockId, write_id: u32) -> bool {
        let Some(found) = self.state().hold_written(space, id, write_id) else {
            return false;
        };
        let block = self.held(&found);
        if crc32c(block.as_slice()) == block.crc() {
            return false;
        }
        // The block is still pinned, so another block with the same write id cannot have replaced
        // it.
        self.state().drop_corrupt(space, id, write_id)
    }

    /// Replaces `out` with the attributes of each block. This does not count as a use.
    pub fn stat(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut Vec<Option<BlockStat>>) {
        self.state_at(now).stat(space, ids, now, out);
    }

    /// Drops every block of the space. The blocks become unreachable at once, their memory may be
    /// freed later, and writes in progress will not commit.
    pub fn drop_space(&self, space: u32) {
        self.state().drop_space(space);
    }

    /// Drops the blocks whose space and group `keep` rejects. One call examines at most `budget`
    /// slots, and never more than 65,536. Pass 0 as the first `cursor`; the call returns the next
    /// one, or 0 at the end. `keep` runs under the engine's lock, so it must be quick and must not
    /// call the engine.
    pub fn retain_groups(
        &self,
        cursor: u64,
        budget: usize,
        group_count: u32,
        keep: &dyn Fn(u32, u32) -> bool,
    ) -> u64 {
        self.state()
            .retain_groups(cursor, budget, group_count, keep)
    }

    /// Appends to `out` up to `limit` live blocks of the groups that `wanted` accepts. Pass 0 as
    /// the first `cursor`. The call returns the next cursor, or 0 at the end, and can append
    /// nothing even before the end. `wanted` runs under the engine's lock, as in
    /// [`Engine::retain_groups`].
    pub fn list(
        &self,
        cursor: u64,
        limit: usize,
        group_count: u32,
        wanted: &dyn Fn(u32) -> bool,
        now: Millis,
        out: &mut Vec<ListedBlock>,
    ) -> u64 {
        self.state_at(now)
            .list(cursor, limit, group_count, wanted, now, out)
    }

    /// Drops expired blocks and returns their number. One call examines at most `budget` slots, and
    /// never more than 65,536. The next call continues where this one stopped.
    ///
    /// The caller must sweep all slots within 500 times the shortest time to live. Stored creation
    /// times wrap around after twice that period, so an expired block could look new again.
    pub fn sweep(&self, now: Millis, budget: usize) -> usize {
        self.state_at(now).sweep(now, budget)
    }

    /// Sets a tenant's quota in bytes, or removes it with `None`. Later puts evict any excess.
    pub fn set_tenant_limit(&self, tenant: u32, bytes: Option<u64>) {
        self.state().set_tenant_limit(tenant, bytes);
    }

    /// Counters and gauges.
    #[must_use]
    pub fn stats(&self) -> EngineStats {
        self.state().stats()
    }

    /// Returns the bytes of memory that the engine uses for bookkeeping rather than for blocks.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.state().index_bytes()
    }

    /// Checks every counter against the records that it sums. Only tests call this, as it visits
    /// every slot.
    ///
    /// # Panics
    /// Panics on a mismatch.
    #[doc(hidden)]
    pub fn verify(&self) {
        self.state().verify();
    }
}

impl ChunkStore for Engine {
    type Block = PinnedBlock;
    type Slot = WriteSlot;

    fn exists(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        self.exists(space, ids, now, out);
    }

    fn get(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut Vec<Option<PinnedBlock>>) {
        self.get(space, ids, now, out);
    }

    fn reserve(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation>,
    ) {
        self.reserve(spec, writes, write_id, now, out);
    }

    fn delete(&self, space: u32, ids: &[BlockId], out: &mut [bool]) {
        self.delete(space, ids, out);
    }

    fn drop_space(&self, space: u32) {
        self.drop_space(space);
    }
}
