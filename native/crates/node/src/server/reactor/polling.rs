//! Decides how long a reactor polls after its last work before it sleeps.

use std::time::Duration;

use holdfast_qos::Spin;

/// A reactor's busy-polling state. All times are in monotonic microseconds.
pub(super) struct Polling {
    spin: Spin,
    worked_us: u64,
    /// The time of the last poll that found no work.
    polled_us: u64,
    pub(super) until_us: u64,
}

impl Polling {
    pub(super) fn new(spin_us: Option<u32>) -> Self {
        Self {
            spin: Spin::new(spin_us),
            worked_us: 0,
            polled_us: 0,
            until_us: 0,
        }
    }

    pub(super) fn note_empty_look(&mut self, now_us: u64) {
        self.polled_us = now_us;
    }

    /// Records a round of work. `small_bytes` is the round's cost if it served a small request.
    pub(super) fn note_work(&mut self, (began_us, now_us): (u64, u64), small_bytes: Option<u64>) {
        let since_work = |at_us: u64| Duration::from_micros(at_us.saturating_sub(self.worked_us));
        self.spin
            .record(since_work(began_us), since_work(self.polled_us));
        let budget = self.spin.budget(small_bytes.unwrap_or(u64::MAX));
        (self.worked_us, self.until_us) = (now_us, now_us + budget.as_micros() as u64);
    }
}
