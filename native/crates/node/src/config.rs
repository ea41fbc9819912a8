use std::net::SocketAddr;

use holdfast_engine::EngineConfig;
use holdfast_tiers::FlashSettings;
use holdfast_wire::limits::{PAYLOAD_BYTES_MAX, RAILS_MAX};

use crate::{NodeError, RdmaSettings};

/// Who a node is. Callers name it in their hello and are refused when it is another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The node's id in the cluster map, never 0.
    pub node: u64,
    /// New whenever the node's memory starts empty. A node with flash has that of its store
    /// instead.
    pub incarnation: u64,
}

/// What one node is made of. Fixed for its life.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Who it is.
    pub identity: Identity,
    /// Its chunk engine.
    pub engine: EngineConfig,
    /// Flash below the engine, if any.
    pub flash: Option<FlashSettings>,
    /// Whether callers may have payload moved by a NIC, and by which.
    pub rdma: Option<RdmaSettings>,
    /// Where callers reach it through further network ports, 15 at most.
    pub rails: Vec<SocketAddr>,
    /// Threads that serve connections, 1 to 64.
    pub reactors: u32,
    /// How long a reactor polls without sleeping after its last work, microseconds, at most one
    /// second. Each spinning reactor takes a whole core. Without a time, it polls briefly, and only
    /// while small requests follow each other closely.
    pub spin_us: Option<u32>,
    /// Greeted connections at a time, 1 to 262,144; a further one is refused as busy. An eighth, and
    /// at most 1,024, is kept for other nodes. One tenant may have 15/16 of the rest.
    pub connections_max: u32,
    /// Payload that one connection may have granted and not yet delivered, bytes.
    pub grant_bytes_max: u64,
    /// The same over all connections of a tenant, bytes.
    pub tenant_bytes_in_flight_max: u64,
    /// Blocks that the queued answers of one tenant may hold in place, bytes; half of it for one
    /// connection. As much again may be held by requests that wait for flash.
    pub pin_bytes_max: u64,
    /// A connection without any request for this long is closed, milliseconds.
    pub idle_deadline_ms: u32,
    /// Lets tests damage stored blocks.
    pub fault_injection: bool,
}

impl NodeConfig {
    /// The defaults for a node called `identity`.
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
