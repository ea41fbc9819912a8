//! The sockets and shared memory that clients and data nodes use for the block protocol.
//!
//! A [`Stream`] is a nonblocking TCP or Unix connection with vectored I/O on raw memory and, on
//! Unix sockets, descriptors that travel with the bytes. [`TlsClient`] and [`TlsServer`] encrypt a
//! TCP stream. [`MemoryFile`] and [`Mapping`] are the memory that two processes share. Nothing here
//! waits except [`wait`], which has a deadline.
#![warn(missing_docs)]

mod descriptors;
mod io_vector;
mod listener;
mod low_water;
mod memory;
mod referenced_sends;
mod stream;
mod tls;
mod wait;
mod zero_copy;

pub use descriptors::DESCRIPTORS_PER_MESSAGE_MAX;
pub use io_vector::{IO_VECTORS_MAX, IoVector};
pub use listener::Listener;
pub use low_water::LowWater;
pub use memory::{Mapping, MemoryFile, RegionKind, classify_region, read_at};
pub use referenced_sends::ReferencedSends;
pub use stream::{Family, Stream};
pub use tls::{TlsClient, TlsServer, host_and_port};
pub use wait::{Interest, wait};
pub use zero_copy::PagePipe;
