//! Measures of the store itself, for benches and tests: replays of traces, and restarts.

mod replay;
mod restart;

pub use replay::{FlashReplay, REPLAY_BLOCK_BYTES, ReplayError, replay_flash};
pub use restart::{RestartShape, write_sparse_store};
