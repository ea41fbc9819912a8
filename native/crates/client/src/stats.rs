use holdfast_wire::TransportKind;

use crate::cluster::peer::Health;
use crate::{Client, ClientError};

/// A client's statistics for one data node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStats {
    /// The node's id.
    pub node: u64,
    /// The incarnation in the node's last handshake, or 0 if there has been none.
    pub incarnation: u64,
    /// The node's address in the cluster map.
    pub tcp_address: String,
    /// The transport: "tcp", "shm", or empty if the configuration allows none.
    pub transport: &'static str,
    /// The node's health: "good", "failed", "trying", or "down" if the cluster map says so.
    pub state: &'static str,
    /// The number of open connections.
    pub open_connections: u64,
    /// The number of requests that are queued or await a response.
    pub requests_in_flight: u64,
    /// The payload bytes of the requests in flight.
    pub bytes_in_flight: u64,
    /// The number of the node's shared memory views that are mapped.
    pub views: u64,
    /// The bytes received on the connections that are still open.
    pub bytes_received: u64,
    /// The total number of requests submitted.
    pub requests: u64,
    /// The total number of keys in all requests.
    pub keys: u64,
    /// The total number of keys that gets and exists calls found on the node.
    pub hits: u64,
    /// The total number of connections opened.
    pub connections: u64,
    /// The total number of connections that failed.
    pub failures: u64,
    /// How often the node was marked as failed for not responding.
    pub timeouts: u64,
    /// The number of the node's blocks that failed their checksum.
    pub corrupt: u64,
    /// The last error with this node, or empty if there has been none.
    pub last_error: String,
}

impl Client {
    /// Returns the client's counters and gauges by name.
    pub fn stats(&self) -> Result<Vec<(&'static str, u64)>, ClientError> {
        let state = self.lock_even_closed()?;
        let mut stats = vec![("reroutes", state.cluster.reroutes())];
        stats.extend(state.operations.stats());
        stats.extend(state.pool.stats());
        stats.extend(state.stripes.stats());
        stats.extend(state.rdma.stats());
        stats.extend(state.workers.stats());
        Ok(stats)
    }

    /// Returns the statistics of every node in the cluster map, ordered by id.
    pub fn node_stats(&self) -> Result<Vec<NodeStats>, ClientError> {
        let state = self.lock_even_closed()?;
        let mut nodes: Vec<NodeStats> = state
            .pool
            .peers()
            .map(|peer| {
                let connections = || state.pool.connections_to(peer.entry.id).map(|it| it.1);
                let counters = peer.counters;
                NodeStats {
                    node: peer.entry.id,
                    incarnation: peer.incarnation_seen,
                    tcp_address: peer.entry.tcp_address.clone(),
                    transport: match peer.transport(state.pool.config()) {
                        Some(TransportKind::Tcp) => "tcp",
                        Some(TransportKind::SharedMemory) => "shm",
                        None => "",
                    },
                    state: match peer.health {
                        _ if !peer.entry.up => "down",
                        Health::Good => "good",
                        Health::Bad { .. } => "failed",
                        Health::Trying => "trying",
                    },
                    open_connections: connections().count() as u64,
                    requests_in_flight: connections().map(|it| it.load() as u64).sum(),
                    bytes_in_flight: connections().map(|it| it.outstanding_bytes).sum(),
                    views: connections().map(|it| it.views() as u64).sum(),
                    bytes_received: connections().map(|it| it.bytes_received).sum(),
                    requests: counters.requests,
                    keys: counters.keys,
                    hits: counters.hits,
                    connections: counters.connections,
                    failures: counters.failures,
                    timeouts: counters.timeouts,
                    corrupt: counters.corrupt,
                    last_error: peer.last_error.clone(),
                }
            })
            .collect();
        nodes.sort_by_key(|stats| stats.node);
        Ok(nodes)
    }
}
