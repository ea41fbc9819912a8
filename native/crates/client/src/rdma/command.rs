//! What the client asks of the thread that drives the verbs library.

use std::net::IpAddr;

use holdfast_wire::Endpoint;

/// The local and remote addresses of a TCP connection to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// This machine's address.
    pub local: IpAddr,
    /// The node's address.
    pub remote: IpAddr,
    /// Whether the route is a fallback, because the node has an address in a nearer subnet.
    pub is_standby: bool,
}

/// A command for the thread that drives the verbs library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RdmaCommand {
    /// Create a queue pair for a route, and confirm with [`crate::Client::rdma_opened`].
    Open {
        /// The client's number for the queue pair.
        pair: u64,
        /// The route of the connection's TCP stream, which selects the RDMA port.
        route: Route,
    },
    /// Connect a queue pair to the node's, and confirm with [`crate::Client::rdma_connected`].
    Connect {
        /// The client's number for the queue pair.
        pair: u64,
        /// The endpoint of the node's queue pair.
        peer: Endpoint,
    },
    /// Register memory, and confirm with [`crate::Client::rdma_registered`]. This may take minutes
    /// and must not block other commands. Each device gets one such command at a time.
    Register {
        /// The device, as [`crate::Client::rdma_opened`] numbered it.
        domain: u64,
        /// The address of the memory's first byte.
        address: usize,
        /// The size of the memory in bytes.
        nbytes: usize,
        /// Whether nodes may only read the memory.
        readonly: bool,
        /// Whether the memory is on a GPU.
        on_device: bool,
    },
    /// Send a message.
    Send {
        /// The client's number for the queue pair.
        pair: u64,
        /// The message, which is one whole frame.
        message: Vec<u8>,
    },
    /// Close a queue pair, so that it can no longer write to this process, and confirm with
    /// [`crate::Client::rdma_closed`].
    Close {
        /// The client's number for the queue pair.
        pair: u64,
    },
    /// Warn the user that payload cannot use RDMA. This needs no confirmation.
    Warn {
        /// The reason, as text for the user.
        why: String,
    },
}
