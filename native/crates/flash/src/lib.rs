//! The flash store keeps blocks in an append-only log of segments on a file or block device.
//!
//! It is the tier below the memory engine. `docs/reference/formats.md` describes its format, and
//! `docs/decisions/0015-flash-store.md` its design. Callers pass in the time. One thread owns the
//! [`disk`] and does all I/O, and workers compute checksums and ciphers. Page-aligned payloads are
//! copied only in an encrypted store.
#![warn(missing_docs)]

mod admission;
mod blocking;
mod config;
pub mod disk;
mod encryption;
mod error;
mod failures;
mod heap_block;
mod index;
pub mod layout;
mod log;
mod page_memory;
mod random;
mod record_calls;
mod restart;
mod state;
mod stats;
mod store;
mod types;
mod verify;

pub use blocking::{BlockingStore, FlashSlot};
pub use config::{
    AdmissionConfig, BLOCKS_MAX, ConfigError, FlashConfig, ReclaimConfig, SEGMENTS_MIN,
};
pub use error::FlashError;
pub use failures::{AppendFailure, AppendRefused, ReadFailure};
pub use heap_block::HeapBlock;
pub use holdfast_cipher::Key;
pub use holdfast_qos::Flow;
pub use log::Log;
pub use page_memory::PageMemory;
pub use random::random_number;
pub use restart::{OpenReport, owner_of, segment_bytes_of};
pub use stats::{Counters, FlashStats, KindStats};
pub use store::FlashStore;
pub use types::{
    Append, AppendDone, Appended, DELETIONS_MAX, DeleteDone, Deletion, Durability, Location,
    PutFacts, ReadBuffer, ReadDone, ReadEnd, ReadInto, RecordChange,
};
pub use verify::{BadBlock, Verified};
