use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::State;
use super::drain::{Claim, Drained};
use super::relocate::Relocation;
use super::write::Put;
use crate::RefusedReason;
use crate::extent::{NO_CLASS, NO_TENANT};
use crate::record::Slot;

/// The most blocks that are evicted for one key to bring a tenant within its quota.
const LIMIT_EVICTIONS_MAX: u32 = 1024;
/// The number of free extents that are searched for one that needs no clearing.
const FREE_LOOK_MAX: usize = 64;
/// The `bytes_of` of an extent whose memory file could not be replaced. It matches no tenant, so
/// the extent is cleared before its next use.
const UNCLEARED: u64 = NO_TENANT - 1;

/// An extent that must be cleared of another tenant's bytes before its class may use it.
#[derive(Debug)]
pub(crate) struct ExtentMove {
    /// The extent; nobody uses it until the move is finished.
    pub(crate) extent: u32,
    /// Whether clients may have mapped the memory file. If so, the file must be replaced instead of
    /// zeroed.
    pub(crate) replace: bool,
    class: u32,
}

pub(super) enum Placed {
    Slot(Slot),
    Busy,
    Refused(RefusedReason),
    Again,
    Move(ExtentMove),
    Relocate(Vec<Relocation>),
}

impl State {
    /// Finds a slot for a new block of a class, evicting if need be.
    pub(super) fn place(&mut self, class: u32, put: &mut Put<'_>) -> Placed {
        if let Some(verdict) = self.obey_limit(class, put) {
            return verdict;
        }
        if let Some(slot) = self.take_slot(class) {
            return Placed::Slot(slot);
        }
        let begun = self.still_draining(put.draining).map(|it| (it, put.claim));
        if let Some(placed) = self.place_in_free_extent(class, put) {
            // If the extent that the put was emptying has become free, count it as moved.
            let was_emptied = put.draining.take_if(|_| begun.is_none()).is_some();
            self.counters.extents_moved +=
                u64::from(was_emptied && matches!(placed, Placed::Slot(_)));
            return placed;
        }
        if put.stays {
            self.abandon_drain(put);
        } else if let Some(claimed) = begun.or_else(|| self.review(class, put))
            && let Some(placed) = self.take_over(claimed, class, put)
        {
            return placed;
        }
        if !put.stuck
            && self.evict_from(class).is_some()
            && let Some(slot) = self.take_slot(class)
        {
            return Placed::Slot(slot);
        }
        if !put.stuck
            && !put.stays
            && let Some(claimed) = self.extent_for_starved(class, put)
            && let Some(placed) = self.take_over(claimed, class, put)
        {
            return placed;
        }
        put.stuck = true;
        Placed::Busy
    }

    /// Continues to empty another class's extent for this class. Returns `None` if the extent is
    /// unavailable.
    fn take_over(
        &mut self,
        (extent, claim): (u32, Claim),
        class: u32,
        put: &mut Put<'_>,
    ) -> Option<Placed> {
        put.claim = claim;
        put.draining = Some((extent, self.extents.extent(extent).class));
        match self.drain(extent, put) {
            Drained::Relocate(relocations) => Some(Placed::Relocate(relocations)),
            Drained::More => Some(Placed::Again),
            Drained::Empty => {
                put.draining = None;
                let placed = self.place_in_free_extent(class, put)?;
                // An extent that must be cleared first is counted in `finish_move`.
                self.counters.extents_moved += u64::from(matches!(placed, Placed::Slot(_)));
                Some(placed)
            }
            Drained::Held if claim == Claim::Waits => {
                self.await_drain(class, put);
                None
            }
            Drained::Held | Drained::Pinned => {
                self.abandon_drain(put);
                None
            }
        }
    }

    /// Evicts until one more block fits the tenant's quota. If that is impossible, returns the
    /// put's result. Emptied extents are freed, except the one that will take the new block.
    fn obey_limit(&mut self, class: u32, put: &mut Put<'_>) -> Option<Placed> {
        let mut emptied = Vec::new();
        let verdict = self.evict_to_limit(class, put, &mut emptied);
        if !emptied.is_empty() {
            let next = match verdict {
                None => self.partial_extent(class),
                Some(_) => None,
            };
            for number in emptied.into_iter().filter(|&number| Some(number) != next) {
                self.release_if_empty(number);
            }
        }
        verdict
    }

