//! What a data node uses of libibverbs, which is opened at run time: a machine without it, or
//! without a network card for RDMA, runs the same program.
//!
//! A [`Domain`] is one opened device and what is registered with it. A [`CompletionQueue`] tells
//! what has been done, through a descriptor that a poller can wait for. A [`ReceiveQueue`] is the
//! memory into which queue pairs receive messages, and a [`QueuePair`] moves bytes: what is to be
//! done is lined up in a [`Chain`] and posted at once. Only [`Domain::resolve`] waits for the
//! network. Callers, whose devices pyverbs opens, register memory through a [`BorrowedDomain`].
#![warn(missing_docs)]

mod borrowed;
mod chain;
mod choice;
mod completions;
mod device;
mod domain;
mod error;
mod ffi;
mod library;
mod ports;
mod queue_pair;
mod receives;
mod slot_ledger;

pub use borrowed::{BorrowedDomain, DmaBufRange, Registration};
pub use chain::Chain;
pub use choice::PortChoice;
pub use completions::{Completion, CompletionQueue, Done};
pub use device::DeviceLimits;
pub use domain::{Access, Domain, MemoryRegion};
pub use error::VerbsError;
pub use ports::{Port, Ports};
pub use queue_pair::{Peer, Priority, QueuePair, QueuePairSettings, status_text};
pub use receives::ReceiveQueue;
