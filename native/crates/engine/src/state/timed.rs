use super::State;
use crate::record::{Slot, SlotState};
use crate::{BlockId, Millis};

/// The most expired timed pins that one call removes.
const ENDED_PER_CALL: usize = 64;
/// The number of times that expired pins are removed before a new pin is refused.
const REFUSAL_ROUNDS: usize = 64;

impl State {
    /// Pins live blocks until `until`, within the tenant's limit. A past time removes the pin.
    pub(crate) fn pin(
        &mut self,
        space: u32,
        ids: &[BlockId],
        until: Millis,
        now: Millis,
        out: &mut [bool],
    ) {
        self.expire_pins(now);
        let until = if until > now { until } else { 0 };
        for (id, done) in ids.iter().zip(out) {
            *done = self.pin_one(space, id, until, now);
        }
    }

    fn pin_one(&mut self, space: u32, id: &BlockId, until: Millis, now: Millis) -> bool {
        let slot = self
            .spaces
            .handle(space)
            .and_then(|handle| self.find(handle, id))
            .filter(|&slot| self.is_live(self.extents.record(slot), now));
        let Some(slot) = slot else {
            return false;
        };
        if until == 0 {
            self.end_timed_pin(slot);
            return true;
        }
        let (tenant, slot_bytes) = self.pin_charge(slot);
        if self.pins.get(slot).until == 0 && !self.has_pin_capacity(tenant, slot_bytes, now) {
            return false;
        }
        self.set_timed_pin(slot, until);
        true
    }

    /// Returns who pays for a block's pin, and how much. Relocation does not change either.
    fn pin_charge(&self, slot: Slot) -> (u32, u64) {
        let space = self.spaces.get(self.extents.record(slot).space());
        (space.tenant, self.classes[space.class as usize].slot_bytes)
    }

    pub(super) fn set_timed_pin(&mut self, slot: Slot, until: Millis) {
        let before = self.pins.set_until(slot, until);
        if before.until == 0 {
            let (tenant, slot_bytes) = self.pin_charge(slot);
            self.tenants.account(tenant).pinned_bytes += slot_bytes;
        }
        self.pins.keep(slot);
        if before.readers == 0 && before.until == 0 {
            self.extents.record_mut(slot).set_state(SlotState::Pinned);
            self.extents.owner_mut(slot).pinned += 1;
        }
    }

    /// Returns whether a tenant may pin `slot_bytes` more. Expired pins are removed first if that
    /// is needed.
    fn has_pin_capacity(&mut self, tenant: u32, slot_bytes: u64, now: Millis) -> bool {
        for _ in 0..REFUSAL_ROUNDS {
            if self.tenants.get(tenant).pinned_bytes + slot_bytes <= self.pin_bytes_max {
                return true;
            }
            if self.pins.ended(now).is_none() {
                return false;
            }
            self.expire_pins(now);
        }
        false
    }

    /// Removes a slot's timed pin, if it has one. Readers keep their pins.
    pub(super) fn end_timed_pin(&mut self, slot: Slot) {
        let pin = self.pins.get(slot);
        if pin.until == 0 {
            return;
        }
        self.pins.set_until(slot, 0);
        let (tenant, slot_bytes) = self.pin_charge(slot);
        self.tenants.account(tenant).pinned_bytes -= slot_bytes;
        if pin.readers == 0 {
            let record = self.extents.record_mut(slot);
            record.set_state(SlotState::Committed);
            self.extents.owner_mut(slot).pinned -= 1;
        }
    }

    /// Removes a bounded number of expired timed pins.
    pub(super) fn expire_pins(&mut self, now: Millis) {
        for _ in 0..ENDED_PER_CALL {
            let Some(slot) = self.pins.ended(now) else {
                return;
            };
            self.end_timed_pin(slot);
        }
    }
}
