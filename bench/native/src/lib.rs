//! What the benchmarks measure below Python: the machine's limits, and the stores without a network.

pub mod baseline;
pub mod engine;
pub mod flash;
pub mod reference;
