//! Empties an extent so that it can move to another class.

use super::State;
use super::relocate::Relocation;
use super::write::Put;
use crate::Millis;
use crate::record::{Slot, SlotState};

/// The most blocks that are evicted or relocated in one step while an extent is emptied.
const DRAIN_SLOTS: u32 = 1024;
/// The most blocks that are evicted to free a slot for one block that must leave its extent.
const VICTIMS_MAX: u32 = 16;
/// How long an extent that still has readers or writers stays reserved for a put's retry.
const AWAIT_MS: Millis = 1000;

/// What a put may do to get the extent that it is emptying.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The put gives up if it meets a reader, a writer, or a pinned block that cannot be relocated.
    Yields,
    /// The put evicts the pinned blocks that cannot be relocated.
    EndsPins,
    /// The put keeps the extent closed to new blocks until its readers and writers are done. On a
    /// busy node, an extent that accepts new blocks would never become idle.
    Waits,
}

/// An extent that a put could not empty, because readers or writers still held slots. It accepts no
/// new blocks until the next put of the class `taker` continues, or until the time `until`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Awaited {
    /// The extent, and the class that owns it.
    draining: (u32, u32),
    taker: u32,
    until: Millis,
}

pub(super) enum Drained {
    Empty,
    More,
    Relocate(Vec<Relocation>),
    Held,
    Pinned,
}

impl State {
    /// Takes one step in emptying an extent. Its blocks move to free slots of their class. If no
    /// slot is free, a block that is pinned or belongs to the put's tenant gets one by evicting
    /// another block. Any other block is evicted itself.
    pub(super) fn drain(&mut self, number: u32, put: &Put<'_>) -> Drained {
        let extent = self.extents.extent_mut(number);
        if extent.held > 0 && put.claim != Claim::Waits {
            return Drained::Held;
        }
        extent.draining = true;
        let class = extent.class;
        self.classes[class as usize].unlist_partial(number, &mut self.extents);
        let is_own = self.classes[class as usize].tenant == put.spec.tenant;
        let (mut hosts, mut relocations) = (None, Vec::new());
        let (mut removed, mut stopped) = (0, None);
        for place in 0..self.extents.extent(number).slots() {
            let slot = self.extents.slot(number, place);
            let record = *self.extents.record(slot);
            let is_pinned = record.state() == SlotState::Pinned;
            if !record.is_visible() || (is_pinned && self.pins.get(slot).readers > 0) {
                continue;
            }
            if removed == DRAIN_SLOTS {
                stopped = Some(Drained::More);
                break;
            }
            removed += 1;
            let is_live = self.is_live(&record, put.now);
            let target = match (is_live, is_pinned) {
                (false, _) => None,
                (true, false) if is_own => self.slot_for_unpinned(class, slot),
                (true, false) => self.take_slot(class),
                (true, true) => {
                    self.slot_for_pinned(hosts.get_or_insert_with(|| self.hosts_of(number)))
                }
            };
            match target {
                Some(target) => relocations.push(self.begin_relocation(slot, target)),
                None if is_live && is_pinned && put.claim != Claim::EndsPins => {
                    stopped = Some(Drained::Pinned);
                    break;
                }
                None if self.extents.record(slot).is_visible() => self.evict(slot),
                None => {}
            }
        }
        match stopped {
            _ if !relocations.is_empty() => Drained::Relocate(relocations),
            Some(stopped) => stopped,
            None if self.extents.extent(number).used > 0 => Drained::Held,
            None => {
                self.release_if_empty(number);
                Drained::Empty
            }
        }
    }

    /// Takes a new slot for the block in `slot`, which must leave its extent. The block may be
    /// recently used, so the class's next victims are evicted to make room for it. Returns `None`
    /// if the block is itself evicted, or no slot becomes free.
    fn slot_for_unpinned(&mut self, class: u32, slot: Slot) -> Option<Slot> {
        for _ in 0..VICTIMS_MAX {
            if self.partial_extent(class).is_some() || self.evict_from(class)? == slot {
                break;
            }
        }
        let is_kept = self.extents.record(slot).is_visible();
        is_kept.then(|| self.take_slot(class))?
    }

    /// Returns the extent that a put began to empty, unless another put has taken it since.
    pub(super) fn still_draining(&self, draining: Option<(u32, u32)>) -> Option<u32> {
        let (number, class) = draining?;
        let extent = self.extents.extent(number);
        (extent.draining && extent.class == class).then_some(number)
    }

    /// Stops emptying the extent that a put claimed, and reopens it to its current class.
    pub(super) fn abandon_drain(&mut self, put: &mut Put<'_>) {
        self.reopen(put.draining.take());
    }

    fn reopen(&mut self, draining: Option<(u32, u32)>) {
        if let Some(number) = self.still_draining(draining) {
            let extent = self.extents.extent_mut(number);
            extent.draining = false;
            let class = extent.class as usize;
            self.classes[class].list_partial(number, &mut self.extents);
        }
    }

    /// Keeps the extent that a put began to empty for the next put of the class `taker`.
    pub(super) fn await_drain(&mut self, taker: u32, put: &mut Put<'_>) {
        let awaited = put.draining.take().map(|draining| Awaited {
            draining,
            taker,
            until: put.now + AWAIT_MS,
        });
        let replaced = std::mem::replace(&mut self.awaited, awaited);
        self.reopen(replaced.map(|it| it.draining));
    }

    /// Lets a put continue to empty the extent that its class is waiting for. If the wait has timed
    /// out, the extent accepts new blocks again instead.
    pub(super) fn resume_drain(&mut self, class: u32, put: &mut Put<'_>) {
        if let Some(awaited) = self.awaited.take_if(|it| it.until <= put.now) {
            self.reopen(Some(awaited.draining));
        } else if put.draining.is_none()
            && let Some(awaited) = self.awaited.take_if(|it| it.taker == class)
        {
            (put.draining, put.claim) = (Some(awaited.draining), Claim::Waits);
        }
    }
}