    fn evict_to_limit(
        &mut self,
        class: u32,
        put: &mut Put<'_>,
        emptied: &mut Vec<u32>,
    ) -> Option<Placed> {
        let (tenant, slot_bytes) = {
            let class = &self.classes[class as usize];
            (class.tenant, class.slot_bytes)
        };
        let limit_bytes = self.tenants.get(tenant).limit_bytes?;
        if slot_bytes > limit_bytes {
            return Some(Placed::Refused(RefusedReason::Quota { limit_bytes }));
        }
        for _ in 0..LIMIT_EVICTIONS_MAX {
            if self.tenants.get(tenant).used_bytes + slot_bytes <= limit_bytes {
                return None;
            }
            let evicted = match put.stuck {
                true => None,
                false => self.evict_from_stalest(tenant, put),
            };
            let Some(slot) = evicted else {
                put.stuck = true;
                return Some(Placed::Busy);
            };
            let number = self.extents.extent_of(slot);
            if self.extents.extent(number).used == 0 {
                emptied.push(number);
            }
        }
        Some(Placed::Busy)
    }

    pub(super) fn take_slot(&mut self, class: u32) -> Option<Slot> {
        let number = self.partial_extent(class)?;
        let place = self.extents.extent_mut(number).take()?;
        Some(self.extents.slot(number, place))
    }

    /// The extent that the class's next block goes to, if it has room.
    pub(super) fn partial_extent(&mut self, class: u32) -> Option<u32> {
        let class = &mut self.classes[class as usize];
        while let Some(&number) = class.partial.last() {
            let extent = self.extents.extent(number);
            if extent.used < extent.slots() {
                return Some(number);
            }
            class.unlist_partial(number, &mut self.extents);
        }
        None
    }

    /// Assigns a free extent to the class and takes a slot in it, or asks the caller to clear one
    /// first.
    fn place_in_free_extent(&mut self, class: u32, put: &Put<'_>) -> Option<Placed> {
        let tenant = self.classes[class as usize].tenant;
        let look = self
            .extents_free
            .iter()
            .enumerate()
            .rev()
            .take(FREE_LOOK_MAX);
        let clean = look
            .filter(|&(_, &number)| {
                let bytes_of = self.extents.extent(number).bytes_of;
                bytes_of == NO_TENANT || bytes_of == u64::from(tenant)
            })
            .map(|(index, _)| index)
            .next();
        if let Some(index) = clean {
            let number = self.extents_free.remove(index);
            self.attach(number, class);
            return self.take_slot(class).map(Placed::Slot);
        }
        if put.stays {
            return None;
        }
        let extent = self.extents_free.pop()?;
        let owner = self.extents.extent(extent);
        Some(Placed::Move(ExtentMove {
            extent,
            replace: owner.exported || owner.bytes_of == UNCLEARED,
            class,
        }))
    }

    fn attach(&mut self, number: u32, class_number: u32) {
        let class = &mut self.classes[class_number as usize];
        let extent = self.extents.extent_mut(number);
        extent.attach(class_number, class.tenant, class.extent_slots);
        class.add_extent(number, &mut self.extents);
        self.tenants.account(class.tenant).extents += 1;
    }

    /// Assigns a cleared extent to its class, with its new memory file if it has one. Returns false
    /// if clearing failed. The extent then stays free, and is cleared before its next use.
    #[must_use]
    pub(crate) fn finish_move(&mut self, moved: &ExtentMove, cleared: Cleared) -> bool {
        let extent = self.extents.extent_mut(moved.extent);
        debug_assert!(extent.class == NO_CLASS);
        match cleared {
            Cleared::Replaced(file) => {
                extent.file = Arc::new(file);
                extent.exported = false;
                extent.view = self.view_next;
                self.view_next = self.view_next.wrapping_add(1).max(1);
            }
            Cleared::Zeroed => {}
            Cleared::Failed => {
                extent.bytes_of = UNCLEARED;
                self.extents_free.insert(0, moved.extent);
                return false;
            }
        }
        self.counters.extents_moved += 1;
        self.attach(moved.extent, moved.class);
        true
    }

    /// Evicts one block of the class, if any can be evicted, and returns the freed slot.
    pub(super) fn evict_from(&mut self, class: u32) -> Option<Slot> {
        let class = &mut self.classes[class as usize];
        class.evictions_to_review = class.evictions_to_review.saturating_sub(1);
        let slot = class.victim(&self.extents, &self.spaces)?;
        self.evict(slot);
        Some(slot)
    }

    /// Evicts one block of the tenant from its least recently used class. A class with nothing to
    /// evict is skipped until the put next takes the lock.
    fn evict_from_stalest(&mut self, tenant: u32, put: &mut Put<'_>) -> Option<Slot> {
        let sources = put
            .sources
            .get_or_insert_with(|| self.classes_by_staleness(tenant));
        while let Some(&class) = sources.last() {
            let evicted = self.evict_from(class);
            if evicted.is_some() {
                return evicted;
            }
            sources.pop();
        }
        None
    }
}

pub(crate) enum Cleared {
    Replaced(OwnedFd),
    Zeroed,
    /// The kernel refused a new memory file.
    Failed,
}
