//! Encoders and decoders for the on-disk format that `docs/reference/formats.md` describes. They do
//! no I/O.

mod batch;
mod entry;
mod error;
mod fields;
mod footer;
mod geometry;
mod head;
mod superblock;

pub use batch::{BATCH_ENTRIES_MAX, BatchHead, decode_batch, encode_batch};
pub use entry::{
    ENTRY_BYTES, Entry, FLAG_DEEPEST, FLAG_DURABLE, FLAG_ENCRYPTED, FLAG_REINSERTED, FLAG_RESTAMP,
    FLAG_TOMBSTONE,
};
pub use error::LayoutError;
pub use footer::{FooterTail, decode_footer, encode_footer};
pub use geometry::Geometry;
pub use head::{SegmentHead, SegmentKind};
pub use superblock::Superblock;

/// The format version that this release writes. It also reads version 1, which differs only in
/// having no stamps.
pub const FORMAT_VERSION: u16 = 2;
/// Unit of everything that is read or written, bytes. Independent of the kernel's page size.
pub const PAGE_BYTES: usize = 4096;
/// The size in bytes of a segment head, of a batch head, and of a footer's tail.
pub const HEAD_BYTES: usize = 64;

/// A store's random id, which is generated when the store is created.
pub type StoreId = [u8; 16];

/// Returns the number of pages that `bytes` occupy, rounded up.
#[must_use]
pub fn pages_of(bytes: u64) -> u32 {
    bytes.div_ceil(PAGE_BYTES as u64) as u32
}
