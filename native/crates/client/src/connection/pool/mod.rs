//! The connection pool, which tracks every node's health and connections.
//!
//! Connections are opened on demand, served in turns and closed on failure. The pool knows requests
//! but not operations. It returns the requests that it cannot complete as [`Interrupted`], and the
//! caller decides what becomes of their keys.

mod connect;
mod failures;
pub(crate) mod io;
pub(crate) mod liveness;
mod select;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_transport::TlsClient;
use holdfast_wire::{TICKET_BYTES, TransportKind};

use super::{Connection, ConnectionFailure};
use crate::cluster::credential::Credential;
use crate::cluster::peer::{Health, Peer};
use crate::cluster::resolver::{Resolver, resolve};
use crate::connection::interrupted::Interrupted;
use crate::numbered::Numbered;
use crate::rdma::RdmaState;
use crate::runtime::poller::Poller;
use crate::runtime::random::Random;
use crate::runtime::timer_queue::TimerQueue;
use crate::{ClientConfig, NodeEntry};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PoolTimer {
    /// The handshake deadline of the connection with this number.
    Handshake(u64),
    /// The time at which the failed node with this id may be tried again.
    Reconnect(u64),
    /// The time at which the stalled node with this id fails.
    Stall(u64),
}

#[derive(Default)]
struct Counters {
    opened: u64,
    failed: u64,
    /// Connections that the client closed to cancel a transfer.
    aborted: u64,
    corrupt_blocks: u64,
}

/// The bulk get that was queued last, with the total payload of its requests so far.
struct LastGet {
    operation: u64,
    connection: u64,
    bytes: u64,
}

pub(crate) struct ConnectionPool {
    config: ClientConfig,
    poller: Arc<Poller>,
    resolver: Arc<Resolver>,
    random: Random,
    tenant: Option<Credential>,
    tls: TlsClient,
    peers: Numbered<u64, Peer>,
    connections: Numbered<u64, Box<Connection>>,
    /// The number of connections that have not completed their handshake.
    handshaking: usize,
    /// Connections that can receive or send.
    ready: VecDeque<u64>,
    /// Connections that may have new requests to send.
    dirty: Vec<u64>,
    /// Connections that have failed and are still to be closed.
    broken: Vec<(u64, ConnectionFailure)>,
    interrupted: VecDeque<Interrupted>,
    timers: TimerQueue<PoolTimer>,
    last_get: Option<LastGet>,
    counters: Counters,
    is_closed: bool,
}

impl ConnectionPool {
    pub(crate) fn new(config: ClientConfig, poller: Arc<Poller>) -> Self {
        Self {
            random: Random::new(!config.seed),
            config,
            poller,
            resolver: Resolver::new(resolve),
            tenant: None,
            tls: TlsClient::default(),
            peers: Numbered::default(),
            connections: Numbered::default(),
            handshaking: 0,
            ready: VecDeque::new(),
            dirty: Vec::new(),
            last_get: None,
            broken: Vec::new(),
            interrupted: VecDeque::new(),
            timers: TimerQueue::default(),
            counters: Counters::default(),
            is_closed: false,
        }
    }

    pub(crate) fn set_tenant_ticket(&mut self, ticket: [u8; TICKET_BYTES]) {
        self.tenant = Some(Credential::replacing(self.tenant.as_ref(), ticket));
    }

    pub(crate) fn set_node_ca(&mut self, tls: TlsClient) {
        self.tls = tls;
    }

    /// Applies the nodes of a new map. Connections to nodes that moved or left are closed.
    pub(crate) fn set_nodes(&mut self, nodes: &[NodeEntry]) {
        let mut previous = std::mem::take(&mut self.peers);
        let mut replaced = Vec::new();
        for entry in nodes {
            let known = previous
                .remove(&entry.id)
                .or_else(|| self.peers.remove(&entry.id));
            let mut peer =
                known.unwrap_or_else(|| Peer::new(entry.clone(), self.config.connections_per_node));
            if peer.update(entry.clone()) {
                replaced.extend(peer.connections.iter().flatten());
            }
            self.peers.insert(entry.id, peer);
        }
        replaced.extend(previous.values().flat_map(|it| &it.connections).flatten());
        for number in replaced {
            self.broken.push((number, ConnectionFailure::Replaced));
        }
    }

    /// Closes every connection and opens no more.
    pub(crate) fn close(&mut self, rdma: &mut RdmaState) {
        self.is_closed = true;
        self.resolver.close();
        for number in self.connections.keys().copied().collect::<Vec<_>>() {
            self.remove(number, &ConnectionFailure::ClientClosed, rdma);
        }
        self.dirty.clear();
        self.broken.clear();
        self.interrupted.clear();
        self.timers.clear();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.config
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.config.connect_timeout_ms.into())
    }

    pub(crate) fn resolver(&self) -> &Arc<Resolver> {
        &self.resolver
    }

    #[cfg(test)]
    pub(crate) fn set_resolver(&mut self, resolver: Arc<Resolver>) {
        self.resolver = resolver;
    }

    pub(crate) fn peer(&self, node: u64) -> Option<&Peer> {
        self.peers.get(&node)
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    /// The connections with these numbers that are still open.
    pub(crate) fn connections<'a>(
        &'a self,
        numbers: impl IntoIterator<Item = &'a u64>,
    ) -> impl Iterator<Item = (u64, &'a Connection)> {
        let open = |number: &u64| Some((*number, self.connections.get(number)?.as_ref()));
        numbers.into_iter().filter_map(open)
    }

    pub(crate) fn connections_to(&self, node: u64) -> impl Iterator<Item = (u64, &Connection)> {
        let slots = self.peer(node).map_or(&[][..], |it| &it.connections);
        self.connections(slots.iter().flatten())
    }

    pub(crate) fn usable(&self, node: u64) -> bool {
        self.peer(node).is_some_and(Peer::usable)
    }

    /// Whether the cluster map lists a node as up.
    pub(crate) fn is_up(&self, node: u64) -> bool {
        self.peer(node).is_some_and(|peer| peer.entry.up)
    }

    /// Whether any node shares memory with this process.
    pub(crate) fn has_local_node(&self) -> bool {
        let local = Some(TransportKind::SharedMemory);
        self.peers().any(|it| it.transport(&self.config) == local)
    }

    pub(crate) fn has_failed_nodes(&self) -> bool {
        self.peers()
            .any(|it| it.entry.up && it.health != Health::Good)
    }

    /// Whether the pool must be driven even if no operation is running.
    pub(crate) fn has_pending_work(&self, now: Instant) -> bool {
        self.has_failed_nodes()
            || self.peers().any(|it| it.stall_deadline.is_some())
            || self.connections.values().any(|it| it.has_pending_work(now))
    }

    pub(crate) fn has_seen_epoch_after(&self, epoch: u64) -> bool {
        self.connections.values().any(|it| it.epoch_seen > epoch)
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.next()
    }

    pub(crate) fn pop_timer(&mut self, now: Instant) -> Option<PoolTimer> {
        self.timers.pop_due(now)
    }

    pub(crate) fn stats(&self) -> [(&'static str, u64); 5] {
        [
            ("corrupt", self.counters.corrupt_blocks),
            ("lanes", self.connections.len() as u64),
            ("lanes_opened", self.counters.opened),
            ("lanes_failed", self.counters.failed),
            ("lanes_cut", self.counters.aborted),
        ]
    }
}
