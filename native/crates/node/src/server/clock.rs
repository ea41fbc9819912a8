//! The monotonic and wall clocks, which tests can replace.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// A node's source of time. Deadlines, pins and TTLs use the monotonic clock. Ticket expiry uses
/// the wall clock, which is the cluster's time once that is known.
#[derive(Clone)]
pub struct Clock {
    monotonic_us: Arc<dyn Fn() -> u64 + Send + Sync>,
    wall_s: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The cluster's time minus the monotonic time, in wrapping milliseconds.
    cluster_offset_ms: Arc<AtomicU64>,
}

/// The value of `cluster_offset_ms` until the cluster's time is known.
const UNKNOWN: u64 = 1 << 63;

impl Clock {
    /// Returns the system clocks. The monotonic one starts at the current Unix time. It can
    /// therefore express the write time of blocks that are older than this process. It also makes
    /// all nodes round block ages at the same instants.
    #[must_use]
    pub fn system() -> Self {
        let origin = Instant::now();
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        // Start above 0, because callers may use 0 to mean "never".
        let origin_us = (since_epoch.unwrap_or_default().as_micros() as u64).max(1_000_000);
        let wall = || SystemTime::now().duration_since(UNIX_EPOCH);
        Self::new(
            move || origin_us + origin.elapsed().as_micros() as u64,
            move || wall().map_or(0, |elapsed| elapsed.as_secs()),
        )
    }

    /// Creates a clock from functions for monotonic microseconds and Unix seconds. The monotonic
    /// clock must start above 0 and above the age of any block that is copied to the node.
    #[must_use]
    pub fn new(
        monotonic_us: impl Fn() -> u64 + Send + Sync + 'static,
        wall_s: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        Self {
            monotonic_us: Arc::new(monotonic_us),
            wall_s: Arc::new(wall_s),
            cluster_offset_ms: Arc::new(AtomicU64::new(UNKNOWN)),
        }
    }

    /// Makes the wall clock count on from the cluster's time, whatever the machine's clock does.
    pub(crate) fn follow_cluster(&self, unix_ms: u64) {
        let offset_ms = unix_ms.wrapping_sub(self.monotonic_ms());
        self.cluster_offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Monotonic time, microseconds.
    #[must_use]
    pub fn monotonic_us(&self) -> u64 {
        (self.monotonic_us)()
    }

    /// Monotonic time, milliseconds.
    #[must_use]
    pub fn monotonic_ms(&self) -> u64 {
        self.monotonic_us() / 1000
    }

    /// Time of day, Unix seconds.
    #[must_use]
    pub fn wall_s(&self) -> u64 {
        match self.cluster_offset_ms.load(Ordering::Relaxed) {
            UNKNOWN => (self.wall_s)(),
            offset_ms => self.monotonic_ms().wrapping_add(offset_ms) / 1000,
        }
    }
}
