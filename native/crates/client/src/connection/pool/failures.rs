//! Closes connections and queue pairs, decides whether their node has failed, and returns the
//! requests that they carried.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use holdfast_wire::{AnswerStatus, KeyStatus, TransportKind};

use super::{ConnectionPool, PoolTimer};
use crate::TransportChoice;
use crate::cluster::peer::Health;
use crate::connection::ConnectionFailure;
use crate::connection::interrupted::Interrupted;
use crate::ops::request::{PutStage, Request};
use crate::rdma::RdmaState;

impl ConnectionFailure {
    /// Describes a request that this failure interrupts. `may_resend` is false if the node failed.
    pub(crate) fn interrupt(&self, node: u64, request: Request, may_resend: bool) -> Interrupted {
        let is_ours = self.is_ours();
        let has_moved = request.kind.writes() && request.stage != PutStage::Asked;
        let status = match self {
            _ if has_moved || request.may_have_written() => KeyStatus::Unknown,
            Self::Silent => KeyStatus::TimedOut,
            _ => KeyStatus::Unreachable,
        };
        Interrupted {
            node,
            may_resend: may_resend && (is_ours || !(has_moved || request.retried)),
            is_ours,
            status,
            request,
        }
    }
}

/// What remains to be done after a broken connection has been closed.
#[derive(Default)]
pub(crate) struct Closed {
    /// Busy connections to the same node, which the node may have closed as well. The caller must
    /// read them first to detect that. A request is resent only once, so it must not be resent on a
    /// closed connection.
    pub siblings: Vec<u64>,
    pub requests: Vec<Interrupted>,
}

impl ConnectionPool {
    pub(crate) fn pop_interrupted(&mut self) -> Option<Interrupted> {
        self.interrupted.pop_front()
    }

    /// Closes one broken connection. Returns `None` if no connection is broken.
    pub(crate) fn close_next_broken(&mut self, rdma: &mut RdmaState) -> Option<Closed> {
        use ConnectionFailure::{Handshake, Rdma, Refused, Silent};
        let (number, failure) = self.broken.pop()?;
        let Some(it) = self.connections.get(&number) else {
            return Some(Closed::default());
        };
        let (node, established, transport) = (it.node, it.ready(), it.transport);
        let (opened_at, place, address) = (it.opened_at, it.place, it.address);
        let mut requests = self.remove(number, &failure, rdma);
        // `Busy` means that the tenant is at the node's connection limit. Open ones keep working.
        let is_node_full = matches!(
            failure,
            Refused {
                status: AnswerStatus::Busy,
                ..
            }
        );
        // Data on other connections shows that the node is alive. That does not count for a node
        // that has already failed (see `usable` below), which must complete a handshake.
        let is_heard = (is_node_full || matches!(failure, Handshake(_)))
            && (self.heard_at(node)).is_some_and(|at| is_node_full || at > opened_at);
        let may_be_path = !established || matches!(failure, Rdma(_) | Silent);
        let responds_elsewhere =
            self.usable(node) && (is_heard || (may_be_path && self.has_other_rail(node, place)));
        let falls_back = !is_node_full
            && transport == TransportKind::SharedMemory
            && self.config.transport == TransportChoice::Auto
            && (!established || failure.of_shared_memory());
        let mut may_resend = true;
        if falls_back {
            if let Some(peer) = self.peers.get_mut(&node) {
                peer.use_tcp = true;
            }
            self.continue_reconnect(node);
        } else if responds_elsewhere {
            self.pause_opening(node, Instant::now());
        } else if !established && self.skip_address(node, address, &failure) {
            self.continue_reconnect(node);
            // The node has not seen these requests, so this attempt does not count as their resend.
            requests.iter_mut().for_each(|it| it.retried = false);
        } else if !established || failure.blames_node() {
            self.fail_peer(node, &failure, Instant::now());
            may_resend = false;
        }
        let siblings = match may_resend && !failure.is_ours() && !responds_elsewhere {
            true => self.close_idle(node, rdma),
            false => Vec::new(),
        };
        let interrupt = |request| failure.interrupt(node, request, may_resend);
        let requests = requests.into_iter().map(interrupt).collect();
        Some(Closed { siblings, requests })
    }

    /// Closes a connection and returns the requests on its stream.
    pub(super) fn remove(
        &mut self,
        number: u64,
        failure: &ConnectionFailure,
        rdma: &mut RdmaState,
    ) -> Vec<Request> {
        self.close_pair(number, failure.for_queue_pair(), false, rdma);
        let Some(connection) = self.connections.remove(&number) else {
            return Vec::new();
        };
        self.handshaking -= usize::from(!connection.ready());
        self.counters.aborted += u64::from(failure.is_ours());
        self.counters.failed += u64::from(!failure.is_ours());
        if let Some(peer) = self.peers.get_mut(&connection.node) {
            if peer.connections.get(connection.place) == Some(&Some(number)) {
                peer.connections[connection.place] = None;
            }
            if !failure.is_ours() {
                peer.counters.failures += 1;
                peer.last_error = failure.to_string();
            }
        }
        connection.into_requests()
    }

