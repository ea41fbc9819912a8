//! The client side of the block protocol: connections to data nodes, routing by the cluster map,
//! batching and deadlines.
//!
//! A [`Client`] starts [`Operation`]s on batches of keys. Each key ends with a status
//! ([`holdfast_wire::KeyStatus`]), so a node failure is never an error. `ops/merge.rs` defines how
//! the responses of several nodes become one status.
//!
//! **Memory.** Payload moves directly between sockets (or a node's shared memory) and the caller's
//! [`Segments`]. Once an operation has ended, for any reason, nothing reads or writes its segments:
//! the rest of its payload is discarded or the connection is closed, and running copies are
//! awaited.
//!
//! **Time.** An operation ends at its deadline at the latest. A node that is unresponsive until
//! then gets no requests before its next handshake, so it costs at most one deadline.

#![warn(missing_docs)]

mod client;
mod cluster;
mod config;
mod connection;
mod error;
mod memory;
mod numbered;
mod ops;
mod rdma;
mod runtime;
mod stats;
mod stripe;

pub use client::{Client, KEYS_PER_CALL_MAX, Request};
pub use cluster::map::{ClusterMap, NodeEntry};
pub use cluster::subnets::NearSubnets;
pub use config::{ClientConfig, SpaceOwners, TransportChoice};
pub use error::{ClientError, SegmentsError};
pub use memory::region::{Deregister, Region};
pub use memory::segments::{Plane, Segments};
pub use ops::handle::Operation;
pub use ops::keys::Keys;
pub use ops::kind::OperationKind;
pub use ops::operation::OperationResult;
pub use rdma::command::{RdmaCommand, Route};
pub use stats::NodeStats;
