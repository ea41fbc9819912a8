//! The RDMA transport (docs/operations/rdma.md).
//!
//! A client opens a queue pair beside its TCP connection and sends gets and puts through it. This
//! node's NIC writes blocks to, or reads them from, memory that the client has offered. The
//! response follows on the same queue pair, so it arrives after the payload. No memory of this node
//! is accessible to others.

pub(crate) mod device;
mod device_context;
mod device_contexts;
mod fetched;
mod job;
mod limits;
mod pair;
mod pieces;
pub(crate) mod settings;
mod shares;

pub(crate) use device_contexts::{DEVICES_MAX, DeviceContexts};
pub(crate) use fetched::FetchedPut;
pub(crate) use pair::{Ended, RdmaPair};
