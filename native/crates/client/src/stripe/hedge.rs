//! Hedged reads: when a node is slower than usual, another chunk is requested from another node.

use std::time::{Duration, Instant};

use super::Stripes;
use crate::connection::Connection;
use crate::connection::pool::ConnectionPool;
use crate::connection::pool::liveness::SILENT_HALF;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Running;
use crate::ops::request::Request;
use crate::ops::table::OperationTable;

/// A node that has sent nothing for this many hedge delays counts as silent.
const SILENT_HEDGE_DELAYS: u32 = 2;
/// After this many checks for slow nodes, an operation checks only every [`STALLED_MIN`].
const HEDGE_CHECKS_MAX: u32 = 64;
/// A put that has stored enough chunks waits at least this long for the other nodes.
const PUT_HEDGE_DELAY_MIN: Duration = Duration::from_millis(200);
/// A node is stalled if it has sent nothing for this long, and a call has finished without it.
const STALLED_MIN: Duration = Duration::from_millis(100);

/// A request that has been outstanding for longer than its hedge delay.
pub(super) struct SlowRequest {
    /// The key and the slot of each chunk.
    pub chunks: Vec<(u32, usize)>,
    pub is_silent: bool,
}

impl Running {
    /// Schedules a striped operation's next check for slow nodes, if it is before the deadline.
    pub(crate) fn schedule_hedge(
        &mut self,
        pool: &ConnectionPool,
        operations: &mut OperationTable,
        now: Instant,
    ) {
        let Some(stripes) = &mut self.stripes else {
            return;
        };
        stripes.hedge_checks += 1;
        let when = match stripes.hedge_checks > HEDGE_CHECKS_MAX {
            true => now + STALLED_MIN,
            false => (self.outstanding(pool, now))
                .flat_map(|(_, _, since, delay)| {
                    [since + delay, since + delay * SILENT_HEDGE_DELAYS]
                })
                .filter(|moment| *moment > now)
                .fold(now + STALLED_MIN, Instant::min)
                .max(now + Duration::from_millis(1)),
        };
        if when < self.deadline {
            operations.schedule_hedge(self, Some(when));
        }
    }

    /// Schedules a check for slow nodes after more chunks were requested, unless one is due soon.
    pub(crate) fn schedule_hedge_soon(
        &mut self,
        pool: &ConnectionPool,
        operations: &mut OperationTable,
    ) {
        let now = Instant::now();
        if self.hedge_at.is_none_or(|when| when > now + STALLED_MIN) {
            self.schedule_hedge(pool, operations, now);
        }
    }

    /// Each outstanding request, with its connection, the start of its wait and its hedge delay.
    fn outstanding<'a>(
        &'a self,
        pool: &'a ConnectionPool,
        now: Instant,
    ) -> impl Iterator<Item = (&'a Connection, &'a Request, Instant, Duration)> {
        pool.connections(&self.connections)
            .flat_map(move |(_, connection)| {
                connection.requests_of(self.token()).map(move |request| {
                    let (since, bytes) = self.pending_since(connection, request, now);
                    let peer = pool.peer(connection.node);
                    let mut delay =
                        peer.map_or(PUT_HEDGE_DELAY_MIN, |it| it.latency.hedge_delay(bytes));
                    if self.kind == OperationKind::Put {
                        delay = (delay * 2).max(PUT_HEDGE_DELAY_MIN);
                    }
                    (connection, request, since, delay)
                })
            })
    }

    pub(super) fn slow_requests(&self, pool: &ConnectionPool, now: Instant) -> Vec<SlowRequest> {
        let mut slow = Vec::new();
        for (connection, request, since, delay) in self.outstanding(pool, now) {
            if !request.has_chunks() || since + delay > now {
                continue;
            }
            let (heard_at, delay) = match connection.received_at {
                Some(heard_at) if heard_at > since => (heard_at, STALLED_MIN.max(delay)),
                _ => (since, delay),
            };
            let slots = request.slots.iter().copied().map(usize::from);
            slow.push(SlowRequest {
                chunks: request.keys.iter().copied().zip(slots).collect(),
                is_silent: heard_at + delay * SILENT_HEDGE_DELAYS <= now,
            });
        }
        slow
    }

    /// Marks the silent nodes that a call has done without as stalled. Does nothing if more nodes
    /// are silent than a block has parity chunks, because the client itself has probably stalled.
    pub(crate) fn mark_stalled_nodes(&self, pool: &mut ConnectionPool, now: Instant) {
        let silent = pool.silent_nodes(self.token(), &self.connections, now, SILENT_HALF);
        if (self.stripes.as_ref()).is_none_or(|it| silent.len() > it.scheme.parity()) {
            return;
        }
        for (node, silence) in silent {
            let silence = pool.record_silence(node, silence, now);
            if silence >= STALLED_MIN && pool.peer(node).is_some_and(|it| it.was_skipped) {
                pool.mark_stalled(node, silence, now);
            }
        }
    }

    /// Records the first time at which every key of a put had enough chunks stored.
    pub(crate) fn note_counted(&mut self) {
        let is_noted = |stripes: &Stripes| stripes.counted_at.is_some();
        if self.kind != OperationKind::Put || self.stripes.as_deref().is_none_or(is_noted) {
            return;
        }
        let counts =
            |key: u32| self.keys[key as usize].decided || self.stored_status(key).is_some();
        if (0..self.keys.len() as u32).all(counts)
            && let Some(stripes) = &mut self.stripes
        {
            stripes.counted_at = Some(Instant::now());
        }
    }

    /// Returns when the wait for a request's response began, and the awaited payload. For a put,
    /// the wait begins only once enough chunks of every key are stored.
    fn pending_since(
        &self,
        connection: &Connection,
        request: &Request,
        now: Instant,
    ) -> (Instant, u64) {
        let (since, bytes) = connection.expected_since(request, now);
        if self.kind != OperationKind::Put {
            return (since, bytes);
        }
        let counted_at = self.stripes.as_ref().and_then(|it| it.counted_at);
        (since.max(counted_at.unwrap_or(now)), bytes)
    }
}