    /// Closes a node's idle connections and returns its busy ones. A node that has closed one idle
    /// connection has probably closed the others too.
    fn close_idle(&mut self, node: u64, rdma: &mut RdmaState) -> Vec<u64> {
        let established = self.connections_to(node).filter(|(_, it)| it.ready());
        let mut busy: Vec<u64> = established.map(|(number, _)| number).collect();
        busy.retain(|number| {
            let is_idle = self.connections[number].load() == 0;
            if is_idle {
                self.remove(*number, &ConnectionFailure::Replaced, rdma);
            }
            !is_idle
        });
        busy
    }

    /// Closes a failed queue pair. Its connection continues over the stream, if that is allowed.
    pub(crate) fn fail_pair(&mut self, number: u64, reason: String, rdma: &mut RdmaState) {
        self.close_pair(number, ConnectionFailure::Rdma(reason), true, rdma);
    }

    /// Closes a connection's queue pair, if it has one.
    fn close_pair(
        &mut self,
        number: u64,
        failure: ConnectionFailure,
        keeps_stream: bool,
        rdma: &mut RdmaState,
    ) {
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        let (node, arriving) = (connection.node, connection.arriving_bytes());
        let Some(puts) = rdma.close_pair(number, connection, &failure, keeps_stream) else {
            return;
        };
        self.interrupted.extend(puts);
        self.dirty.extend(rdma.release_window(arriving));
        // Requests that waited for the queue pair now use the stream.
        self.dirty.push(number);
        if failure.is_deliberate() {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.last_error = failure.to_string();
        }
        if self.config.transport == TransportChoice::Rdma {
            self.broken.push((number, failure));
        }
    }

    /// Records why payload cannot use RDMA, for every node that is reached over the network.
    pub(crate) fn record_rdma_error(&mut self, reason: &str) {
        for peer in self.peers.values_mut() {
            if peer.transport(&self.config) == Some(TransportKind::Tcp) {
                reason.clone_into(&mut peer.last_error);
            }
        }
    }

    /// Takes an operation's requests off these connections, and returns each with its node. A
    /// connection or queue pair that cannot continue without the operation's memory is closed.
    pub(crate) fn cancel(
        &mut self,
        operation: u64,
        connections: &[u64],
        rdma: &mut RdmaState,
    ) -> Vec<(u64, Request)> {
        let mut cancelled = Vec::new();
        for &number in connections {
            if (self.connections.get(&number)).is_some_and(|it| it.is_written_for(operation)) {
                self.close_pair(number, ConnectionFailure::MidPayload, true, rdma);
            }
            let Some(connection) = self.connections.get_mut(&number) else {
                continue;
            };
            let (node, mut taken) = (connection.node, Vec::new());
            if let Err(failure) = connection.abandon(operation, &mut taken) {
                for request in self.remove(number, &failure, rdma) {
                    let interrupted = failure.interrupt(node, request, true);
                    self.interrupted.push_back(interrupted);
                }
            } else if connection.is_read_in_vain() {
                // The node may still read the cancelled put by RDMA. If the caller deregistered the
                // memory, that read would fail the queue pair, so close the pair now.
                self.close_pair(number, ConnectionFailure::MidPayload, true, rdma);
            }
            self.dirty.push(number);
            cancelled.extend(taken.into_iter().map(|request| (node, request)));
        }
        for it in std::mem::take(&mut self.interrupted) {
            match it.request.operation == operation {
                true => cancelled.push((it.node, it.request)),
                false => self.interrupted.push_back(it),
            }
        }
        cancelled
    }

    /// Moves on to the next address of a node's host name, unless the node itself has refused the
    /// connection. Returns whether an address is left to try.
    fn skip_address(
        &self,
        node: u64,
        failed: Option<SocketAddr>,
        failure: &ConnectionFailure,
    ) -> bool {
        let known = self.peer(node).zip(failed);
        !matches!(failure, ConnectionFailure::Refused { .. })
            && known.is_some_and(|(it, failed)| self.resolver.skip(&it.entry.tcp_address, failed))
    }

    /// If a reconnect is in progress, retries at once over the next address or transport.
    fn continue_reconnect(&mut self, node: u64) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.health == Health::Trying
        {
            let retry_at = Instant::now();
            peer.health = Health::Bad { retry_at };
            self.schedule_reconnect(node);
        }
    }

    /// Opens no further connections to a working node for a while.
    pub(super) fn pause_opening(&mut self, node: u64, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&node) {
            let pause = Duration::from_millis(self.config.retry_backoff_ms_max.into());
            peer.no_new_connections_until = Some(now + pause);
        }
    }

    /// Marks a node as failed. It gets no requests before its next handshake.
    pub(super) fn fail_peer(&mut self, node: u64, failure: &ConnectionFailure, now: Instant) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.last_error = failure.to_string();
        if !matches!(peer.health, Health::Bad { .. }) {
            peer.fail(&self.config, &mut self.random, now);
            self.resolver.renew(&peer.entry.tcp_address);
            self.schedule_reconnect(node);
        }
    }

    pub(super) fn schedule_reconnect(&mut self, node: u64) {
        if let Some(Health::Bad { retry_at }) = self.peer(node).map(|it| it.health) {
            self.timers.push(retry_at, PoolTimer::Reconnect(node));
        }
    }
}
