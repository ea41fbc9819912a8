//! Puts: a batch reserves its slots in steps, between which the lock is released.
//!
//! Invariants:
//! - Keys are decided in order, and `results` has one entry for each that is decided.
//! - A put takes at most `STEPS_MAX` steps.
//! - Clearing an extent and copying blocks are left to the caller, who does them without the lock.

use std::collections::HashSet;

use super::drain::Claim;
use super::place::{ExtentMove, Placed};
use super::relocate::Relocation;
use super::{Found, LOOKUP_KEYS, State};
use crate::record::{Record, Slot, SlotState, SpaceHandle};
use crate::state::class::{class_key, slot_bytes};
use crate::{BlockId, BlockLocation, Millis, PutKey, RefusedReason, SpaceSpec};
use holdfast_index::prefetch;

/// A put may release the lock this many times. Its remaining keys are then reported as busy.
const STEPS_MAX: u32 = 65_536;

#[derive(Debug, Clone, Copy)]
pub(crate) enum KeyResult {
    Write {
        slot: Slot,
        location: BlockLocation,
        slot_bytes: u64,
    },
    Present,
    Busy,
    Refused(RefusedReason),
    Duplicate,
}

/// The action that the caller must take before a put can continue.
pub(crate) enum Step {
    Done,
    /// Release the lock briefly for other threads, then continue.
    Again,
    /// Clear this extent outside the lock, then hand it back by [`State::finish_move`].
    Move(ExtentMove),
    /// Copy these blocks outside the lock, then call [`State::finish_relocation`] for each.
    Relocate(Vec<Relocation>),
}

/// A batch of reservations in progress.
pub(crate) struct Put<'a> {
    pub(super) spec: &'a SpaceSpec,
    writes: &'a [PutKey],
    write_id: u32,
    age_ms: u64,
    /// Whether the blocks are copies of blocks that remain stored elsewhere.
    pub(super) copies: bool,
    /// Whether `spec` may be outdated, and so must not update a registered space.
    keeps_terms: bool,
    pub(super) now: Millis,
    steps: u32,
    /// Set when nothing could be evicted for a key, so that later keys do not try again under the
    /// same lock.
    pub(super) stuck: bool,
    /// The classes to evict from when the tenant is at its quota, least recently used last. The
    /// list is computed again each time the put takes the lock.
    pub(super) sources: Option<Vec<u32>>,
    /// Set when an extent could not be cleared. The put then uses only the extents that its class
    /// has.
    pub(super) stays: bool,
    /// The extent that this put is emptying in order to take it over, and the class that owns it.
    pub(super) draining: Option<(u32, u32)>,
    pub(super) claim: Claim,
    /// The slots reserved so far. The set is built only when an id may occur twice in the batch.
    own_slots: Option<HashSet<Slot>>,
    pub(crate) results: Vec<KeyResult>,
}

impl<'a> Put<'a> {
    pub(crate) fn new(
        spec: &'a SpaceSpec,
        writes: &'a [PutKey],
        write_id: u32,
        now: Millis,
    ) -> Self {
        Self {
            spec,
            writes,
            write_id,
            age_ms: 0,
            copies: false,
            keeps_terms: false,
            now,
            steps: 0,
            stuck: false,
            sources: None,
            stays: false,
            draining: None,
            claim: Claim::Yields,
            own_slots: None,
            results: Vec::with_capacity(writes.len()),
        }
    }

    /// Marks the blocks as copies of blocks that were written elsewhere `age_ms` ago.
    pub(crate) fn copying(self, age_ms: u64) -> Self {
        Self {
            age_ms,
            copies: true,
            ..self
        }
    }

    pub(crate) fn keeping_terms(self) -> Self {
        Self {
            keeps_terms: true,
            ..self
        }
    }

    pub(crate) fn stay(&mut self) {
        self.stays = true;
    }

    fn owns(&mut self, slot: Slot) -> bool {
        let results = &self.results;
        self.own_slots
            .get_or_insert_with(|| {
                let slots = results.iter().filter_map(|result| match result {
                    KeyResult::Write { slot, .. } => Some(*slot),
                    _ => None,
                });
                slots.collect()
            })
            .contains(&slot)
    }
}

