//! A queue of timers, ordered by expiry.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Instant;

/// A timer heap. Timers cannot be cancelled, so a handler must ignore one whose subject is gone.
pub(crate) struct TimerQueue<T>(BinaryHeap<Reverse<(Instant, T)>>);

impl<T: Ord> Default for TimerQueue<T> {
    fn default() -> Self {
        Self(BinaryHeap::new())
    }
}

impl<T: Ord> TimerQueue<T> {
    pub(crate) fn push(&mut self, when: Instant, timer: T) {
        self.0.push(Reverse((when, timer)));
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        self.0.peek().map(|Reverse((when, _))| *when)
    }

    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<T> {
        self.next().filter(|when| *when <= now)?;
        self.0.pop().map(|Reverse((_, timer))| timer)
    }

    /// Drops the timers that are no longer needed, once there are `threshold` timers.
    pub(crate) fn prune(&mut self, threshold: usize, is_needed: impl Fn(&T) -> bool) {
        if self.0.len() >= threshold {
            self.0.retain(|Reverse((_, timer))| is_needed(timer));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
