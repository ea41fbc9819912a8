use holdfast_engine::Millis;
use holdfast_index::Slot;

use super::State;
use crate::index::Spaces;

/// The number of records that one step of an expiry pass examines.
const STEP_SLOTS: u32 = 8192;
/// The interval between the starts of two expiry passes, in multiples of `Aging::unit_ms`.
const PASS_UNITS: u64 = 16;
/// If the last complete pass began this many `Aging::unit_ms` ago, a full pass runs before any
/// other work.
const LATE_UNITS: u64 = 64;

/// Periodic passes over all records, which drop expired blocks.
///
/// A block's age is stored modulo 256 units. A block that survives a pass was at most 128 units old
/// when the pass began, so its age cannot wrap around for another 128 units. The store must
/// therefore complete another pass before it serves any call after that time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Aging {
    /// The next slot of the current pass, or 0 between passes.
    next: Slot,
    /// When the newest pass began.
    begun: Millis,
    /// When the newest complete pass began.
    sure: Millis,
    /// The finest resolution of any space's block ages in milliseconds, or 0 if none can expire.
    unit_ms: u64,
    /// Set when a space is dropped, so that a pass starts at once and frees its capacity.
    hurried: bool,
}

impl Aging {
    pub(crate) fn new(now: Millis) -> Self {
        Self {
            next: 0,
            begun: now,
            sure: now,
            unit_ms: 0,
            hurried: false,
        }
    }

    /// Returns whether a pass is running or requested.
    pub(crate) fn is_passing(&self) -> bool {
        self.next != 0 || self.hurried
    }

    /// Requests a pass, which starts at once or after the current one.
    pub(crate) fn hurry(&mut self) {
        self.hurried = true;
    }

    fn is_late(&self, now: Millis) -> bool {
        self.unit_ms != 0 && now.saturating_sub(self.sure) >= LATE_UNITS * self.unit_ms
    }

    fn complete(&mut self, spaces: &Spaces) {
        self.next = 0;
        self.sure = self.begun;
        self.unit_ms = spaces.age_unit_ms_min();
    }
}

impl State {
    /// Advances the store's time, which never goes backward.
    pub(crate) fn note(&mut self, now: Millis) {
        self.now = self.now.max(now);
        if self.aging.is_late(self.now) {
            self.forget_over();
        }
    }

    /// Starts the schedule of passes after recovery, which has just checked every record.
    pub(crate) fn begin_aging(&mut self) {
        self.aging = Aging::new(self.now);
        self.aging.complete(self.index.spaces());
    }

    /// Makes expiry passes frequent enough for a space whose ages have a resolution of `unit_ms`.
    pub(crate) fn note_unit(&mut self, unit_ms: u64) {
        let known = self.aging.unit_ms;
        if known == 0 || unit_ms < known {
            self.aging.unit_ms = unit_ms;
            if known == 0 {
                self.aging.sure = self.now;
            }
        }
    }

    /// Runs a whole pass at once, because the store was idle or the incremental pass fell behind.
    fn forget_over(&mut self) {
        let pause_ms = self.now.saturating_sub(self.aging.sure);
        self.aging.begun = self.now;
        for slot in 0..self.index.slots_used() {
            let record = *self.index.record(slot);
            if record.place.space() == 0 || record.place.page().is_none() {
                continue;
            }
            // After so long a pause the ages may have wrapped around. Nothing was stored during the
            // pause, so every block of the space has expired.
            let unsure = self.index.space_of(&record).is_unsure_after(pause_ms);
            if unsure || self.is_over(&record) {
                self.counters.expired += 1;
                self.forget(slot);
            }
        }
        self.aging.complete(self.index.spaces());
    }

    /// Runs one step of the current expiry pass, or starts a pass if one is due.
    pub(crate) fn age(&mut self) {
        let aging = self.aging;
        let due = aging.begun + PASS_UNITS * aging.unit_ms;
        if aging.next == 0 {
            if !aging.hurried && (aging.unit_ms == 0 || self.now < due) {
                return;
            }
            self.aging.begun = self.now;
            self.aging.hurried = false;
        }
        self.aging.next = self.forget_some(aging.next, STEP_SLOTS);
        if self.aging.next == 0 {
            self.aging.complete(self.index.spaces());
        }
    }

    /// Drops the expired blocks, and those of dropped spaces, among `slots` slots starting at
    /// `from`. Returns the next slot, or 0 at the end.
    fn forget_some(&mut self, from: Slot, slots: u32) -> Slot {
        let used = self.index.slots_used();
        let end = from.saturating_add(slots).min(used);
        for slot in from..end {
            let record = *self.index.record(slot);
            let stored = record.place.space() != 0 && record.place.page().is_some();
            if stored && self.is_over(&record) {
                self.counters.expired += 1;
                self.forget(slot);
            }
        }
        if end >= used { 0 } else { end }
    }

    pub(crate) fn sweep(&mut self, now: Millis, from: Slot, slots: u32) -> Slot {
        self.note(now);
        self.forget_some(from, slots)
    }
}
