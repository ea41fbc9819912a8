//! Tracks a node's recent read latency, from which its hedge delay is computed.

use std::time::Duration;

/// The number of latency samples that are kept per size class.
const SAMPLES: usize = 32;
/// The number of request size classes. The first ends at 64 KiB, and each is 4 times the last.
const SIZES: usize = 8;
const SMALLEST_BYTES: u64 = 64 << 10;
/// The minimum number of samples for estimating a latency.
const SAMPLES_MIN: usize = 8;
/// The hedge delay for a node with too few samples.
const UNKNOWN: Duration = Duration::from_millis(30);
/// The minimum hedge delay, which keeps local scheduling delays from looking like a slow node.
const SHORTEST: Duration = Duration::from_millis(2);

/// A node's recent read latencies, by request size.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatencyTracker {
    durations_us: [Vec<u32>; SIZES],
    next: [usize; SIZES],
}

impl LatencyTracker {
    pub(crate) fn note(&mut self, bytes: u64, duration: Duration) {
        let size = size_of(bytes);
        let duration_us = u32::try_from(duration.as_micros()).unwrap_or(u32::MAX);
        let durations_us = &mut self.durations_us[size];
        if durations_us.len() < SAMPLES {
            durations_us.push(duration_us);
            return;
        }
        durations_us[self.next[size]] = duration_us;
        self.next[size] = (self.next[size] + 1) % SAMPLES;
    }

    /// Returns how long a request of this size may take before it is hedged: 1.5 times the 95th
    /// percentile of recent latencies.
    pub(crate) fn hedge_delay(&self, bytes: u64) -> Duration {
        let mut known = self.durations_us[size_of(bytes)].clone();
        if known.len() < SAMPLES_MIN {
            return UNKNOWN;
        }
        let rank = known.len() * 95 / 100;
        let (_, &mut p95, _) = known.select_nth_unstable(rank);
        Duration::from_micros(u64::from(p95) * 3 / 2).max(SHORTEST)
    }
}

fn size_of(bytes: u64) -> usize {
    let mut limit = SMALLEST_BYTES;
    for size in 0..SIZES - 1 {
        if bytes <= limit {
            return size;
        }
        limit *= 4;
    }
    SIZES - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hedge_delay_follows_recent_latency() {
        let mut latency = LatencyTracker::default();
        assert_eq!(latency.hedge_delay(1), UNKNOWN);
        for _ in 0..SAMPLES {
            latency.note(1 << 20, Duration::from_millis(10));
        }
        assert_eq!(latency.hedge_delay(1 << 20), Duration::from_millis(15));
        assert_eq!(latency.hedge_delay(1), UNKNOWN, "another size");
        for _ in 0..SAMPLES {
            latency.note(1 << 20, Duration::from_micros(100));
        }
        assert_eq!(latency.hedge_delay(1 << 20), SHORTEST);
    }

    #[test]
    fn one_slow_answer_in_many_changes_little() {
        let mut latency = LatencyTracker::default();
        for _ in 0..SAMPLES - 1 {
            latency.note(100, Duration::from_millis(4));
        }
        latency.note(100, Duration::from_secs(3));
        assert!(latency.hedge_delay(100) <= Duration::from_millis(6));
    }
}