impl State {
    /// Advances a put as far as it can go while the lock is held.
    pub(crate) fn advance_put(&mut self, put: &mut Put<'_>) -> Step {
        put.steps += 1;
        put.stuck = false;
        put.sources = None;
        if put.steps > STEPS_MAX {
            self.abandon_drain(put);
            self.fill(put, KeyResult::Busy);
            return Step::Done;
        }
        self.expire_pins(put.now);
        let handle = match self.space_for(put) {
            Ok(handle) => handle,
            Err(reason) => {
                self.abandon_drain(put);
                self.fill(put, KeyResult::Refused(reason));
                return Step::Done;
            }
        };
        let class = self.spaces.get(handle).class;
        self.begin_batch(class);
        self.resume_drain(class, put);
        while put.results.len() < put.writes.len() {
            let first = put.results.len();
            let last = put.writes.len().min(first + LOOKUP_KEYS);
            for write in &put.writes[first..last] {
                self.table.probe(self.hash.of(&write.id));
            }
            for index in first..last {
                match self.reserve_one(put, handle, index) {
                    Ok(result) => self.settle_result(put, result),
                    Err(step) => return step,
                }
            }
        }
        self.abandon_drain(put);
        Step::Done
    }

    fn settle_result(&mut self, put: &mut Put<'_>, result: KeyResult) {
        match result {
            KeyResult::Busy => self.counters.busy += 1,
            KeyResult::Refused(_) => self.counters.refused += 1,
            KeyResult::Write { slot, .. } => {
                if let Some(own) = &mut put.own_slots {
                    own.insert(slot);
                }
            }
            KeyResult::Present | KeyResult::Duplicate => {}
        }
        put.results.push(result);
    }

    fn fill(&mut self, put: &mut Put<'_>, result: KeyResult) {
        while put.results.len() < put.writes.len() {
            self.settle_result(put, result);
        }
    }

    /// Returns the handle of the put's space, and registers the space if it is new.
    fn space_for(&mut self, put: &Put<'_>) -> Result<SpaceHandle, RefusedReason> {
        let spec = put.spec;
        self.check_size(spec)?;
        if let Some(handle) = self.spaces.handle(spec.space) {
            let known = self.spaces.get(handle);
            if (known.tenant, known.block_bytes) != (spec.tenant, spec.block_bytes) {
                return Err(RefusedReason::SpaceMismatch {
                    tenant: known.tenant,
                    block_bytes: known.block_bytes,
                });
            }
            if !put.keeps_terms {
                self.spaces.renew(handle, spec);
            }
            return Ok(handle);
        }
        let class = self.class_for(spec);
        if let Some(handle) = self.spaces.register(spec, class) {
            return Ok(handle);
        }
        if let Some(other) = self.spaces.to_give_way() {
            self.drop_space(other);
        }
        self.spaces
            .register(spec, class)
            .ok_or(RefusedReason::TooManySpaces)
    }

    fn check_size(&self, spec: &SpaceSpec) -> Result<(), RefusedReason> {
        if spec.block_bytes == 0 {
            return Err(RefusedReason::Empty);
        }
        if u64::from(spec.block_bytes) > self.extent_bytes {
            return Err(RefusedReason::TooLarge {
                block_bytes: spec.block_bytes,
                extent_bytes: self.extent_bytes,
            });
        }
        Ok(())
    }

    pub(crate) fn check_fits(&self, spec: &SpaceSpec) -> Result<(), RefusedReason> {
        self.check_size(spec)?;
        let needed = slot_bytes(spec.block_bytes, self.page_slots);
        match self.tenants.get(spec.tenant).limit_bytes {
            Some(limit_bytes) if needed > limit_bytes => Err(RefusedReason::Quota { limit_bytes }),
            _ => Ok(()),
        }
    }

    fn reserve_one(
        &mut self,
        put: &mut Put<'_>,
        handle: SpaceHandle,
        index: usize,
    ) -> Result<KeyResult, Step> {
        let write = put.writes[index];
        if let Some(slot) = self.find(handle, &write.id) {
            let record = self.extents.record(slot);
            if record.state() == SlotState::Writing {
                let own = record.write_id == put.write_id && put.owns(slot);
                return Ok(if own {
                    KeyResult::Duplicate
                } else {
                    KeyResult::Busy
                });
            }
            if self.is_live(record, put.now) {
                self.touch(slot);
                return Ok(KeyResult::Present);
            }
            self.counters.expired += 1;
            self.unlink(slot);
        }
        let class = self.spaces.get(handle).class;
        match self.place(class, put) {
            Placed::Slot(slot) => Ok(self.begin_write(put, handle, index, slot)),
            Placed::Busy => Ok(KeyResult::Busy),
            Placed::Refused(reason) => Ok(KeyResult::Refused(reason)),
            Placed::Again => Err(Step::Again),
            Placed::Move(extent) => Err(Step::Move(extent)),
            Placed::Relocate(relocations) => Err(Step::Relocate(relocations)),
        }
    }

