//! Reed-Solomon coding over GF(2^8), with checksums computed in the same pass. It does no I/O.
//!
//! A block of an `ec:k+m` space is split into k data shards, from which m parity shards are
//! computed. Any k of the k + m shards restore the block. `docs/reference/formats.md` shows a
//! shard's bytes, and [`ShardTail`] is the only encoder and decoder of its tail.
//!
//! [`Encoder`] computes parity, and [`Decoder`] rebuilds missing shards. Both access blocks in
//! place in the caller's memory, as [`Run`]s, and compute the CRC-32C of every shard and of the
//! block in the same pass.

mod checksums;
mod cuts;
mod decoder;
mod encoder;
mod error;
mod field;
mod kernel;
mod matrix;
pub mod measure;
mod plans;
mod scheme;
mod tail;
mod workspace;

pub use checksums::StripeChecksums;
pub use cuts::Run;
pub use decoder::{Decoder, Place, PresentShard};
pub use encoder::Encoder;
pub use error::{ErasureError, SchemeError, TailError};
pub use kernel::name as kernel_name;
pub use scheme::{DATA_SHARDS_MAX, PARITY_SHARDS_MAX, SHARD_ALIGNMENT, Scheme};
pub use tail::{SHARD_TAIL_BYTES, ShardTail, StripeVersion};
pub use workspace::Workspace;
