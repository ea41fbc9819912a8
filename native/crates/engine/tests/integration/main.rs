//! Tests of the engine through its public interface.

mod conformance;
mod eviction;
mod extents;
mod lifetimes;
mod memory;
mod model;
mod pinned;
mod races;
mod retention;
mod starved;
mod support;
