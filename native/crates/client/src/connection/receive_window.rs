//! The receive window, which limits how far a node may send ahead of the reader.
//!
//! Payload that arrives early waits in the kernel, drops out of the CPU caches, and keeps nodes
//! busy with data that is not needed yet. A connection therefore has two gets outstanding, one
//! arriving and one being looked up, and more only while they are small (docs/decisions/0017).

use std::time::Instant;

use holdfast_wire::{FEATURE_FLASH, TransportKind};

use super::Connection;
use crate::ops::request::{Request, RequestKind};

/// The number of gets that a connection may always have outstanding, whatever their size.
const GETS_MIN: usize = 2;
/// Beyond `GETS_MIN`, a get is sent only while at most this many payload bytes are outstanding.
const RECEIVE_WINDOW_BYTES: u64 = 1 << 20;
/// The most payload that may be outstanding when large gets are split into several requests.
const PARTS_BYTES_MAX: u64 = 16 << 20;
/// Small gets may bypass a full window while they have fewer than this many bytes outstanding.
const SMALL_WINDOW_BYTES: u64 = 256 << 10;

impl Connection {
    /// Whether the receive window holds a request back until more earlier payload has arrived.
    pub(super) fn holds_back(&self, request: &Request) -> bool {
        let is_streamed = self.transport == TransportKind::Tcp && !self.uses_rdma(request);
        if request.kind != RequestKind::Get || !is_streamed {
            return false;
        }
        let arriving = self.receiver.payload_remaining();
        // Count gets with bounce buffers too, so that a stalled node ties up only a few buffers.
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

    /// Whether the node has flash, and `request` and `sent` together belong to at most two calls.
    /// For such a node the window limits calls instead of requests, because flash needs many
    /// parallel reads.
    fn is_further_part<'a>(
        &self,
        request: &Request,
        sent: impl Iterator<Item = &'a Request>,
    ) -> bool {
        let mut other = None;
        let mut others = sent.filter(|it| it.operation != request.operation);
        self.node_supports(FEATURE_FLASH)
            && !request.has_chunks()
            && others.all(|it| *other.get_or_insert(it.operation) == it.operation)
    }

    fn small_get_bytes(&self) -> u64 {
        let small = self.requests.iter().filter(|sent| sent.is_small_get());
        small.map(Request::payload_bytes).sum()
    }

    /// Returns when the wait for a request's response began, and how many payload bytes are
    /// awaited. For an unsent request, both values are those of the oldest sent request. Time spent
    /// waiting for the RDMA window does not count.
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
