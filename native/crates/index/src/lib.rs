//! The hash table that maps block ids to slots, and the memory mappings that hold it.
//!
//! A [`Table`] stores only slot numbers and eight bits of each hash, and its owner compares the
//! ids. The memory engine and the flash store can therefore share it while keeping their own
//! records.
#![warn(missing_docs)]

mod bucket;
mod hash;
mod memory;
mod table;
#[cfg(test)]
mod tests;

pub use hash::{IdHash, NumberHasher, NumberMap};
pub use memory::{AnonymousMap, huge_page_bytes, prefault, prefetch};
pub use table::{Probe, SLOTS_MAX, Slot, SlotHashes, Table};
