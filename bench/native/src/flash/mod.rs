//! Measurements of the flash store for benchmarks and tests: trace replays and restart times.

mod replay;
mod restart;

pub use replay::{FlashReplay, REPLAY_BLOCK_BYTES, ReplayError, replay_flash};
pub use restart::{RestartShape, write_sparse_store};
