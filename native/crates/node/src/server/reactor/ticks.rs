//! Checks the deadlines of connections, and lets idle ones rest until their next deadline.

use std::mem;

use super::{Reactor, TICK_BUSY_MS};
use crate::admission::scheduler::Quantum;
use crate::connection::Connection;

/// The time between ticks while no request is in progress, in milliseconds.
const TICK_IDLE_MS: u64 = 1000;

impl Reactor {
    pub(super) fn tick(&mut self, now_ms: u64) {
        self.wake_resting(if self.shared.is_stopping() {
            u64::MAX
        } else {
            now_ms
        });
        let mut next_ms = now_ms + TICK_IDLE_MS;
        for token in mem::take(&mut self.watched) {
            let now_us = self.shared.clock.monotonic_us();
            let (next, _) = self.turn(token, Quantum::FULL, now_us, Connection::tick);
            self.end_turn(token, next, now_us);
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            connection.rests_until_ms = connection.may_rest_until_ms(&self.shared.config);
            if let Some(until_ms) = connection.rests_until_ms {
                self.resting.insert((until_ms, token));
                continue;
            }
            self.watched.push(token);
            if connection.is_busy() {
                next_ms = next_ms.min(now_ms + TICK_BUSY_MS);
            }
            next_ms = next_ms.min(connection.next_look_ms().unwrap_or(u64::MAX));
        }
        self.lingering.retain_mut(Connection::is_still_sending);
        if !self.lingering.is_empty() {
            next_ms = next_ms.min(now_ms + TICK_BUSY_MS);
        }
        self.tick_at_ms = next_ms.max(now_ms + 1);
        self.accepting |= !self.listeners.is_empty();
    }

    /// Moves the idle connections that are due by `until_ms` back into `watched`.
    fn wake_resting(&mut self, until_ms: u64) {
        while let Some(&(_, token)) = self.resting.first().filter(|it| it.0 <= until_ms) {
            self.resting.pop_first();
            self.watched.push(token);
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.rests_until_ms = None;
            }
        }
    }
}
