use std::io;
use std::path::PathBuf;

use holdfast_engine::EngineError;
use holdfast_tiers::TierError;
use thiserror::Error;

/// An error from a method of [`crate::Node`].
#[derive(Debug, Error)]
pub enum NodeError {
    /// A setting is out of range.
    #[error("{field} is {value}; it must be from {min} to {max}")]
    Config {
        /// Name of the setting.
        field: &'static str,
        /// Configured value.
        value: u64,
        /// Smallest value allowed.
        min: u64,
        /// Largest value allowed.
        max: u64,
    },
    /// The in-memory store could not be created.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The flash below the engine could not be opened.
    #[error(transparent)]
    Flash(#[from] TierError),
    /// An address is not of the form `host:port`.
    #[error("{address:?} is not an address: give host:port, for example 0.0.0.0:7400")]
    Address {
        /// The invalid address.
        address: String,
    },
    /// The node could not listen on the TCP address.
    #[error(
        "cannot listen at {address}: {source}; choose another address, or stop the process that \
         uses it"
    )]
    ListenTcp {
        /// The address.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The node could not listen on the Unix socket.
    #[error("cannot listen at {}: {source}; choose another path, or stop the process that uses it", path.display())]
    ListenUnix {
        /// The socket's path.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A reactor's thread or poller could not be created.
    #[error("cannot start reactor {reactor}: {source}")]
    Reactor {
        /// The reactor's number.
        reactor: u32,
        /// The operating system's error.
        source: io::Error,
    },
    /// `start` was called twice.
    #[error("the node has already been started; create a new one")]
    Started,
    /// A bitmap of groups has the wrong length.
    #[error("a bitmap of {group_count} groups has {expected} bytes, this one has {found}")]
    Bitmap {
        /// Number of groups.
        group_count: u32,
        /// The expected length in bytes.
        expected: usize,
        /// The actual length in bytes.
        found: usize,
    },
    /// A table of owners has an incomplete row, or names a node that is not listed.
    #[error("the owners of {group_count} groups do not fit the {nodes} nodes that are listed")]
    Owners {
        /// Number of groups.
        group_count: u32,
        /// Nodes that are listed.
        nodes: usize,
    },
    /// Fault injection was asked of a node that was not built for it.
    #[error("fault injection is off; build the node with fault_injection")]
    FaultInjection,
    /// Blocks could not be pulled from a peer node.
    #[error("cannot pull from node {node} at {address}: {reason}")]
    Pull {
        /// The peer's id.
        node: u64,
        /// The peer's address.
        address: String,
        /// The cause of the failure.
        reason: String,
    },
}
