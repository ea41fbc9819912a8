//! The client's record of one data node: health, transport and counters.
//!
//! Invariants:
//! - A node is usable only while the map lists it as up and its health is `Good`.
//! - A failed node becomes `Good` again only by a handshake, or by a map in which it has restarted,
//!   moved or come back up.
//! - The pause before a reconnect doubles with each consecutive failure, up to its limit.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use holdfast_wire::TransportKind;

use crate::runtime::random::Random;
use crate::stripe::latency::LatencyTracker;
use crate::{ClientConfig, NearSubnets, NodeEntry, TransportChoice};

/// Whether a node may get requests, judging by this client's attempts to reach it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// The last attempt succeeded, or there has been none.
    Good,
    /// The node failed. It gets no requests until a reconnect, at `retry_at` or later, succeeds.
    Bad { retry_at: Instant },
    /// A reconnect is in progress.
    Trying,
}

pub(crate) struct Peer {
    pub entry: NodeEntry,
    /// The number of the connection in each slot, or `None` if the slot is empty.
    pub connections: Vec<Option<u64>>,
    /// The node's additional addresses, from its last TCP handshake.
    pub rails: Vec<SocketAddr>,
    /// The node's addresses in farther subnets. They carry payload only if no nearer one can.
    pub standby: Vec<SocketAddr>,
    pub health: Health,
    /// The time before which no new connection is opened. It is set when opening one fails although
    /// the node responds on its other connections.
    pub no_new_connections_until: Option<Instant>,
    /// The number of consecutive failed attempts to reach the node.
    failures: u32,
    /// When the node stopped responding to requests, as observed by calls that gave up on it.
    pub silent_since: Option<Instant>,
    /// Whether the node has sent nothing since a striped call finished without its response.
    pub was_skipped: bool,
    /// If the node is stalled, the time at which it fails unless it sends something.
    pub stall_deadline: Option<Instant>,
    /// When the node's last stall ended. Earlier requests say nothing about its usual latency.
    pub resumed_at: Option<Instant>,
    /// Whether shared memory has failed. The client then uses TCP until that fails too.
    pub use_tcp: bool,
    /// The incarnation that the node reported in its last handshake.
    pub incarnation_seen: u64,
    pub last_error: String,
    pub counters: PeerCounters,
    /// The node's recent read latencies.
    pub latency: LatencyTracker,
}

/// Totals for one node since it first appeared in the cluster map.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PeerCounters {
    pub requests: u64,
    pub keys: u64,
    pub hits: u64,
    pub connections: u64,
    pub failures: u64,
    pub timeouts: u64,
    pub corrupt: u64,
}

impl Peer {
    pub(crate) fn new(entry: NodeEntry, connections: usize) -> Self {
        Self {
            entry,
            connections: vec![None; connections],
            rails: Vec::new(),
            standby: Vec::new(),
            health: Health::Good,
            no_new_connections_until: None,
            failures: 0,
            silent_since: None,
            was_skipped: false,
            stall_deadline: None,
            resumed_at: None,
            use_tcp: false,
            incarnation_seen: 0,
            last_error: String::new(),
            counters: PeerCounters::default(),
            latency: LatencyTracker::default(),
        }
    }

    /// The address for the connection at `place`, or `None` for the address in the cluster map.
    pub(crate) fn rail(&self, place: usize) -> Option<SocketAddr> {
        let further = (place % (self.rails.len() + 1)).checked_sub(1)?;
        Some(self.rails[further])
    }

    /// Stores the rails that a handshake announced. `main` is the address in the cluster map.
    ///
    /// Addresses are ranked by `near`. If some rail has the best rank, rails with a worse rank are
    /// dropped. `main` is always kept, so that there is a second path to the node.
    pub(crate) fn set_rails(
        &mut self,
        rails: &[SocketAddr],
        main: Option<SocketAddr>,
        near: &NearSubnets,
    ) {
        let rank = |address: &SocketAddr| near.rank(address.ip());
        let nearest = rails.iter().chain(&main).map(rank).min();
        self.rails = rails.to_vec();
        if rails.iter().any(|it| Some(rank(it)) == nearest) {
            self.rails.retain(|it| Some(rank(it)) == nearest);
        }
        let is_farther = |it: &SocketAddr| Some(rank(it)) != nearest;
        self.standby = self
            .rails
            .iter()
            .copied()
            .chain(main)
            .filter(is_farther)
            .collect();
    }

    pub(crate) fn usable(&self) -> bool {
        self.entry.up && self.health == Health::Good
    }

    pub(crate) fn refuses_new_connections(&self, now: Instant) -> bool {
        self.no_new_connections_until
            .is_some_and(|until| now < until)
    }

    /// Returns the transport to use for the node, or `None` if the configuration allows none.
    pub(crate) fn transport(&self, config: &ClientConfig) -> Option<TransportKind> {
        let local = !config.boot_id.is_empty()
            && config.boot_id == self.entry.boot_id
            && !self.entry.unix_path.is_empty();
        match config.transport {
            TransportChoice::Tcp | TransportChoice::Rdma => Some(TransportKind::Tcp),
            TransportChoice::SharedMemory => local.then_some(TransportKind::SharedMemory),
            TransportChoice::Auto if local && !self.use_tcp => Some(TransportKind::SharedMemory),
            TransportChoice::Auto => Some(TransportKind::Tcp),
        }
    }

    /// Marks the node as failed, and sets the time of the next attempt with exponential backoff.
    pub(crate) fn fail(&mut self, config: &ClientConfig, random: &mut Random, now: Instant) {
        let least = u64::from(config.retry_backoff_ms_min);
        let most = u64::from(config.retry_backoff_ms_max);
        let pause_ms = (least << self.failures.min(16)).min(most);
        self.failures = self.failures.saturating_add(1);
        self.use_tcp = false;
        self.stall_deadline = None;
        self.health = Health::Bad {
            retry_at: now + Duration::from_millis(random.jitter(pause_ms)),
        };
    }

    /// Returns the connection slot for the next reconnect. Attempts rotate through the rails.
    pub(crate) fn place_to_try(&self) -> usize {
        self.failures.saturating_sub(1) as usize % self.connections.len().min(1 + self.rails.len())
    }

    /// Records that data has arrived from the node.
    pub(crate) fn hear(&mut self) {
        self.silent_since = None;
        self.was_skipped = false;
        if self.stall_deadline.take().is_some() {
            self.resumed_at = Some(Instant::now());
        }
    }

    /// Marks the node as healthy after a completed handshake.
    pub(crate) fn recover(&mut self, incarnation: u64) {
        self.health = Health::Good;
        self.failures = 0;
        self.hear();
        self.incarnation_seen = incarnation;
    }

    /// Applies the node's entry from a new map. Clears the node's failures if it has restarted, has
    /// a new address, or is up again. Returns true in the first two cases, in which its connections
    /// are stale.
    pub(crate) fn update(&mut self, entry: NodeEntry) -> bool {
        let restarted = entry.incarnation != self.entry.incarnation
            && entry.incarnation != self.incarnation_seen;
        let moved = restarted
            || entry.tcp_address != self.entry.tcp_address
            || entry.unix_path != self.entry.unix_path;
        if moved || (entry.up && !self.entry.up) {
            self.health = Health::Good;
            self.failures = 0;
            self.hear();
            self.use_tcp = false;
        }
        self.entry = entry;
        moved
    }
}
