//! Chooses the connection for each request.
//!
//! The connections to a multi-rail node use its addresses in turn, and the routing table chooses
//! the local port and RDMA device for each. One rail can fail while the others work. A connection
//! therefore gets requests only once it works, and its failure does not count against a node that
//! works on another rail. A connection is a *standby* if its node has an address in a nearer
//! subnet.

use std::time::Instant;

use holdfast_wire::{KeyStatus, TransportKind};

use super::{ConnectionPool, LastGet};
use crate::connection::Connection;
use crate::connection::interrupted::Interrupted;
use crate::ops::request::{REQUEST_BYTES_MAX, Request, RequestKind};

impl ConnectionPool {
    /// Queues an operation's request and returns the number of its connection. A get that
    /// would wait too long there ends as busy.
    ///
    /// # Errors
    /// Returns the request if no connection to the node can be opened.
    pub(crate) fn submit(&mut self, node: u64, mut request: Request) -> Result<u64, Box<Request>> {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.counters.requests += 1;
            peer.counters.keys += request.keys.len() as u64;
        }
        let now = Instant::now();
        request.queued_at = Some(now);
        if let Some(number) = self.continued_get(node, &request) {
            self.enqueue(number, request);
            return Ok(number);
        }
        let is_offerable = request.segments.as_ref().is_some_and(|it| it.offerable());
        let is_offered = !request.checksums.is_empty() && !request.has_chunks() && is_offerable;
        let streams = request.kind == RequestKind::Put && !is_offered;
        let mut chosen = self.choose(node, streams, now);
        if request.is_on_device() {
            let with_pair = self
                .connections_to(node)
                .filter(|(_, it)| it.has_queue_pair())
                .min_by_key(|(_, it)| {
                    (it.is_refused(&request), it.is_standby, it.outstanding_bytes)
                });
            chosen = with_pair.map(|(number, _)| number).or(chosen);
        }
        let Some(number) = chosen else {
            return Err(Box::new(request));
        };
        let connection = self.connections.get_mut(&number);
        if connection.is_some_and(|it| it.is_overloaded_for(&request, now)) {
            self.interrupted.push_back(Interrupted {
                status: KeyStatus::Busy,
                ..Interrupted::unsent(node, request)
            });
        } else {
            let is_bulk_get = request.kind == RequestKind::Get
                && !request.has_chunks()
                && !request.is_small_get();
            self.last_get = is_bulk_get.then(|| LastGet {
                operation: request.operation,
                connection: number,
                bytes: request.payload_bytes(),
            });
            self.enqueue(number, request);
        }
        Ok(number)
    }

    /// Returns the previous request's connection if `request` continues the same get. A get stays
    /// on one connection, because two TCP streams over one port are slower than one. This also
    /// leaves the other connection free for small requests.
    fn continued_get(&mut self, node: u64, request: &Request) -> Option<u64> {
        let last = self
            .last_get
            .as_mut()
            .filter(|it| it.operation == request.operation)?;
        let connection = self.connections.get(&last.connection)?;
        let continues = request.kind == RequestKind::Get
            && connection.node == node
            && last.bytes + request.payload_bytes() <= REQUEST_BYTES_MAX as u64
            && connection.outstanding_bytes > 0
            && !connection.has_queue_pair()
            && self.peers.get(&node)?.rails.is_empty();
        if continues {
            last.bytes += request.payload_bytes();
        }
        continues.then_some(last.connection)
    }

    /// Queues a request that no operation waits for. It is dropped if the node has no connection.
    pub(crate) fn submit_own(&mut self, node: u64, request: Request) {
        let first = self.connections_to(node).next();
        if let Some((number, _)) = first {
            self.enqueue(number, request);
        }
    }

    /// Works like [`ConnectionPool::submit_own`], but opens a connection if the node has none.
    pub(crate) fn submit_connecting(&mut self, node: u64, request: Request) {
        let first = self.connections_to(node).next().map(|(number, _)| number);
        if let Some(number) = first.or_else(|| self.choose(node, false, Instant::now())) {
            self.enqueue(number, request);
        }
    }

    fn enqueue(&mut self, number: u64, request: Request) {
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.submit(request);
            self.dirty.push(number);
        }
    }

    /// Returns the connection with the least queued payload, or opens another if all are busy, so
    /// that small requests do not wait behind large ones. `streams` says whether the request sends
    /// payload over the socket. If not, every shared memory connection counts as idle.
    fn choose(&mut self, node: u64, streams: bool, now: Instant) -> Option<u64> {
        let peer = self.peers.get(&node)?;
        if !peer.rails.is_empty() {
            return self.choose_rail(node, now);
        }
        let load = |connection: &Connection| match connection.transport {
            TransportKind::SharedMemory if !streams => 0,
            _ => connection.outstanding_bytes,
        };
        let best = self
            .connections(peer.connections.iter().flatten())
            .map(|(number, connection)| (number, load(connection)))
            .min_by_key(|(_, load)| *load);
        // Wait for the first handshake, which lists the rails that the next connection may use.
        let awaits_rails = |number: u64| {
            !self.config.near_subnets.0.is_empty() && !self.connections[&number].ready()
        };
        match (best, peer.connections.iter().position(Option::is_none)) {
            (Some((number, 0)), _) | (Some((number, _)), None) => Some(number),
            (Some((number, _)), _) if peer.refuses_new_connections(now) || awaits_rails(number) => {
                Some(number)
            }
            (Some((number, _)), Some(place)) => self.open(node, place, now).or(Some(number)),
            (None, Some(place)) => self.open(node, place, now),
            (None, None) => None,
        }
    }

    fn choose_rail(&mut self, node: u64, now: Instant) -> Option<u64> {
        let serving = self.least_loaded(node, Connection::serves);
        if let Some((number, load)) = serving.or_else(|| self.least_loaded(node, Connection::ready))
        {
            if load > 0 || self.connections[&number].is_standby {
                self.open_rails(node, now);
            }
            return Some(number);
        }
        // Only the address in the cluster map is known to be reachable.
        self.peer(node)?.connections[0].or_else(|| self.open(node, 0, now))
    }

    /// The eligible connection to a node with the least queued payload, and that payload in bytes.
    /// A standby is chosen only if no nearer connection is eligible, or if it alone has RDMA.
    fn least_loaded(&self, node: u64, is_eligible: fn(&Connection) -> bool) -> Option<(u64, u64)> {
        let has_standby = self.peer(node).is_some_and(|it| !it.standby.is_empty());
        let lacks_rdma = |connection: &Connection| has_standby && !connection.has_queue_pair();
        self.connections_to(node)
            .filter(|(_, connection)| is_eligible(connection))
            .min_by_key(|(_, it)| (lacks_rdma(it), it.is_standby, it.outstanding_bytes))
            .map(|(number, connection)| (number, connection.outstanding_bytes))
    }

    /// Whether a multi-rail node stays reachable without the closed connection at `place`.
    pub(super) fn has_other_rail(&self, node: u64, place: usize) -> bool {
        let peer = self.peer(node).filter(|it| !it.rails.is_empty());
        peer.is_some_and(|it| {
            it.rail(place).is_some() || self.least_loaded(node, Connection::serves).is_some()
        })
    }

    /// Opens all missing connections to a multi-rail node, so that a dead rail delays no other.
    pub(super) fn open_rails(&mut self, node: u64, now: Instant) {
        let peer = self.peer(node);
        if peer.is_none_or(|it| it.rails.is_empty() || it.refuses_new_connections(now)) {
            return;
        }
        for place in 0..self.config.connections_per_node {
            if self.peers[&node].connections[place].is_none() {
                self.open(node, place, now);
            }
        }
    }
}
