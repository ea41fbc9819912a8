//! Record batches in Kafka's format 2: their validation, offsets, compaction and columns.
//!
//! Tenants choose these bytes, so every length is checked and every expansion has a limit.

mod batch;
mod codec;
mod columns;
mod compaction;

pub use batch::{Contents, Placement, Record, inspect, place, take_record};
pub use codec::Codec;
pub use columns::{Column, Kind, RecordColumns, Shape, ValueColumns};
pub use compaction::{Cleaned, KeyMap};

/// Why record batches could not be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bytes are not whole batches with the offsets that their segment states.
    #[error("the bytes are not whole record batches with the expected offsets")]
    Framing,
    /// A batch does not match its checksum.
    #[error("the batch does not match its checksum")]
    Checksum,
    /// The record with this index is cut short, is too long or is out of order.
    #[error("record {0} does not have the length or the offset that it states")]
    Record(u32),
    /// The batch at this offset cannot be decoded.
    #[error("the record batch at offset {0} is not valid: {1}")]
    Batch(u64, Box<Error>),
    /// The attributes of a batch name this codec, which Kafka does not define.
    #[error("compression codec {0} is not known")]
    UnknownCodec(u16),
    /// The codec refused the data.
    #[error("the compressed records are damaged: {0}")]
    Codec(#[from] std::io::Error),
    /// The records take more than this many bytes once they are decompressed.
    #[error("it expands to more than {} MiB", .0 >> 20)]
    TooLarge(usize),
    /// A compacted batch, once recompressed, is much larger than the original batch.
    #[error("a batch grows by more than half when it is compressed again")]
    Grows,
}
