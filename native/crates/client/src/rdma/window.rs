//! Limits the bytes that RDMA devices may be writing into this process. Without a limit, many nodes
//! that respond at once would overflow the switch (incast).

use std::time::Instant;

use super::{RdmaState, RdmaTimer};
use crate::connection::Connection;

/// A get counts as overdue after 1/N of the connect timeout. By default that is 62 ms, which is
/// enough to transfer the largest request at 10 Gb/s.
const OVERDUE_DIVISOR: u32 = 16;

#[derive(Default)]
pub(super) struct Window {
    arriving_bytes: u64,
    /// Connections whose next get waits for room or for a bounce buffer, oldest first.
    waiters: Vec<u64>,
    has_timer: bool,
}

impl RdmaState {
    /// The bytes that devices may be writing into this process.
    pub(crate) fn arriving_bytes(&self) -> u64 {
        self.window.arriving_bytes
    }

    pub(super) fn reserve_window(&mut self, bytes: u64) {
        self.window.arriving_bytes += bytes;
    }

    /// Frees room in the window, and returns the connections that may now send.
    pub(crate) fn release_window(&mut self, bytes: u64) -> Vec<u64> {
        self.window.arriving_bytes -= bytes;
        match bytes {
            0 => Vec::new(),
            _ => self.take_window_waiters(),
        }
    }

    pub(super) fn await_window(&mut self, connection: u64) {
        if !self.window.waiters.contains(&connection) {
            self.window.waiters.push(connection);
        }
        if !std::mem::replace(&mut self.window.has_timer, true) {
            let when = Instant::now() + self.connect_timeout / OVERDUE_DIVISOR / 4;
            self.timers.push(when, RdmaTimer::Window);
        }
    }

    /// Returns the waiting connections, oldest last, because the pool flushes the last one first.
    pub(crate) fn take_window_waiters(&mut self) -> Vec<u64> {
        self.window.waiters.drain(..).rev().collect()
    }

    /// Whether connections are waiting and a bounce buffer was freed since the last call.
    pub(crate) fn has_freed_bounce_buffer(&self) -> bool {
        !self.window.waiters.is_empty() && self.buffers.bounce.take_freed()
    }

    /// Stops counting overdue gets against the window, if other connections are waiting for room.
    pub(crate) fn expire_overdue_gets<'a>(
        &mut self,
        connections: impl Iterator<Item = &'a mut Connection>,
        now: Instant,
    ) {
        self.window.has_timer = false;
        if !self.window.waiters.is_empty() {
            let after = self.connect_timeout / OVERDUE_DIVISOR;
            let overdue: u64 = connections.map(|it| it.note_overdue(now, after)).sum();
            self.window.arriving_bytes -= overdue;
        }
    }
}
