//! Eviction from the memory tier: least recently used first, and the end of a prompt before its
//! start.
//!
//! Each block has 32 bits of [`EvictionMetadata`]. A [`Ranking`] orders them, and a [`VictimScan`]
//! finds the blocks that rank worst.

mod clock;
mod metadata;
mod ranking;
#[cfg(test)]
mod tests;
mod victim_scan;

pub(crate) use clock::Clock;
pub(crate) use metadata::{EvictionMetadata, position_of_class};
pub(crate) use ranking::Ranking;
pub(crate) use victim_scan::{CHUNK_SLOTS, SlotRanks, VictimScan};
