//! The client's record of one data node: health, transport and counters.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use holdfast_wire::TransportKind;

use crate::runtime::random::Random;
use crate::stripe::LatencyTracker;
use crate::{ClientConfig, NearSubnets, NodeEntry, TransportChoice};

/// Whether a node is worth asking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// It answered last, or was never tried.
    Good,
    /// It failed: nobody asks until a try from `retry_at` on completes its handshake.
    Bad { retry_at: Instant },
    /// Such a try is under way.
    Trying,
}

/// One node, and how it is reached.
pub(crate) struct Peer {
    pub entry: NodeEntry,
    /// Numbers of its connections.
    pub connections: Vec<Option<u64>>,
    /// Its further addresses, as it has completed the handshake over TCP last.
    pub rails: Vec<SocketAddr>,
    /// Its addresses that carry payload only while the nearer ones cannot.
    pub standby: Vec<SocketAddr>,
    pub health: Health,
    /// Until when no further connection is opened: it did not complete the handshake on one
    /// although it answers on others.
    pub no_new_connections_until: Option<Instant>,
    /// Failed tries in a row.
    failures: u32,
    /// Since when it has been silent although it was asked, as far as calls that ended so know.
    pub silent_since: Option<Instant>,
    /// Since it was last heard a striped call has ended without what it owed.
    pub was_skipped: bool,
    /// Shared memory failed: TCP until that fails too.
    pub use_tcp: bool,
    /// Incarnation in its last handshake.
    pub incarnation_seen: u64,
    pub last_error: String,
    pub counters: PeerCounters,
    /// How long it took for reads lately.
    pub latency: LatencyTracker,
}

/// Counted since the peer was first named.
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

    /// Adopts the rails of a handshake. `main` is the address in the cluster map.
    ///
    /// If a rail is among the nearest addresses, the farther ones are left out. The address in the
    /// map always stays, so that there is another way to the node.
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

    /// Whether a request may be sent to it now.
    pub(crate) fn usable(&self) -> bool {
        self.entry.up && self.health == Health::Good
    }

    /// Whether no further connection is to be opened just now.
    pub(crate) fn refuses_new_connections(&self, now: Instant) -> bool {
        self.no_new_connections_until
            .is_some_and(|until| now < until)
    }

    /// How payload shall move; `None` when the configuration leaves no way.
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

    /// It failed: from now on nobody asks it, until a try after a growing pause.
    pub(crate) fn fail(&mut self, config: &ClientConfig, random: &mut Random, now: Instant) {
        let least = u64::from(config.retry_backoff_ms_min);
        let most = u64::from(config.retry_backoff_ms_max);
        let pause_ms = (least << self.failures.min(16)).min(most);
        self.failures = self.failures.saturating_add(1);
        self.use_tcp = false;
        self.health = Health::Bad {
            retry_at: now + Duration::from_millis(random.jitter(pause_ms)),
        };
    }

    /// The connection on which it is tried next after a failure: its rails take turns.
    pub(crate) fn place_to_try(&self) -> usize {
        self.failures.saturating_sub(1) as usize % self.connections.len().min(1 + self.rails.len())
    }

    /// It is not silent.
    pub(crate) fn hear(&mut self) {
        self.silent_since = None;
        self.was_skipped = false;
    }

    /// It completed a handshake.
    pub(crate) fn recover(&mut self, incarnation: u64) {
        self.health = Health::Good;
        self.failures = 0;
        self.hear();
        self.incarnation_seen = incarnation;
    }

    /// A new map: forgets failures when it names another process or says that it came up.
    /// True when its connections lead elsewhere now.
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
