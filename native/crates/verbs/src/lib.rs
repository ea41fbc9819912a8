//! A safe wrapper for the parts of libibverbs that Holdfast uses. The library is loaded at run
//! time, so the same program runs on machines without it or without an RDMA NIC.
//!
//! A [`Domain`] is an open device with its protection domain. A [`CompletionQueue`] reports
//! completed work through a pollable file descriptor. A [`ReceiveQueue`] holds the buffers for
//! incoming messages. A [`QueuePair`] executes work requests, which are collected in a [`Chain`]
//! and posted together. Only [`Domain::resolve`] waits for the network. Clients, whose devices
//! pyverbs opens, register memory through a [`BorrowedDomain`].
#![warn(missing_docs)]

mod borrowed;
mod chain;
mod choice;
mod completions;
mod device;
mod domain;
mod error;
mod events;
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
pub use events::{PortEvent, WHOLE_DEVICE, port_failure};
pub use ports::{Port, Ports};
pub use queue_pair::{Peer, Priority, QueuePair, QueuePairSettings, status_text};
pub use receives::ReceiveQueue;
