//! The engine's methods that the tiered store calls.

use std::sync::Arc;

use crate::handles::{PinnedBlock, WriteSlot};
use crate::state::Put;
use crate::{BlockId, Engine, Millis, PutKey, RefusedReason, Reservation, SpaceSpec};

impl Engine {
    /// Reserves slots for blocks that are being read from flash, like [`Engine::reserve_copies`].
    /// `spec` may be outdated, so it does not update the space's settings.
    pub fn reserve_reads(
        &self,
        spec: &SpaceSpec,
        blocks: &[PutKey],
        write_id: u32,
        age_ms: u64,
        now: Millis,
        out: &mut Vec<Reservation>,
    ) {
        let put = Put::new(spec, blocks, write_id, now).copying(age_ms);
        self.reserve_all(put.keeping_terms(), now, out);
    }

    /// Commits a block that was read from flash, and returns `readers` pins on it. The block is
    /// dropped when its last pin is released, unless `stays` is set or another request uses it.
    /// Returns no pins if the block, its space or its group was deleted during the read.
    ///
    /// # Panics
    /// Panics if the slot belongs to another engine.
    pub fn commit_read(
        &self,
        slot: WriteSlot,
        crc: u32,
        readers: usize,
        stays: bool,
    ) -> Vec<PinnedBlock> {
        let (shared, slot) = slot.into_slot();
        assert!(self.is_own(&shared), "a slot of this engine");
        let found = self.state().commit_read(slot, crc, readers, stays);
        let block = |found: &_| PinnedBlock::new(Arc::clone(&shared), found);
        found.map_or_else(Vec::new, |found| {
            (0..readers).map(|_| block(&found)).collect()
        })
    }

    /// Pins the blocks among `ids` that the put `write_id` wrote, and returns them in `out`. This
    /// does not count as a use.
    pub fn hold_written(
        &self,
        space: u32,
        ids: &[BlockId],
        write_id: u32,
        out: &mut Vec<Option<PinnedBlock>>,
    ) {
        let mut state = self.state();
        let found: Vec<_> = ids
            .iter()
            .map(|id| state.hold_written(space, id, write_id))
            .collect();
        drop(state);
        out.clear();
        out.extend(found.iter().map(|found| Some(self.held(found.as_ref()?))));
    }

    /// Checks that the engine could ever hold a block of this space.
    ///
    /// # Errors
    /// The block size exceeds an extent or the tenant's quota.
    pub fn check_fits(&self, spec: &SpaceSpec) -> Result<(), RefusedReason> {
        self.state().check_fits(spec)
    }

    /// Returns how many blocks a tenant may retain, if they are small.
    #[must_use]
    pub fn retained_blocks_max(&self, tenant: u32) -> u64 {
        self.state().retained_blocks_max(tenant)
    }

    /// Returns whether any extent is unassigned.
    #[must_use]
    pub fn has_free_extents(&self) -> bool {
        self.state().has_free_extents()
    }
}
