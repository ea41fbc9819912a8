//! The receive window, which limits how far a node may send ahead of the reader.
//!
//! Payload that arrives early waits in the kernel, drops out of the CPU caches, and keeps nodes
//! busy with data that is not needed yet. A connection therefore has two gets outstanding, one
//! arriving and one being looked up, and more only while they are small (docs/decisions/0017).

use std::time::Instant;

use holdfast_wire::{FEATURE_FLASH, TransportKind};

use super::Connection;
use crate::ops::request::{Request, RequestKind};

/// Gets that a connection may have under way whatever they move.
const GETS_MIN: usize = 2;
/// Payload that may be still to come when more is asked for, bytes.
const RECEIVE_WINDOW_BYTES: u64 = 1 << 20;
/// The most payload that the parts of those gets may have outstanding, bytes.
const PARTS_BYTES_MAX: u64 = 16 << 20;
/// Small gets may pass a full window while less than this is outstanding of them, bytes.
const SMALL_WINDOW_BYTES: u64 = 256 << 10;

impl Connection {
    /// Whether a request waits until more of the payload before it has arrived.
    pub(super) fn holds_back(&self, request: &Request) -> bool {
        let is_streamed = self.transport == TransportKind::Tcp && !self.uses_rdma(request);
        if request.kind != RequestKind::Get || !is_streamed {
            return false;
        }
        let arriving = self.receiver.payload_remaining();
        // Bounce buffers count, so that a node which stands still holds few of them.
        let is_get = |sent: &&Request| {
            sent.bounce.is_some() || (sent.kind == RequestKind::Get && sent.pair == 0)
        };
        let asked = self.requests.iter().filter(is_get);
        let gets = asked.clone().count() + usize::from(arriving > 0);
        let bytes = arriving + asked.clone().map(Request::payload_bytes).sum::<u64>();
        let is_full = gets >= GETS_MIN && bytes > RECEIVE_WINDOW_BYTES;
        let sent = asked.chain(self.receiver.arriving());
        is_full
            && !(request.is_small_get() && self.small_get_bytes() < SMALL_WINDOW_BYTES)
            && !(bytes < PARTS_BYTES_MAX && self.is_further_part(request, sent))
    }

    /// Whether a request and those that were sent are parts of at most two gets from a node with
    /// flash. They count as two, because a disk needs many reads at once.
    fn is_further_part<'a>(
        &self,
        request: &Request,
        sent: impl Iterator<Item = &'a Request>,
    ) -> bool {
        let mut other = None;
        let mut others = sent.filter(|it| it.operation != request.operation);
        self.node_supports(FEATURE_FLASH)
            && request.slot.is_none()
            && others.all(|it| *other.get_or_insert(it.operation) == it.operation)
    }

    fn small_get_bytes(&self) -> u64 {
        let small = self.requests.iter().filter(|sent| sent.is_small_get());
        small.map(Request::payload_bytes).sum()
    }

    /// Since when the node may be expected to answer a request, and of how much payload. One that
    /// is held back is as late as the oldest of those before it, and no node owes room here.
    pub(crate) fn expected_since(&self, request: &Request, now: Instant) -> (Instant, u64) {
        let before = self.requests.iter().chain(self.receiver.arriving());
        let before = before.filter_map(|sent| Some((sent.sent_at?, sent.payload_bytes())));
        let oldest = match request.sent_at {
            None if self.ready() => before.min(),
            _ => None,
        };
        let asked_at = match request.sent_at {
            None if self.awaits_window() => now,
            _ => request.asked_at(now),
        };
        oldest.unwrap_or((asked_at, request.payload_bytes()))
    }
}
