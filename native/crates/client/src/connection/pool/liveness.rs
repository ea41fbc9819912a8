//! Detects nodes and rails that have stopped responding.

use std::time::{Duration, Instant};

use super::{ConnectionPool, PoolTimer};
use crate::connection::{Connection, ConnectionFailure};
use crate::rdma::RdmaState;

/// A node is marked as failed only after it has sent nothing for this long, over one or more calls.
pub(crate) const SILENCE_MIN: Duration = Duration::from_millis(50);
/// A `divisor` for `silent_nodes`: a response must pause for more than half of the request's age.
pub(crate) const SILENT_HALF: u32 = 2;
/// The `divisor` for hedged reads: a response must pause for over a quarter of the request's age.
pub(crate) const SILENT_QUARTER: u32 = 4;

impl ConnectionPool {
    /// Returns the silent nodes that an operation waits for on these connections, each with the
    /// time for which it has sent nothing. A node is silent if it has sent nothing since the
    /// request, or if its current pause exceeds `1 / divisor` of the request's age.
    pub(crate) fn silent_nodes(
        &self,
        operation: u64,
        connections: &[u64],
        now: Instant,
        divisor: u32,
    ) -> Vec<(u64, Duration)> {
        let mut silent: Vec<(u64, Duration)> = Vec::new();
        for (_, it) in self.connections(connections) {
            let Some(asked_at) = it.asked_at(operation).filter(|_| !it.awaits_others()) else {
                continue;
            };
            let since = self.heard_at(it.node).unwrap_or(asked_at).max(asked_at);
            let silence = now.saturating_duration_since(since);
            let wait = now.saturating_duration_since(asked_at);
            let is_silent = since == asked_at || silence * divisor > wait;
            if is_silent && silent.iter().all(|(node, _)| *node != it.node) {
                silent.push((it.node, silence));
            }
        }
        silent
    }

    /// When data last arrived from a node, on any of its connections.
    pub(super) fn heard_at(&self, node: u64) -> Option<Instant> {
        let connections = self.connections_to(node);
        connections.filter_map(|(_, it)| it.received_at).max()
    }

    /// Records that a node has sent nothing for the last `silence`. Returns for how long it has
    /// been unresponsive in total, including the time that earlier calls recorded.
    pub(crate) fn record_silence(
        &mut self,
        node: u64,
        silence: Duration,
        now: Instant,
    ) -> Duration {
        self.peers.get_mut(&node).map_or(Duration::ZERO, |peer| {
            now.saturating_duration_since(*peer.silent_since.get_or_insert(now - silence))
        })
    }

    /// Calls `record_silence`, and marks the node as failed if the total reaches [`SILENCE_MIN`].
    pub(crate) fn fail_if_silent(&mut self, node: u64, silence: Duration, now: Instant) {
        if self.record_silence(node, silence, now) >= SILENCE_MIN {
            self.fail_silent_node(node, now);
        }
    }

    /// Marks a node as stalled, after `silence` in total. Striped reads then ask it last, but other
    /// calls may need it, so it fails only once it has been silent for the connect timeout.
    pub(crate) fn mark_stalled(&mut self, node: u64, silence: Duration, now: Instant) {
        let deadline = now + self.connect_timeout().saturating_sub(silence);
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.usable()
            && peer.stall_deadline.is_none()
        {
            peer.stall_deadline = Some(deadline);
            self.timers.push(deadline, PoolTimer::Stall(node));
        }
    }

    pub(crate) fn is_stalled(&self, node: u64) -> bool {
        self.peer(node)
            .is_some_and(|it| it.stall_deadline.is_some())
    }

    /// Fails a node whose stall has reached its deadline.
    pub(crate) fn expire_stall(&mut self, node: u64, now: Instant) {
        let deadline = self.peer(node).and_then(|it| it.stall_deadline);
        if deadline.is_some_and(|it| it <= now) {
            self.fail_silent_node(node, now);
        }
    }

    /// Marks a silent node as failed and breaks all its connections.
    pub(crate) fn fail_silent_node(&mut self, node: u64, now: Instant) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.counters.timeouts += 1;
        for number in peer.connections.iter().flatten() {
            self.broken.push((*number, ConnectionFailure::Silent));
        }
        self.fail_peer(node, &ConnectionFailure::Silent, now);
    }

    /// Breaks the rails that received nothing for most of an operation that has timed out. The
    /// per-node check misses a dead rail, because the node can still respond on its other rails.
    pub(crate) fn fail_silent_rails(&mut self, operation: u64, connections: &[u64], now: Instant) {
        let is_silent = |it: &Connection| {
            // A request that is still queued here says nothing about the network path.
            let sent = it.requests_of(operation).filter_map(|it| it.sent_at);
            self.peer(it.node).is_some_and(|it| !it.rails.is_empty())
                && sent.min().is_some_and(|asked_at| {
                    let since = it.received_at.map_or(asked_at, |at| at.max(asked_at));
                    now - since >= SILENCE_MIN.max((now - asked_at) / 2)
                })
        };
        let silent = self.connections(connections).filter(|it| is_silent(it.1));
        let mut broken = silent.map(|it| (it.0, ConnectionFailure::Silent)).collect();
        self.broken.append(&mut broken);
    }

    /// Cancels the requests that an operation no longer needs, and marks their nodes as skipped.
    pub(crate) fn skip_remaining(
        &mut self,
        operation: u64,
        connections: &[u64],
        rdma: &mut RdmaState,
    ) {
        for it in connections.iter().filter_map(|it| self.connections.get(it)) {
            if it.requests_of(operation).next().is_some()
                && let Some(peer) = self.peers.get_mut(&it.node)
            {
                peer.was_skipped = true;
            }
        }
        self.cancel(operation, connections, rdma);
    }
}