    /// Fills in the record of a free slot for the block that is about to be written.
    fn begin_write(
        &mut self,
        put: &Put<'_>,
        handle: SpaceHandle,
        index: usize,
        slot: Slot,
    ) -> KeyResult {
        let write = put.writes[index];
        let hash = self.hash.of(&write.id);
        let space = self.spaces.get_mut(handle);
        space.records += 1;
        let birth = space.birth(put.age_ms, put.now);
        let (block_bytes, class) = (space.block_bytes, space.class);
        let class = &mut self.classes[class as usize];
        let metadata = class.admit(write.position);
        class.used += 1;
        let slot_bytes = class.slot_bytes;
        self.engine_time += slot_bytes;
        self.tenants.account(class.tenant).used_bytes += slot_bytes;
        let record = Record::writing(write.id, handle, put.write_id, metadata, birth);
        *self.extents.record_mut(slot) = if put.copies { record.copying() } else { record };
        let hashes = super::RecordHashes(&self.extents, self.hash);
        if !self.table.insert(hash, slot, &hashes) {
            self.free(slot);
            return KeyResult::Busy;
        }
        self.extents.owner_mut(slot).held += 1;
        self.spaces.get_mut(handle).writing += 1;
        self.counters.blocks_in_flight += 1;
        KeyResult::Write {
            slot,
            location: self.location(slot, block_bytes),
            slot_bytes,
        }
    }

    pub(crate) fn prefetch_slot(&self, slot: Slot) {
        prefetch(self.extents.record_address(slot));
    }

    /// Returns false if the block or its space was dropped during the write.
    pub(crate) fn is_wanted(&self, slot: Slot) -> bool {
        let record = self.extents.record(slot);
        let dropped = self.spaces.get(record.space()).dropped;
        !dropped && record.state() != SlotState::Doomed
    }

    /// Makes a written block visible; false when it was dropped meanwhile.
    pub(crate) fn commit(&mut self, slot: Slot, crc: u32) -> bool {
        if !self.is_wanted(slot) {
            self.end_write(slot);
            return false;
        }
        self.counters.blocks_in_flight -= 1;
        self.counters.blocks += 1;
        self.counters.stored += 1;
        self.extents.owner_mut(slot).held -= 1;
        let record = self.extents.record_mut(slot);
        self.spaces.get_mut(record.space()).writing -= 1;
        record.crc = crc;
        record.set_state(SlotState::Committed);
        true
    }

    /// Commits a block that was read from flash, and pins it once for each reader.
    pub(crate) fn commit_read(
        &mut self,
        slot: Slot,
        crc: u32,
        readers: usize,
        stays: bool,
    ) -> Option<Found> {
        let space = self.extents.record(slot).space();
        if !self.commit(slot, crc) {
            return None;
        }
        for _ in 0..readers {
            self.hold(slot);
        }
        if !stays && readers > 0 {
            self.pins.let_pass(slot);
        }
        let block_bytes = self.spaces.get(space).block_bytes;
        Some(Found {
            slot,
            location: self.location(slot, block_bytes),
        })
    }

    pub(crate) fn has_free_extents(&self) -> bool {
        !self.extents_free.is_empty()
    }

    pub(crate) fn has_free_slot(&mut self, spec: &SpaceSpec) -> bool {
        let tenant = self.tenants.get(spec.tenant);
        let used_bytes = tenant.used_bytes + slot_bytes(spec.block_bytes, self.page_slots);
        let class = self.class_numbers.get(&class_key(spec)).copied();
        tenant.limit_bytes.is_none_or(|limit| used_bytes <= limit)
            && (self.has_free_extents() || class.and_then(|it| self.partial_extent(it)).is_some())
    }

    pub(crate) fn abort(&mut self, slot: Slot) {
        self.counters.aborted += 1;
        self.end_write(slot);
    }

    fn end_write(&mut self, slot: Slot) {
        self.counters.blocks_in_flight -= 1;
        let record = self.extents.record(slot);
        self.spaces.get_mut(record.space()).writing -= 1;
        if record.state() == SlotState::Writing {
            self.table.remove(self.hash.of(&record.id), slot);
        }
        let number = self.extents.extent_of(slot);
        self.extents.extent_mut(number).held -= 1;
        self.free(slot);
        self.release_if_empty(number);
    }

    /// Drops a committed block if it still has this write id, and returns whether it did.
    pub(crate) fn drop_corrupt(&mut self, space: u32, id: &BlockId, write_id: u32) -> bool {
        let slot = self
            .spaces
            .handle(space)
            .and_then(|handle| self.find(handle, id));
        let Some(slot) = slot else {
            return false;
        };
        let record = self.extents.record(slot);
        if !record.is_visible() || record.write_id != write_id {
            return false;
        }
        self.counters.corrupt += 1;
        self.discard(slot);
        true
    }
}
