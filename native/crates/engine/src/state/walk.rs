use holdfast_wire::group_of;

use super::State;
use crate::extent::NO_CLASS;
use crate::record::{Slot, SlotState};
use crate::{ListedBlock, Millis, eviction::position_of_class};

/// The most slots that one call examines, which bounds the time for which the lock is held.
pub(crate) const LOOK_SLOTS_MAX: usize = 65_536;

/// The position of a walk over all slots. Its numeric form is 0 at both the start and the end.
#[derive(Clone, Copy)]
struct Cursor {
    extent: u32,
    place: u32,
}

impl Cursor {
    fn from_number(number: u64) -> Self {
        Self {
            extent: (number >> 32) as u32,
            place: number as u32,
        }
    }

    fn number(self) -> u64 {
        u64::from(self.extent) << 32 | u64::from(self.place)
    }
}

impl State {
    /// Examines up to `budget` slots from `cursor`, and calls `visit` for each one in use. `visit`
    /// may drop the slot, and returns whether to continue. Returns the next cursor, or 0 at the
    /// end.
    fn walk(
        &mut self,
        cursor: u64,
        budget: usize,
        mut visit: impl FnMut(&mut Self, u32, u32) -> bool,
    ) -> u64 {
        let mut at = Cursor::from_number(cursor);
        let mut looked = 0;
        let budget = budget.clamp(1, LOOK_SLOTS_MAX);
        while at.extent < self.extents.len() {
            let extent = self.extents.extent(at.extent);
            if extent.class == NO_CLASS || at.place >= extent.slots() {
                at = Cursor {
                    extent: at.extent + 1,
                    place: 0,
                };
                continue;
            }
            if looked == budget {
                return at.number();
            }
            looked += 1;
            let place = at.place;
            at.place += 1;
            if !extent.records[place].is_free() && !visit(self, at.extent, place) {
                return at.number();
            }
        }
        0
    }

    /// Drops expired blocks and those of dropped spaces, continuing where the last call stopped.
    pub(crate) fn sweep(&mut self, now: Millis, budget: usize) -> usize {
        self.expire_pins(now);
        let mut dropped = 0;
        self.swept = self.walk(self.swept, budget, |state, extent, place| {
            let record = &state.extents.extent(extent).records[place];
            if !record.is_visible() || state.is_live(record, now) {
                return true;
            }
            if state.spaces.get(record.space()).dropped {
                state.counters.deleted += 1;
            } else {
                state.counters.expired += 1;
            }
            dropped += 1;
            state.discard(state.extents.slot(extent, place));
            true
        });
        dropped
    }

    /// Drops the blocks whose space and group `keep` rejects, and cancels writes of such blocks.
    pub(crate) fn retain_groups(
        &mut self,
        cursor: u64,
        budget: usize,
        group_count: u32,
        keep: &dyn Fn(u32, u32) -> bool,
    ) -> u64 {
        // Rewind to any block that was relocated to an earlier slot, so that the walk sees it.
        let cursor = cursor.min(std::mem::replace(&mut self.relocated, u64::MAX));
        self.walk(cursor, budget, |state, extent, place| {
            let record = &state.extents.extent(extent).records[place];
            let space = state.spaces.get(record.space()).number;
            let is_kept = keep(space, group_of(&record.id, group_count));
            if record.state() != SlotState::Doomed && !is_kept {
                state.counters.deleted += u64::from(record.is_visible());
                state.discard(state.extents.slot(extent, place));
            }
            true
        })
    }

    pub(super) fn note_relocated(&mut self, slot: Slot) {
        let (extent, place) = (self.extents.extent_of(slot), self.extents.place_of(slot));
        self.relocated = self.relocated.min(Cursor { extent, place }.number());
    }

    pub(crate) fn list(
        &mut self,
        cursor: u64,
        limit: usize,
        group_count: u32,
        wanted: &dyn Fn(u32) -> bool,
        now: Millis,
        out: &mut Vec<ListedBlock>,
    ) -> u64 {
        let full = out.len().saturating_add(limit);
        if limit == 0 {
            return cursor;
        }
        self.walk(cursor, LOOK_SLOTS_MAX, |state, extent, place| {
            let record = &state.extents.extent(extent).records[place];
            if state.is_live(record, now) && wanted(group_of(&record.id, group_count)) {
                let space = state.spaces.get(record.space());
                out.push(ListedBlock {
                    id: record.id,
                    space: space.number,
                    tenant: space.tenant,
                    block_bytes: space.block_bytes,
                    crc: record.crc,
                    write_id: record.write_id,
                    position: position_of_class(record.metadata.position_class()),
                    idle_ms: 0,
                    ttl_left_ms: space.ttl_left_ms(record.birth, now),
                });
            }
            out.len() < full
        })
    }

    /// Returns an extent's memory file, if the file is still number `view` and belongs to `tenant`.
    pub(crate) fn export_view(
        &mut self,
        extent: u32,
        view: u32,
        tenant: u32,
    ) -> Option<std::sync::Arc<std::os::fd::OwnedFd>> {
        if extent >= self.extents.len() {
            return None;
        }
        let owner = self.extents.extent_mut(extent);
        let class = self.classes.get(owner.class as usize)?;
        if owner.view != view || class.tenant != tenant {
            return None;
        }
        owner.exported = true;
        Some(owner.file.clone())
    }

    pub(crate) fn set_tenant_limit(&mut self, tenant: u32, bytes: Option<u64>) {
        self.tenants.account(tenant).limit_bytes = bytes;
        self.fit_retentions(tenant, bytes.unwrap_or(u64::MAX));
    }
}
