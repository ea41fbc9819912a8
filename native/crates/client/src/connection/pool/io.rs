//! Sends and receives on the pool's streams and queue pairs, a limited amount per turn.

use std::sync::Arc;
use std::time::Instant;

use holdfast_wire::{AnswerStatus, Endpoint, KeyStatus};

use super::ConnectionPool;
use crate::cluster::view::ClusterView;
use crate::connection::bulk::Bulk;
use crate::connection::interrupted::Interrupted;
use crate::connection::{
    Connection, ConnectionContext, ConnectionEvent, ConnectionFailure, Flushed,
};
use crate::ops::request::{Request, RequestKind};
use crate::rdma::{RdmaState, RdmaTimer};
use crate::runtime::poller::Readiness;
use crate::runtime::workers::Workers;

/// The bytes that one connection may move before the next gets its turn.
const SLICE_BYTES: usize = 1 << 20;

/// The events that one connection has received in one turn.
pub(crate) struct Received {
    pub connection: u64,
    pub node: u64,
    /// The newest map epoch that the node has reported.
    pub epoch: u64,
    pub events: Vec<ConnectionEvent>,
}

impl Received {
    fn new(number: u64, connection: &Connection, events: Vec<ConnectionEvent>) -> Self {
        Self {
            connection: number,
            node: connection.node,
            epoch: connection.epoch_seen,
            events,
        }
    }
}

impl ConnectionPool {
    /// Polls without blocking, and records and returns the result.
    pub(crate) fn poll_now(&mut self) -> Vec<Readiness> {
        let mut ready = Vec::new();
        self.poller.poll(0, &mut ready);
        self.mark_ready(&ready);
        ready
    }

    pub(crate) fn mark_ready(&mut self, ready: &[Readiness]) {
        for readiness in ready {
            let Some(connection) = self.connections.get_mut(&readiness.token) else {
                continue;
            };
            connection.readable |= readiness.readable;
            connection.writable |= readiness.writable;
            connection.hung_up |= readiness.hung_up;
            if !std::mem::replace(&mut connection.queued, true) {
                self.ready.push_back(readiness.token);
            }
        }
    }

