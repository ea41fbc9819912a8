//! Adaptive busy polling before a waiting thread blocks.

use std::time::Duration;

use crate::SMALL_BYTES_MAX;

/// Waking a sleeping thread takes about a third of a small get's time, so short waits poll.
const ADAPTIVE_SPIN: Duration = Duration::from_micros(200);
/// The number of waits that skip polling after this thread was descheduled while it polled. A
/// polling thread that yields to a busy one waits a whole time slice, whereas a sleeping thread is
/// woken at once. This pause keeps such delays well below one call in a hundred.
const WAITS_AFTER_LOSS: u32 = 1000;
/// Polling is not paused if the thread had this many undisturbed waits before it was descheduled.
const CALM_WAITS: u32 = 200;

/// Decides how long to poll: for a fixed time, or adaptively, only if the last wait was short.
pub struct Spin {
    fixed: Option<Duration>,
    was_short: bool,
    paused_waits: u32,
    /// The undisturbed waits since the thread was last descheduled, not counting paused ones.
    calm_waits: u32,
}

impl Spin {
    /// Polls for a fixed time in microseconds, or adaptively without one.
    #[must_use]
    pub fn new(fixed_us: Option<u32>) -> Self {
        Self {
            fixed: fixed_us.map(|micros| Duration::from_micros(micros.into())),
            was_short: false,
            paused_waits: 0,
            calm_waits: 0,
        }
    }

    /// The polling time for the next wait. With much payload in flight, throughput matters, and
    /// polling would only burn processor time.
    #[must_use]
    pub fn budget(&self, bytes_in_flight: u64) -> Duration {
        let pays = self.was_short && self.paused_waits == 0 && bytes_in_flight <= SMALL_BYTES_MAX;
        let adaptive = if pays { ADAPTIVE_SPIN } else { Duration::ZERO };
        self.fixed.unwrap_or(adaptive)
    }

    /// Records how long a wait took in all, and how long it polled before it slept or ended.
    pub fn record(&mut self, waited: Duration, polled: Duration) {
        self.was_short = waited < ADAPTIVE_SPIN;
        if polled > 3 * ADAPTIVE_SPIN {
            if std::mem::take(&mut self.calm_waits) < CALM_WAITS {
                self.paused_waits = WAITS_AFTER_LOSS;
            }
        } else if self.paused_waits > 0 {
            self.paused_waits -= 1;
        } else {
            self.calm_waits = self.calm_waits.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_micros(60);
    const LONG: Duration = Duration::from_millis(1);

    #[test]
    fn adaptive_polling_needs_short_waits_and_small_calls() {
        let mut spin = Spin::new(None);
        assert_eq!(spin.budget(0), Duration::ZERO);
        spin.record(SHORT, Duration::ZERO);
        assert_eq!(spin.budget(64 << 10), ADAPTIVE_SPIN);
        assert_eq!(spin.budget(1 << 20), Duration::ZERO);
        spin.record(LONG, ADAPTIVE_SPIN);
        assert_eq!(spin.budget(64 << 10), Duration::ZERO);
        spin.record(SHORT, Duration::ZERO);
        assert_eq!(spin.budget(64 << 10), ADAPTIVE_SPIN);
    }

    #[test]
    fn adaptive_polling_pauses_after_it_has_lost_the_core() {
        let mut spin = Spin::new(None);
        spin.record(LONG, LONG);
        for _ in 0..WAITS_AFTER_LOSS {
            assert_eq!(spin.budget(0), Duration::ZERO);
            spin.record(SHORT, Duration::ZERO);
        }
        assert_eq!(spin.budget(0), ADAPTIVE_SPIN);
    }

    #[test]
    fn a_rare_loss_pauses_nothing_and_a_second_one_does() {
        let mut spin = Spin::new(None);
        (0..CALM_WAITS).for_each(|_| spin.record(SHORT, SHORT));
        for budget in [ADAPTIVE_SPIN, Duration::ZERO] {
            spin.record(LONG, LONG);
            spin.record(SHORT, Duration::ZERO);
            assert_eq!(spin.budget(0), budget);
        }
    }

    #[test]
    fn a_fixed_time_is_kept_even_if_it_is_zero() {
        for micros in [0, 50] {
            let mut spin = Spin::new(Some(micros));
            spin.record(LONG, LONG);
            assert_eq!(spin.budget(0), Duration::from_micros(micros.into()));
        }
    }
}
