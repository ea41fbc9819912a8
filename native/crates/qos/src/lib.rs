//! The algorithms of quality of service: fair queueing, rate limits, overload detection and polling.
//!
//! Nothing here does I/O or reads a clock. Callers pass the time, so tests simulate it.

mod drain_meter;
mod fair_queue;
mod spin;
mod token_bucket;

pub use drain_meter::DrainMeter;
pub use fair_queue::{FairQueue, Flow, Priority};
pub use spin::Spin;
pub use token_bucket::{Position, TokenBucket};

/// A request with at most this much payload counts as small and latency-bound, in bytes.
pub const SMALL_BYTES_MAX: u64 = 256 << 10;