    /// Takes the connection whose turn it is. It may have been closed since.
    pub(crate) fn pop_ready(&mut self) -> Option<u64> {
        let number = self.ready.pop_front()?;
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.queued = false;
        }
        Some(number)
    }

    /// Gives a connection another turn if it has more to receive or send.
    pub(crate) fn requeue(&mut self, number: u64) {
        if let Some(it) = self.connections.get_mut(&number)
            && !it.queued
            && ((it.readable && it.expects_input()) || (it.writable && it.has_output()))
        {
            it.queued = true;
            self.ready.push_back(number);
        }
    }

    /// Makes the next receive read the socket, whatever the poller has reported.
    pub(crate) fn assume_readable(&mut self, number: u64) {
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.readable = true;
        }
    }

    pub(crate) fn can_receive(&self, number: u64) -> bool {
        let connection = self.connections.get(&number);
        connection.is_some_and(|it| it.readable && it.expects_input())
    }

    /// Receives up to about `SLICE_BYTES` from a connection's stream.
    pub(crate) fn receive(&mut self, number: u64, bulk: Bulk) -> Option<Received> {
        let connection = self.connections.get_mut(&number)?;
        let (mut events, before) = (Vec::new(), connection.bytes_received);
        let result = connection.receive(SLICE_BYTES, bulk, Instant::now(), &mut events);
        let heard = (connection.node, connection.bytes_received > before);
        let received = Received::new(number, connection, events);
        self.note_turn(number, heard, result);
        Some(received)
    }

    /// How an ordinary turn treats long payloads. They are left if other threads can share them.
    pub(crate) fn bulk(&self) -> Bulk {
        match self.config.threads {
            1 => Bulk::Move,
            _ => Bulk::Leave,
        }
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether a connection has long payload that its ordinary turn would leave.
    pub(crate) fn has_bulk(&self, number: u64) -> bool {
        let connection = self.connections.get(&number);
        self.bulk() == Bulk::Leave && connection.is_some_and(|it| it.bulk_bytes() > 0)
    }

    /// Moves a slice of long payload on `first` and on other ready connections, one for each
    /// thread. Returns their numbers. The caller must give each of them an ordinary turn.
    pub(crate) fn move_bulk(&mut self, first: u64, workers: &Arc<Workers>) -> Vec<u64> {
        let mut numbers = vec![first];
        let others = (self.ready.iter()).filter(|it| **it != first && self.has_bulk(**it));
        numbers.extend(others.take(workers.threads() - 1));
        self.ready.retain(|it| !numbers.contains(it));
        let take = |number: &u64| {
            let connection = self.connections.remove(number)?;
            Some((*number, connection.bytes_received, connection, Ok(())))
        };
        let mut turns: Vec<_> = numbers.iter().filter_map(take).collect();
        let slices = (turns.iter()).map(|it| SLICE_BYTES.min(it.2.bulk_bytes() as usize));
        workers.share(slices.sum(), turns.iter_mut(), |turns| {
            for (_, _, connection, result) in turns {
                *result = connection.move_bulk(SLICE_BYTES);
            }
        });
        for (number, received_before, mut connection, result) in turns {
            connection.queued = false;
            self.note_turn(
                number,
                (connection.node, connection.bytes_received > received_before),
                result,
            );
            self.connections.insert(number, connection);
        }
        numbers
    }

    /// Records whether a connection's node was heard in a turn, and whether the turn failed.
    fn note_turn(
        &mut self,
        number: u64,
        (node, is_heard): (u64, bool),
        result: Result<(), ConnectionFailure>,
    ) {
        if let Err(failure) = result {
            self.broken.push((number, failure));
        }
        if is_heard && let Some(peer) = self.peers.get_mut(&node) {
            peer.hear();
        }
    }

    /// Receives a message from a queue pair.
    pub(crate) fn receive_message(
        &mut self,
        pair: u64,
        message: &[u8],
        rdma: &mut RdmaState,
    ) -> Option<Received> {
        let number = rdma.connection_of(pair)?;
        let connection = self.connections.get_mut(&number)?;
        let (mut events, before) = (Vec::new(), connection.arriving_bytes());
        if let Err(failure) = connection.on_message(message, Instant::now(), &mut events) {
            self.broken.push((number, failure));
        }
        let arrived = before - connection.arriving_bytes();
        self.dirty.extend(rdma.release_window(arrived));
        if let Some(peer) = self.peers.get_mut(&connection.node) {
            peer.hear();
        }
        Some(Received::new(number, connection, events))
    }

    pub(crate) fn mark_dirty(&mut self, number: u64) {
        self.dirty.push(number);
    }

    /// Sends up to about `SLICE_BYTES` on the next dirty connection. Returns false if there is
    /// none.
    pub(crate) fn flush_next(&mut self, cluster: &ClusterView, rdma: &mut RdmaState) -> bool {
        if self.dirty.is_empty() && rdma.has_freed_bounce_buffer() {
            self.dirty.extend(rdma.take_window_waiters());
        }
        let Some(number) = self.dirty.pop() else {
            return false;
        };
        let bulk = self.bulk();
        // One event may have marked the connection as dirty several times.
        while self.dirty.last() == Some(&number) {
            self.dirty.pop();
        }
        let (Some(connection), Some(tenant)) = (self.connections.get_mut(&number), &self.tenant)
        else {
            return true;
        };
        let arriving = connection.arriving_bytes();
        let context = ConnectionContext {
            tenant,
            spaces: &|space| Some(cluster.space(space).ok()?.credential.clone()),
            epoch: cluster.epoch(),
            now: Instant::now(),
            arriving_elsewhere: rdma.arriving_bytes() - arriving,
            window_bytes: self.config.rdma_window_bytes,
            bounce: &rdma.buffers().bounce,
        };
        let (node, mut stranded) = (connection.node, Vec::new());
        connection.pump(&context, &mut stranded);
        if connection.writable && connection.has_output() {
            match connection.flush(SLICE_BYTES, bulk) {
                Ok(Flushed::More) if !connection.queued => {
                    connection.queued = true;
                    self.ready.push_back(number);
                }
                Ok(_) => {}
                Err(failure) => self.broken.push((number, failure)),
            }
        }
        rdma.send_queued(number, connection, arriving);
        let unsent = stranded.into_iter().map(|it| Interrupted::unsent(node, it));
        self.interrupted.extend(unsent);
        true
    }

    /// Sends the endpoint of a newly created queue pair to the node.
    pub(crate) fn on_pair_opened(&mut self, number: u64, domain: u64, own: &Endpoint, epoch: u64) {
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.rdma_opened(domain, own, epoch, Instant::now());
            self.dirty.push(number);
        }
    }

    /// Returns the message that tests a newly connected queue pair.
    pub(crate) fn ping_pair(&mut self, number: u64) -> Option<Vec<u8>> {
        let connection = self.connections.get_mut(&number)?;
        connection.ping_queue_pair(Instant::now())
    }

    pub(crate) fn on_rdma_timer(&mut self, timer: RdmaTimer, now: Instant, rdma: &mut RdmaState) {
        match timer {
            RdmaTimer::Open(pair) => {
                if let Some(number) = rdma.connection_of(pair)
                    && (self.connections.get(&number)).is_some_and(|it| !it.has_queue_pair())
                {
                    let within = self.config.connect_timeout_ms;
                    let reason = format!("the queue pair did not connect within {within} ms");
                    self.fail_pair(number, reason, rdma);
                }
            }
            RdmaTimer::Reopen(number) => {
                if let Some(connection) = self.connections.get_mut(&number) {
                    rdma.open_pair(number, connection);
                }
            }
            RdmaTimer::Window => {
                rdma.expire_overdue_gets(self.connections.values_mut().map(Box::as_mut), now);
                self.dirty.extend(rdma.take_window_waiters());
            }
        }
    }

    pub(crate) fn record_latency(&mut self, node: u64, request: &Request) {
        if request.kind == RequestKind::Get
            && let Some(sent_at) = request.sent_at
            && let Some(peer) = self.peers.get_mut(&node)
            && peer.resumed_at.is_none_or(|it| it <= sent_at)
        {
            peer.latency
                .note(request.payload_bytes(), sent_at.elapsed());
        }
    }

    /// Records that a node has refused a whole request.
    pub(crate) fn record_refusal(
        &mut self,
        node: u64,
        kind: RequestKind,
        status: AnswerStatus,
        text: String,
    ) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        // Keep the error of a refused bind, which explains more than the refusals that follow it.
        let follows = matches!(
            status,
            AnswerStatus::UnknownSpace | AnswerStatus::StaleEpoch
        );
        if kind == RequestKind::Bind || !follows {
            peer.last_error = text;
        }
        if status == AnswerStatus::Unavailable {
            peer.fail(&self.config, &mut self.random, Instant::now());
            self.schedule_reconnect(node);
        }
    }

    /// Counts a node's hits, and reports blocks that failed their checksum back to it.
    pub(crate) fn record_response(&mut self, node: u64, request: &Request) {
        self.counters.corrupt_blocks += request.corrupt.len() as u64;
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if matches!(request.kind, RequestKind::Exists | RequestKind::Get) {
            let is_hit = |result: &&Option<KeyStatus>| **result == Some(KeyStatus::Hit);
            peer.counters.hits += request.results.iter().filter(is_hit).count() as u64;
        }
        if let Some(probed) = &request.probed
            && !probed.text.is_empty()
        {
            peer.last_error.clone_from(&probed.text);
        }
        peer.counters.corrupt += request.corrupt.len() as u64;
        for (id, write_id) in &request.corrupt {
            let mut report = Request::own(RequestKind::Report, request.space, request.deadline);
            (report.argument, report.ids) = (*write_id, vec![*id]);
            self.submit_own(node, report);
        }
    }
}
