//! The in-memory block store: an arena of extents, an index of 16-byte ids, eviction and
//! accounting.
//!
//! The engine has no sockets, clock or threads. Callers pass in the time ([`Millis`]) and may call
//! from any thread. The engine never touches payload bytes while it holds its lock.
#![warn(missing_docs)]

mod arena;
mod below;
mod config;
mod engine;
mod error;
mod eviction;
mod extent;
mod handles;
mod record;
mod records;
mod state;
mod store;
mod types;

pub use config::{ConfigError, EngineConfig, EvictionConfig};
pub use engine::Engine;
pub use error::EngineError;
pub use handles::{BlockBuffer, PinnedBlock, WriteSlot};
pub use store::{BlockSlot, ChunkStore, Reservation, StoredBlock};
pub use types::{
    BlockId, BlockLocation, BlockStat, EngineStats, ListedBlock, Millis, PinTerms, PutKey,
    RefusedReason, SpaceSpec, SpaceUsage, TenantStats,
};
