use std::net::SocketAddr;

use holdfast_engine::EngineConfig;
use holdfast_tiers::FlashSettings;
use holdfast_wire::limits::{PAYLOAD_BYTES_MAX, RAILS_MAX};

use crate::{NodeError, RdmaSettings};

/// A node's identity. A caller whose hello names a different node is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The node's id in the cluster map, never 0.
    pub node: u64,
    /// A number that changes whenever the node starts empty. A node with flash uses the incarnation
    /// of its flash store instead.
    pub incarnation: u64,
}

/// The settings of a node. They cannot change while it runs.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The node's identity.
    pub identity: Identity,
    /// The settings of the in-memory store.
    pub engine: EngineConfig,
    /// Flash below the engine, if any.
    pub flash: Option<FlashSettings>,
    /// The RDMA settings, or `None` to disable RDMA.
    pub rdma: Option<RdmaSettings>,
    /// The addresses of the node's additional NIC ports, 15 at most.
    pub rails: Vec<SocketAddr>,
    /// Threads that serve connections, 1 to 64.
    pub reactors: u32,
    /// How long a reactor busy-polls after its last work, in microseconds, at most one second. Each
    /// spinning reactor takes a whole core. With `None`, a reactor polls briefly, and only while
    /// small requests follow each other closely.
    pub spin_us: Option<u32>,
    /// The limit on authenticated connections, 1 to 262,144; further ones are refused as busy. An
    /// eighth (at most 1,024) is reserved for peer nodes. One tenant may use 15/16 of the rest.
    pub connections_max: u32,
    /// The limit on one connection's put payload that is granted but not yet received, in bytes.
    pub grant_bytes_max: u64,
    /// The limit on granted put payload across all connections of a tenant, in bytes.
    pub tenant_bytes_in_flight_max: u64,
    /// The limit on the bytes that one tenant's queued responses may pin; one connection may pin
    /// half. Requests that wait for flash have a separate limit of the same size.
    pub pin_bytes_max: u64,
    /// The time after which a connection without requests is closed, in milliseconds.
    pub idle_deadline_ms: u32,
    /// Lets tests damage stored blocks.
    pub fault_injection: bool,
}

impl NodeConfig {
    /// Returns the default settings for the node with this identity.
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            engine: EngineConfig::default(),
            flash: None,
            rdma: None,
            rails: Vec::new(),
            reactors: 1,
            spin_us: None,
            connections_max: 1024,
            grant_bytes_max: 256 << 20,
            tenant_bytes_in_flight_max: 1 << 30,
            pin_bytes_max: 1 << 30,
            idle_deadline_ms: 300_000,
            fault_injection: false,
        }
    }

    /// Checks every rule that the fields' descriptions state.
    ///
    /// # Errors
    /// [`NodeError::Config`] for the first rule broken; the engine's own come when it is made.
    pub fn validate(self) -> Result<Self, NodeError> {
        let pairs_max = self.rdma.as_ref().map_or(1, |rdma| rdma.pairs_max);
        let service_level = self
            .rdma
            .as_ref()
            .map_or(0, |rdma| rdma.priority.service_level);
        let rules = [
            ("node", self.identity.node, 1, u64::MAX),
            ("rails", self.rails.len() as u64, 0, u64::from(RAILS_MAX)),
            ("reactors", u64::from(self.reactors), 1, 64),
            ("spin_us", self.spin_us.unwrap_or(0).into(), 0, 1_000_000),
            ("rdma.service_level", u64::from(service_level), 0, 15),
            ("rdma.pairs_max", u64::from(pairs_max), 1, 65_536),
            (
                "connections_max",
                u64::from(self.connections_max),
                1,
                262_144,
            ),
            (
                "grant_bytes_max",
                self.grant_bytes_max,
                1,
                PAYLOAD_BYTES_MAX,
            ),
            (
                "tenant_bytes_in_flight_max",
                self.tenant_bytes_in_flight_max,
                1,
                u64::MAX,
            ),
            ("pin_bytes_max", self.pin_bytes_max, 2, u64::MAX),
            (
                "idle_deadline_ms",
                u64::from(self.idle_deadline_ms),
                1,
                u64::from(u32::MAX),
            ),
        ];
        for (field, value, min, max) in rules {
            if value < min || value > max {
                return Err(NodeError::Config {
                    field,
                    value,
                    min,
                    max,
                });
            }
        }
        Ok(self)
    }
}
