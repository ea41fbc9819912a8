//! Admission control for a connection. It sends small reads first, and refuses gets that would
//! finish too late.
//!
//! The receive window keeps most queued gets in the client, so nodes cannot see the backlog. With a
//! plain FIFO queue, each get would be sent just before its deadline, and none would finish in
//! time.

use std::time::Instant;

use super::Connection;
use crate::ops::request::{Request, RequestKind};

/// A get is refused if it is expected to take more than this percentage of its remaining time.
const WAIT_PERCENT_MAX: u64 = 75;
/// A node counts as unresponsive, not as overloaded, if it has sent nothing for a get's remaining
/// time divided by this number.
const SILENT_PART: u32 = 4;

impl Connection {
    /// Returns whether a get would finish too late because of the requests ahead of it. The result
    /// is false if the node is unresponsive. Call this for every new request, because it also
    /// updates the throughput estimate.
    pub(crate) fn is_overloaded_for(&mut self, request: &Request, now: Instant) -> bool {
        let now_us = now.saturating_duration_since(self.opened_at).as_micros() as u64;
        self.drain_meter.observe(self.outstanding_bytes, now_us);
        if request.kind != RequestKind::Get || self.waiting.is_empty() || self.overtakes(request) {
            return false;
        }
        let left = request.deadline.saturating_duration_since(now);
        let is_recent = |at| now.saturating_duration_since(at) < left / SILENT_PART;
        let (bytes, left_us) = (request.payload_bytes(), left.as_micros() as u64);
        let meter = &self.drain_meter;
        let time_us = meter.drain_time_us(self.outstanding_bytes + bytes, left_us, now_us);
        self.received_at.is_some_and(is_recent)
            && time_us.is_some_and(|time_us| time_us > left_us * WAIT_PERCENT_MAX / 100)
    }

    /// Queues a request, which is sent as soon as the node's limits allow.
    pub(crate) fn submit(&mut self, request: Request) {
        self.outstanding_bytes += request.payload_bytes();
        self.drain_meter.note_added(self.outstanding_bytes);
        match self.overtakes(&request) {
            true => self.waiting.push_front(request),
            false => self.waiting.push_back(request),
        }
    }

    /// Whether `request` is a lookup or a small get that may skip the queue, because the receive
    /// window delays the bulk get at the front.
    fn overtakes(&self, request: &Request) -> bool {
        let Some(front) = self.waiting.front() else {
            return false;
        };
        (request.kind == RequestKind::Exists || request.is_small_get())
            && !front.is_small_get()
            && self.holds_back(front)
            && !self.holds_back(request)
            && !self.uses_rdma(request)
    }
}
