//! One store over memory and the flash below it.
//!
//! A cache put commits in memory, and is written to flash after the response. A block that has left
//! memory is read back into it before it is sent. Requests never block on the disk: a callback
//! delivers each block that comes from flash. `docs/decisions/0019-tiers.md` explains the design.
#![warn(missing_docs)]

mod arena_read;
mod chunk_store;
mod config;
mod deletes;
mod durable;
mod error;
mod fetch;
mod flash_tier;
mod moves;
mod oldest_first;
mod overflow;
mod read_coalescing;
mod records;
mod reserved_block;
mod retention;
mod seen_ids;
mod stats;
mod store;
mod walk;
mod write_back;
mod write_order;

pub use config::FlashSettings;
pub use durable::{DurableDone, NotDurable};
pub use error::TierError;
pub use fetch::{Cold, FetchDone, Fetched};
pub use holdfast_flash::random_number;
pub use holdfast_flash::{DELETIONS_MAX, DeleteDone, Deletion, RecordChange, owner_of};
pub use oldest_first::OldestFirst;
pub use reserved_block::ReservedBlock;
pub use retention::{Holder, PinOrder, SavedRetention};
pub use stats::TierStats;
pub use store::TieredStore;
