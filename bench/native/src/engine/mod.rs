//! Measurements of the engine for benchmarks and tests: trace replays, fills and lookups.

mod fill;
mod replay;

pub use fill::{FillError, FillResult, LookupResult, fill_engine, lookup_engine};
pub use replay::{REPLAY_BLOCK_BYTES, ReplayError, ReplayResult, replay_engine};
