use holdfast_erasure::Scheme;
use holdfast_quorum::Rules;

use crate::{ClientError, NearSubnets};

/// The most threads that a client uses by default. A host has a client for each of its GPUs.
const THREADS_DEFAULT_MAX: usize = 8;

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

/// The settings of a client. They cannot change after it is created.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Cluster that the nodes must belong to.
    pub cluster: [u8; 16],
    /// A random id of this process, which appears in the nodes' logs.
    pub client: [u8; 16],
    /// The number of connections to each node, from 1 to 16.
    pub connections_per_node: usize,
    /// The most threads that move, checksum or code the bytes of large calls at once, from 1 to 64.
    /// It includes the thread that drives a call, so with 1 the client starts no worker.
    pub threads: usize,
    /// How long a waiting thread polls before it blocks, in microseconds, at most 1,000,000. With
    /// `None`, it polls briefly, and only while small calls are answered quickly.
    pub spin_us: Option<u32>,
    /// The maximum number of operations in flight, at least 1.
    pub operations_max: usize,
    /// The maximum payload of all operations in flight, in bytes, at least 1.
    pub bytes_in_flight_max: u64,
    /// The most bytes that RDMA gets may have outstanding, at least 1. The limit keeps simultaneous
    /// responses of many nodes from overrunning the switch. A larger get is sent alone.
    pub rdma_window_bytes: u64,
    /// The number of chunks that a put to an erasure-coded cache space must store in addition to
    /// the K that a read needs. At most 8.
    pub spare_chunks: usize,
    /// The time for a connection to complete its handshake, in milliseconds, from 1 to 60,000.
    pub connect_timeout_ms: u32,
    /// The initial backoff before a failed node is tried again, in milliseconds, at least 1.
    pub retry_backoff_ms_min: u32,
    /// The longest backoff for a failed node, in milliseconds, at least `retry_backoff_ms_min`.
    pub retry_backoff_ms_max: u32,
    /// This host's boot id; empty when it cannot share memory with any node.
    pub boot_id: String,
    /// Which transport to ask for.
    pub transport: TransportChoice,
    /// Whether the program runs a thread that drives RDMA devices for this client.
    pub rdma: bool,
    /// The local subnets, nearest first. Payload goes to a node's addresses in the nearest subnets.
    pub near_subnets: NearSubnets,
    /// The seed for write ids and backoff jitter.
    pub seed: u64,
}

impl ClientConfig {
    /// Returns the default settings for the given cluster and client id.
    #[must_use]
    pub fn new(cluster: [u8; 16], client: [u8; 16], seed: u64) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            cluster,
            client,
            connections_per_node: 2,
            // Half of the cores are left to the application and the kernel, because a worker that
            // waits for a core holds up the thread that it helps.
            threads: (cores / 2).clamp(1, THREADS_DEFAULT_MAX),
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
            ("threads", self.threads as u64, 1, 64),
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

/// The redundancy of a space: how many nodes hold each block, and in what form.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpaceOwners {
    /// The number of full replicas of each block. It is ignored if `scheme` is set.
    pub copies: u8,
    /// The erasure code, if blocks are striped with one chunk per owner.
    pub scheme: Option<Scheme>,
    /// The number of owners that must sync a block before a durable put succeeds, or 0 for a cache
    /// space.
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

    pub(crate) fn count(&self) -> usize {
        let copies = usize::from(self.copies.max(1));
        self.scheme.map_or(copies, Scheme::shards)
    }
}
