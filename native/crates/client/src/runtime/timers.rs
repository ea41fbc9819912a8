//! Handles expired timers: deadlines, hedged reads, retries, handshakes and reconnection.

use std::time::Instant;

use holdfast_wire::KeyStatus;

use super::state::State;
use crate::connection::pool::PoolTimer;
use crate::connection::pool::liveness::{SILENCE_MIN, SILENT_HALF, SILENT_QUARTER};
use crate::ops::durable::POLL_INTERVAL;
use crate::ops::table::OperationTimer;

impl State {
    /// Returns when the earliest operation, pool, RDMA or touch timer expires.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let timers = [
            self.operations.next_timer(),
            self.pool.next_timer(),
            self.rdma.next_timer(),
            self.touches.next_timer(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Handles every expired timer, earliest first. Returns whether there was any.
    pub(crate) fn fire_timers(&mut self, now: Instant) -> bool {
        let mut has_fired = false;
        while let Some(due) = self.next_timer().filter(|when| *when <= now) {
            if let Some((token, timer)) = self.operations.pop_timer(due) {
                match timer {
                    OperationTimer::Deadline => self.check_deadline(token, now),
                    OperationTimer::Retry => self.retry_deferred(token),
                    OperationTimer::Quorum => self.poll_durable(token, now),
                }
            } else if let Some(timer) = self.pool.pop_timer(due) {
                match timer {
                    PoolTimer::Handshake(number) if self.pool.is_handshaking(number) => {
                        // Read first: if this process was stalled, the response may be in the
                        // socket.
                        self.drain(number);
                        self.pool.expire_handshake(number);
                    }
                    PoolTimer::Handshake(_) => {}
                    PoolTimer::Stall(node) => self.check_stall(node, now),
                    PoolTimer::Reconnect(node) => self.pool.reconnect(node, now, &mut self.rdma),
                }
            } else if let Some(timer) = self.rdma.pop_timer(due) {
                self.pool.on_rdma_timer(timer, now, &mut self.rdma);
            } else if self.touches.next_timer() == Some(due) {
                self.touches.send(&mut self.pool);
            }
            self.settle();
            has_fired = true;
        }
        has_fired
    }

    /// Reads what has arrived for an operation. Data can be unread because this client was busy, or
    /// because it is below the socket's low-water mark. The node would then seem unresponsive.
    fn catch_up(&mut self, token: u64) {
        let connections = self.operations.get(token).map(|it| it.connections.clone());
        for number in connections.unwrap_or_default() {
            self.drain(number);
        }
    }

    /// Fails a node that is still stalled, after reading what it may have sent meanwhile.
    fn check_stall(&mut self, node: u64, now: Instant) {
        let connections = self.pool.connections_to(node).map(|(number, _)| number);
        for number in connections.collect::<Vec<_>>() {
            self.drain(number);
        }
        self.pool.expire_stall(node, now);
    }

    fn check_deadline(&mut self, token: u64, now: Instant) {
        let Some(running) = self.operations.get(token) else {
            return;
        };
        let (deadline, is_striped) = (running.deadline, running.stripes.is_some());
        let next = running.hedge_at.unwrap_or(deadline);
        // The timer also fires once before the first check for slow nodes, only to read the
        // sockets. Otherwise that check would read old bytes that were below the low-water mark,
        // and an unresponsive node would seem to have just sent them.
        self.catch_up(token);
        if now < next {
            self.operations
                .schedule(next, token, OperationTimer::Deadline);
        } else if now < deadline && is_striped {
            self.hedge_stripes(token, now);
        } else if now < deadline {
            self.hedge_replicas(token, now);
        } else if let Some(running) = self.operations.get(token) {
            let silent = (self.pool).silent_nodes(token, &running.connections, now, SILENT_HALF);
            self.pool
                .fail_silent_rails(token, &running.connections, now);
            self.operations.count().timed_out += 1;
            self.end(token, KeyStatus::TimedOut);
            for (node, silence) in silent {
                if is_striped {
                    let silence = self.pool.record_silence(node, silence, now);
                    if silence >= SILENCE_MIN {
                        self.pool.mark_stalled(node, silence, now);
                    }
                } else {
                    self.pool.fail_if_silent(node, silence, now);
                }
            }
        }
    }

    /// Moves a read's requests from silent nodes to other replicas. This runs after half of the
    /// read's time, and again after each half of the rest, because a node may fall silent later.
    fn hedge_replicas(&mut self, token: u64, now: Instant) {
        let Some(running) = self.operations.get(token) else {
            return;
        };
        let silent = |divisor| (self.pool).silent_nodes(token, &running.connections, now, divisor);
        let failing = silent(SILENT_HALF);
        for (node, silence) in silent(SILENT_QUARTER) {
            let Some(running) = self.operations.get(token) else {
                return;
            };
            let connections = running.hedgeable_connections(node, &self.pool);
            if connections.is_empty() {
                continue;
            }
            self.operations.count().hedges += 1;
            for (node, request) in self.pool.cancel(token, &connections, &mut self.rdma) {
                self.complete(node, request, KeyStatus::TimedOut);
            }
            self.resume_interrupted();
            if failing.contains(&(node, silence)) {
                self.pool.fail_if_silent(node, silence, now);
            }
        }
        if let Some(mut running) = self.operations.take(token) {
            let pause = running.deadline.saturating_duration_since(now) / 2;
            let next = (pause >= SILENCE_MIN).then_some(now + pause);
            self.operations.schedule_hedge(&mut running, next);
            self.operations.insert(running);
        }
    }

    /// Requests other chunks in place of slow ones, or ends a put without its slow nodes.
    fn hedge_stripes(&mut self, token: u64, now: Instant) {
        let Some(mut running) = self.operations.take(token) else {
            return;
        };
        running.hedge_at = None;
        // This comes first, because a node that was only just asked also counts as silent.
        running.mark_stalled_nodes(&mut self.pool, now);
        if running.kind.asks_all() {
            running.end_put_if_slow(&self.pool, now);
        } else {
            let (hedges, keys) = self.stripes.hedge(&mut running, &self.pool, now);
            self.operations.count().hedges += hedges;
            self.route(&mut running, &keys);
        }
        running.schedule_hedge(&self.pool, &mut self.operations, now);
        if running.hedge_at.is_none() {
            self.operations.schedule_hedge(&mut running, None);
        }
        self.put_back(running);
    }

    /// Dispatches an operation's deferred keys that are due, by the newest map.
    pub(super) fn retry_deferred(&mut self, token: u64) {
        if let Some(mut running) = self.operations.take(token) {
            let keys = running.take_due_keys(&mut self.cluster);
            self.operations.count().keys_retried += keys.len() as u64;
            self.dispatch(&mut running, keys);
            self.put_back(running);
            self.resume_interrupted();
        }
    }

    pub(super) fn schedule_durable_poll(&mut self, token: u64, now: Instant) {
        let when = now + POLL_INTERVAL;
        self.operations
            .schedule(when, token, OperationTimer::Quorum);
        self.driver.wake_before(when);
    }

    /// Advances the durable keys that have waited long enough for their last responses.
    fn poll_durable(&mut self, token: u64, now: Instant) {
        self.catch_up(token);
        let Some(mut running) = self.operations.take(token) else {
            return;
        };
        if running.ending.is_none() {
            let waiting = running.waiting_keys(&self.pool);
            self.dispatch(&mut running, waiting.clone());
            self.decode_if_ready(&mut running);
            running.fail_skipped_nodes(&waiting, &mut self.pool, now);
            self.schedule_durable_poll(token, now);
        }
        self.put_back(running);
    }
}

#[cfg(test)]
mod tests;
