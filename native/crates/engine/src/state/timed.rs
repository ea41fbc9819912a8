//! Timed pins, which are plain pins or retentions (KV leases). Each kind has a per-tenant limit.

use super::State;
use super::holders::Holders;
use crate::record::{Slot, SlotState};
use crate::{BlockId, Millis, PinTerms};

/// The most expired timed pins that one call removes.
const ENDED_PER_CALL: usize = 64;
/// The most batches of expired pins that are removed to make room before a new pin is refused.
const REFUSAL_ROUNDS: usize = 64;
/// Each retained block is charged at least this many bytes against the tenant's limit. That bounds
/// the number of tiny retained blocks, and thus the memory for their bookkeeping.
const RETAINED_BYTES_MIN: u64 = 4096;

impl State {
    /// Pins live blocks within the tenant's limit. An end time in the past releases them.
    pub(crate) fn pin(
        &mut self,
        space: u32,
        ids: &[BlockId],
        terms: PinTerms,
        now: Millis,
        out: &mut [bool],
    ) {
        self.expire_pins(now);
        let Some(handle) = self.spaces.handle(space) else {
            return out.fill(false);
        };
        let retained_bytes_max = self.retained_bytes_max(self.spaces.get(handle).tenant);
        for (id, done) in ids.iter().zip(out) {
            let slot = self.find(handle, id);
            let slot = slot.filter(|&slot| self.is_live(self.extents.record(slot), now));
            *done = slot.is_some_and(|slot| self.pin_one(slot, terms, retained_bytes_max, now));
        }
    }

    /// Returns how many bytes a tenant may retain: half of its extents or of an equal share of the
    /// arena, whichever is larger, and never more than half of its quota.
    fn retained_bytes_max(&self, tenant: u32) -> u64 {
        let account = self.tenants.get(tenant);
        let tenants = self.tenants.holders().count().max(1) as u64;
        let share_bytes = u64::from(self.extents.len()) * self.extent_bytes / tenants;
        let bytes = share_bytes.max(u64::from(account.extents) * self.extent_bytes);
        bytes.min(account.limit_bytes.unwrap_or(u64::MAX)) / 2
    }

    pub(crate) fn retained_blocks_max(&self, tenant: u32) -> u64 {
        self.retained_bytes_max(tenant) / RETAINED_BYTES_MIN
    }

    fn pin_one(
        &mut self,
        slot: Slot,
        terms: PinTerms,
        retained_bytes_max: u64,
        now: Millis,
    ) -> bool {
        let known = self.pins.holders.get(&slot).copied();
        let is_new = known.is_none();
        let mut holders = known.unwrap_or_else(|| Holders::new(terms.is_retention));
        holders.set(terms);
        if holders.until() <= now {
            self.end_timed_pin(slot);
            return true;
        }
        let retention = holders.is_retention.then_some(retained_bytes_max);
        if is_new && !self.has_pin_capacity(slot, retention, now) {
            return false;
        }
        // A tenant can be over its limit if the limit was lowered. It then cannot extend a
        // retention.
        let retained_bytes = self.tenants.get(self.pin_charge(slot).0).retained_bytes;
        let is_over_limit = retention.is_some_and(|bytes_max| retained_bytes > bytes_max);
        if is_over_limit && holders.until() > self.pins.get(slot).until {
            return false;
        }
        self.set_timed_pin(slot, holders);
        true
    }

    /// Ends retentions until they fill at most half of the tenant's new quota, starting with the
    /// blocks that are latest in their prefix. Retained blocks could otherwise fill the whole
    /// quota.
    pub(super) fn fit_retentions(&mut self, tenant: u32, limit_bytes: u64) {
        let is_over = |state: &Self| state.tenants.get(tenant).retained_bytes > limit_bytes / 2;
        if !is_over(self) {
            return;
        }
        let retained = self
            .pins
            .holders
            .iter()
            .filter(|it| it.1.is_retention)
            .map(|it| *it.0);
        let mut slots: Vec<Slot> = retained
            .filter(|&slot| self.pin_charge(slot).0 == tenant)
            .collect();
        slots.sort_by_key(|&slot| self.extents.record(slot).metadata.position_class());
        while let Some(slot) = slots.pop().filter(|_| is_over(self)) {
            self.end_timed_pin(slot);
            self.counters.pins_ended += 1;
        }
    }

    /// Returns the tenant and the bytes that a block's pin is charged to. Relocation keeps both.
    fn pin_charge(&self, slot: Slot) -> (u32, u64) {
        let space = self.spaces.get(self.extents.record(slot).space());
        (space.tenant, self.classes[space.class as usize].slot_bytes)
    }

    pub(super) fn set_timed_pin(&mut self, slot: Slot, holders: Holders) {
        let before = self.pins.set_until(slot, holders.until());
        if before.until == 0 {
            let (tenant, slot_bytes) = self.pin_charge(slot);
            let account = self.tenants.account(tenant);
            account.pinned_bytes += slot_bytes;
            if holders.is_retention {
                account.retained_bytes += slot_bytes;
                account.retained_blocks += 1;
            }
        }
        self.pins.holders.insert(slot, holders);
        self.pins.keep(slot);
        if before.readers == 0 && before.until == 0 {
            self.extents.record_mut(slot).set_state(SlotState::Pinned);
            self.extents.owner_mut(slot).pinned += 1;
        }
    }

    /// Returns whether a block's tenant may pin it, or retain it within `retained_bytes_max`.
    /// Expired pins are removed first if that is needed.
    fn has_pin_capacity(
        &mut self,
        slot: Slot,
        retained_bytes_max: Option<u64>,
        now: Millis,
    ) -> bool {
        let (tenant, slot_bytes) = self.pin_charge(slot);
        for _ in 0..REFUSAL_ROUNDS {
            let account = self.tenants.get(tenant);
            let fits = match retained_bytes_max {
                Some(bytes_max) => {
                    account.retained_bytes + slot_bytes <= bytes_max
                        && account.retained_blocks < bytes_max / RETAINED_BYTES_MIN
                }
                None => {
                    account.pinned_bytes - account.retained_bytes + slot_bytes <= self.pin_bytes_max
                }
            };
            if fits || self.pins.ended(now).is_none() {
                return fits;
            }
            self.expire_pins(now);
        }
        false
    }

    /// Removes a slot's timed pin with all its holders, if it has one. Readers keep their pins.
    pub(super) fn end_timed_pin(&mut self, slot: Slot) {
        let Some(holders) = self.pins.holders.remove(&slot) else {
            return;
        };
        let pin = self.pins.set_until(slot, 0);
        let (tenant, slot_bytes) = self.pin_charge(slot);
        let account = self.tenants.account(tenant);
        account.pinned_bytes -= slot_bytes;
        if holders.is_retention {
            account.retained_bytes -= slot_bytes;
            account.retained_blocks -= 1;
        }
        if pin.readers == 0 {
            let record = self.extents.record_mut(slot);
            record.set_state(SlotState::Committed);
            self.extents.owner_mut(slot).pinned -= 1;
        }
    }

    pub(super) fn expire_pins(&mut self, now: Millis) {
        for _ in 0..ENDED_PER_CALL {
            let Some(slot) = self.pins.ended(now) else {
                return;
            };
            self.end_timed_pin(slot);
        }
    }
}
