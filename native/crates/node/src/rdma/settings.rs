//! The RDMA settings of a node.

use holdfast_verbs::{PortChoice, Priority};

/// The settings of a node's RDMA transport.
#[derive(Debug, Clone)]
pub struct RdmaSettings {
    /// The ports to use. If it is empty, each caller gets the port that its route leads to.
    pub ports: PortChoice,
    /// The network priority of this node's packets and of its callers' packets.
    pub priority: Priority,
    /// Queue pairs of one reactor on one device, 1 to 65,536. Each takes 512 KiB for messages.
    pub pairs_max: u32,
}

impl Default for RdmaSettings {
    fn default() -> Self {
        Self {
            ports: PortChoice::default(),
            priority: Priority::default(),
            pairs_max: 512,
        }
    }
}
