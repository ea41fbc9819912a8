//! Simulations of published eviction policies, which benchmarks compare with the engine.
//!
//! They count hits like [`crate::engine::replay_engine`]. A request is a list of block numbers in
//! prefix order. A block is a hit if it and every block before it in the request are stored. The
//! missing blocks are then put. Capacity is in blocks.

mod belady;
mod lru;
mod s3fifo;

pub use belady::belady_hits;
pub use lru::lru_hits;
pub use s3fifo::s3fifo_hits;
