//! Predicts how long a new request would wait in a queue, from the rate at which the queue drains.

/// A queue counts as overloaded only once work has waited in it for 1/N of a request's deadline. As
/// in CoDel, this ignores a short burst, which says nothing about the queue's capacity.
const STANDING_PART: u64 = 4;

/// Measures how fast one first-in, first-out queue drains. It needs the queue's level (the queued
/// bytes) only when requests arrive.
///
/// It measures in periods. A period ends when all that was queued at its start has drained, so its
/// length is a delay that some request really had.
#[derive(Debug, Default)]
pub struct DrainMeter {
    level: u64,
    /// The size of the largest request since the queue was empty. The level drops only when a whole
    /// request is done, so up to this many more bytes may have been served than it shows.
    largest: u64,
    period_start_us: u64,
    period_level: u64,
    period_drained: u64,
    /// The length and the drained bytes of the previous period.
    previous: (u64, u64),
}

impl DrainMeter {
    /// Notes the queue's level before a request is added.
    pub fn observe(&mut self, level: u64, now_us: u64) {
        if level == 0 {
            *self = Self {
                period_start_us: now_us,
                ..Self::default()
            };
            return;
        }
        self.period_drained += self.level.saturating_sub(level);
        self.level = level;
        if self.period_drained >= self.period_level {
            let is_first = self.period_level == 0;
            let length_us = if is_first { 0 } else { self.age_us(now_us) };
            self.previous = (length_us, std::mem::take(&mut self.period_drained));
            (self.period_start_us, self.period_level) = (now_us, level);
        }
    }

    /// Notes the queue's level after a request was added.
    pub fn note_added(&mut self, level: u64) {
        self.largest = self.largest.max(level.saturating_sub(self.level));
        self.level = level;
        if self.period_level == 0 {
            self.period_level = level;
        }
    }

    /// Notes bytes that left the queue without being served. They say nothing about its capacity.
    pub fn note_dropped(&mut self, bytes: u64) {
        self.level = self.level.saturating_sub(bytes);
        self.period_level = self.period_level.saturating_sub(bytes).max(1);
    }

    /// Returns the microseconds that `bytes` take to drain. Returns `None` unless work has recently
    /// waited in the queue for a quarter of `deadline_us`.
    #[must_use]
    pub fn drain_time_us(&self, bytes: u64, deadline_us: u64, now_us: u64) -> Option<u64> {
        let (age_us, (previous_us, previous_drained)) = (self.age_us(now_us), self.previous);
        if self.level == 0 || age_us.max(previous_us) < deadline_us / STANDING_PART {
            return None;
        }
        let drained = self.period_drained + previous_drained + self.largest;
        let time_us = u128::from(bytes) * u128::from(age_us + previous_us);
        u64::try_from(time_us.checked_div(drained.into())?).ok()
    }

    fn age_us(&self, now_us: u64) -> u64 {
        now_us.saturating_sub(self.period_start_us)
    }
}
