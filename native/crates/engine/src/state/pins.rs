use std::collections::BTreeSet;

use super::holders::Holders;
use crate::Millis;
use crate::record::Slot;
use holdfast_index::NumberMap;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pin {
    pub(crate) readers: u32,
    /// The block is dropped with its last reader, unless it is used again before that.
    pub(crate) passing: bool,
    /// The time at which the timed pin ends, or 0 if there is none.
    pub(crate) until: Millis,
}

impl Pin {
    fn is_free(self) -> bool {
        self.readers == 0 && self.until == 0
    }
}

/// The state of a slot after one reader has released it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Released {
    /// Other readers hold the slot.
    Held,
    /// Only a timed pin holds the slot.
    Pinned,
    /// Nothing holds the slot, and its block stays in memory.
    Free,
    /// Nothing holds the slot, and its block was to be dropped with its last reader.
    Passed,
}

/// The pins of readers and the timed pins. Few slots are pinned at once, so pins are not kept in
/// the records.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    by_slot: NumberMap<Slot, Pin>,
    timed: BTreeSet<(Millis, Slot)>,
    pub(crate) holders: NumberMap<Slot, Holders>,
    readers: u64,
}

impl Pins {
    pub(crate) fn get(&self, slot: Slot) -> Pin {
        self.by_slot.get(&slot).copied().unwrap_or_default()
    }

    /// Adds a reader and returns the previous pin.
    pub(crate) fn add_reader(&mut self, slot: Slot) -> Pin {
        let pin = self.by_slot.entry(slot).or_default();
        let before = *pin;
        pin.readers += 1;
        self.readers += 1;
        before
    }

    /// Marks a pinned block to be dropped with its last reader.
    pub(crate) fn let_pass(&mut self, slot: Slot) {
        self.by_slot.entry(slot).or_default().passing = true;
    }

    /// Cancels [`Pins::let_pass`].
    pub(crate) fn keep(&mut self, slot: Slot) {
        if let Some(pin) = self.by_slot.get_mut(&slot) {
            pin.passing = false;
        }
    }

    pub(crate) fn remove_reader(&mut self, slot: Slot) -> Released {
        let pin = self
            .by_slot
            .get_mut(&slot)
            .expect("a reader that ends has begun");
        pin.readers -= 1;
        self.readers -= 1;
        let (readers, passing) = (pin.readers, pin.passing);
        match (self.forget_if_free(slot), passing) {
            (false, _) if readers > 0 => Released::Held,
            (false, _) => Released::Pinned,
            (true, false) => Released::Free,
            (true, true) => Released::Passed,
        }
    }

    /// Sets the end of a timed pin, or removes it with 0, and returns the previous pin.
    pub(crate) fn set_until(&mut self, slot: Slot, until: Millis) -> Pin {
        let pin = self.by_slot.entry(slot).or_default();
        let before = *pin;
        pin.until = until;
        if before.until != 0 {
            self.timed.remove(&(before.until, slot));
        }
        if until != 0 {
            self.timed.insert((until, slot));
        }
        self.forget_if_free(slot);
        before
    }

    fn forget_if_free(&mut self, slot: Slot) -> bool {
        let free = self.get(slot).is_free();
        if free {
            self.by_slot.remove(&slot);
        }
        free
    }

    /// Returns a slot whose timed pin has expired, if there is one.
    pub(crate) fn ended(&self, now: Millis) -> Option<Slot> {
        let &(until, slot) = self.timed.first()?;
        (until <= now).then_some(slot)
    }

    pub(crate) fn readers(&self) -> u64 {
        self.readers
    }

    pub(crate) fn heap_bytes(&self) -> u64 {
        let holders = self.holders.capacity() * (size_of::<Holders>() + 8);
        (self.by_slot.capacity() * (size_of::<Pin>() + 8) + self.timed.len() * 24 + holders) as u64
    }
}
