//! Hardware baselines for the benchmarks: one TCP stream, one round trip and one memory copy.
//!
//! A peer process runs [`Peer`], and the measuring process calls [`Probe`]. Both use the same kind
//! of memory as Holdfast does: a large source set, and a destination that the caller could use.

mod memory;
mod peer;
mod probe;
mod tuning;
mod waiting;

pub use memory::copy_blocks;
pub use peer::{Peer, fill};
pub use probe::Probe;
pub use waiting::Waiting;
