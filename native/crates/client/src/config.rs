use holdfast_erasure::Scheme;
use holdfast_quorum::Rules;

use crate::{ClientError, NearSubnets};

/// Which transport the client asks nodes for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransportChoice {
    /// Shared memory where a node runs on this host, TCP everywhere else.
    Auto,
    /// TCP always.
    Tcp,
    /// Shared memory only: nodes of other hosts are unreachable.
    SharedMemory,
    /// RDMA only: nodes to which no queue pair can be opened are unreachable.
    Rdma,
}

/// Settings of one client. Fixed for its life.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Cluster that the nodes must belong to.
    pub cluster: [u8; 16],
    /// Random number of this process, for the nodes' logs.
    pub client: [u8; 16],
    /// Connections to each node, 1 to 16.
    pub connections_per_node: usize,
    /// How long a waiting thread polls before it blocks, microseconds, at most 1,000,000.
    /// `None` polls briefly, and only while small calls are answered quickly.
    pub spin_us: Option<u32>,
    /// Operations that may be under way, at least 1.
    pub operations_max: usize,
    /// Payload bytes of the operations under way, at least 1.
    pub bytes_in_flight_max: u64,
    /// Bytes that RDMA devices may be writing into this process at a time, at least 1: many nodes
    /// that answer at once would overrun the switch before it. A larger get goes alone.
    pub rdma_window_bytes: u64,
    /// Chunks beyond those that it takes to read a block which must be stored before its put
    /// counts, at most 8: of blocks that are cut into shards and may be evicted.
    pub spare_chunks: usize,
    /// A connection that has no handshake by then is given up, milliseconds, 1 to 60,000.
    pub connect_timeout_ms: u32,
    /// First pause before a failed node is tried again, milliseconds, at least 1.
    pub retry_backoff_ms_min: u32,
    /// Longest such pause, milliseconds, not below the first.
    pub retry_backoff_ms_max: u32,
    /// This host's boot id; empty when it cannot share memory with any node.
    pub boot_id: String,
    /// Which transport to ask for.
    pub transport: TransportChoice,
    /// Whether a thread of the program drives RDMA devices for this client.
    pub rdma: bool,
    /// Of a node with several addresses, those in the nearest subnets carry the payload.
    pub near_subnets: NearSubnets,
    /// Seed of write ids and of the jitter in pauses.
    pub seed: u64,
}

impl ClientConfig {
    /// The defaults, for a cluster and a process.
    #[must_use]
    pub fn new(cluster: [u8; 16], client: [u8; 16], seed: u64) -> Self {
        Self {
            cluster,
            client,
            connections_per_node: 2,
            spin_us: None,
            operations_max: 4096,
            bytes_in_flight_max: 4 << 30,
            rdma_window_bytes: 32 << 20,
            spare_chunks: 1,
            connect_timeout_ms: 1000,
            retry_backoff_ms_min: 50,
            retry_backoff_ms_max: 2000,
            boot_id: String::new(),
            transport: TransportChoice::Auto,
            rdma: false,
            near_subnets: NearSubnets::default(),
            seed,
        }
    }

    /// Checks every range that the fields' descriptions state.
    ///
    /// # Errors
    /// [`ClientError::Config`] naming the first field out of range.
    pub fn validate(&self) -> Result<(), ClientError> {
        let longest = u64::from(self.retry_backoff_ms_max);
        let rules = [
            ("lanes", self.connections_per_node as u64, 1, 16),
            ("spin_us", self.spin_us.map_or(0, u64::from), 0, 1_000_000),
            ("operations_max", self.operations_max as u64, 1, 1 << 20),
            ("bytes_in_flight_max", self.bytes_in_flight_max, 1, 1 << 50),
            ("rdma_window_bytes", self.rdma_window_bytes, 1, 1 << 50),
            ("spare_chunks", self.spare_chunks as u64, 0, 8),
            (
                "connect_timeout_ms",
                u64::from(self.connect_timeout_ms),
                1,
                60_000,
            ),
            ("retry_backoff_ms_max", longest, 1, 600_000),
            (
                "retry_backoff_ms_min",
                u64::from(self.retry_backoff_ms_min),
                1,
                longest,
            ),
        ];
        for (field, value, least, most) in rules {
            if value < least || value > most {
                return Err(ClientError::Config {
                    field,
                    value,
                    least,
                    most,
                });
            }
        }
        Ok(())
    }
}

/// Who holds the blocks of a space.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpaceOwners {
    /// Nodes with a whole copy of each block, where it is not cut.
    pub copies: u8,
    /// How blocks are cut into as many chunks as there are owners.
    pub scheme: Option<Scheme>,
    /// Of a durable space: owners that have a block on stable storage before its put counts as
    /// stored. 0 for a cache space.
    pub write_quorum: u8,
}

impl SpaceOwners {
    /// The replication rules of a durable space.
    pub(crate) fn rules(&self) -> Option<Rules> {
        (self.write_quorum > 0).then(|| Rules {
            owners: self.count(),
            data: self.scheme.map_or(0, Scheme::data),
            write_quorum: usize::from(self.write_quorum).min(self.count()),
        })
    }

    /// Owners of each block.
    pub(crate) fn count(&self) -> usize {
        let copies = usize::from(self.copies.max(1));
        self.scheme.map_or(copies, Scheme::shards)
    }
}
