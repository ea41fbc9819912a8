//! Abandons the requests of an operation that ended early. Their responses are still consumed, but
//! the operation's memory is no longer touched.

use std::collections::VecDeque;

use holdfast_wire::{Header, Kind};

use super::sender::Stopped;
use super::{Connection, ConnectionFailure};
use crate::ops::request::{PutStage, Request, RequestKind};

/// The most abandoned payload that is read and discarded. Beyond it, the connection is closed.
const DRAIN_BYTES_MAX: u64 = 4 << 20;
/// The higher drain limit for a connection that also carries other calls' requests, which closing
/// it would delay. It is about the payload of one full request.
const DRAIN_SHARED_BYTES_MAX: u64 = 64 << 20;
/// The largest unsent remainder of an abandoned put that is copied, so that sending can finish.
const COPY_BYTES_MAX: u64 = 1 << 20;
impl Connection {
    /// Detaches an operation's requests and appends them to `taken`. The connection no longer
    /// touches the operation's memory afterwards.
    ///
    /// # Errors
    /// Returns [`ConnectionFailure::MidPayload`] if that requires closing the connection. The
    /// requests that were not taken yet then remain on it.
    pub(crate) fn abandon(
        &mut self,
        operation: u64,
        taken: &mut Vec<Request>,
    ) -> Result<(), ConnectionFailure> {
        let mut kept = VecDeque::new();
        for request in std::mem::take(&mut self.waiting) {
            if request.operation == operation {
                self.outstanding_bytes -= request.payload_bytes();
                self.drain_meter.note_dropped(request.payload_bytes());
                taken.push(request);
            } else {
                kept.push_back(request);
            }
        }
        self.waiting = kept;
        // Detach RDMA requests first, which cannot fail. A later step can fail and close the
        // connection, and any RDMA request that was still attached would then be resent.
        self.disown_all(|it| it.operation == operation && it.pair != 0, taken)?;
        let arriving = self.receiver.arriving();
        if arriving.is_some_and(|request| request.operation == operation) {
            self.check_drain(operation, self.receiver.payload_remaining())?;
            if let Some(request) = self.receiver.divert() {
                self.settle(&request);
                taken.push(request);
            }
        }
        self.disown_all(|it| it.operation == operation, taken)
    }

    fn disown_all(
        &mut self,
        is_meant: impl Fn(&Request) -> bool,
        taken: &mut Vec<Request>,
    ) -> Result<(), ConnectionFailure> {
        for at in 0..self.requests.len() {
            if is_meant(&self.requests[at]) && !self.requests[at].abandoned {
                let request = self.disown(at)?;
                taken.push(request);
            }
        }
        Ok(())
    }

    /// Fails if discarding `bytes` more of `operation`'s payload would exceed the drain limit, in
    /// which case closing the connection is cheaper.
    pub(super) fn check_drain(&self, operation: u64, bytes: u64) -> Result<(), ConnectionFailure> {
        let own = |request: &Request| request.operation == operation || request.operation == 0;
        let mut all = self.requests.iter().chain(&self.waiting);
        let is_shared = all.any(|request| !request.abandoned && !own(request));
        let left = match is_shared {
            true => DRAIN_SHARED_BYTES_MAX.saturating_sub(self.unwanted_bytes()),
            false => DRAIN_BYTES_MAX,
        };
        if bytes > left {
            return Err(ConnectionFailure::MidPayload);
        }
        Ok(())
    }

    /// Returns the payload bytes that may still arrive on the stream for abandoned gets.
    fn unwanted_bytes(&self) -> u64 {
        let abandoned = self.requests.iter().filter(|request| request.abandoned);
        let gets = abandoned.filter(|it| it.kind == RequestKind::Get && it.pair == 0);
        gets.map(Request::payload_bytes).sum()
    }

    /// Replaces a request with a substitute that consumes its response, and returns the request.
    fn disown(&mut self, at: usize) -> Result<Request, ConnectionFailure> {
        let number = self.requests[at].number;
        let kind = self.requests[at].kind;
        if self.requests[at].is_zero_copy && self.requests[at].stage == PutStage::Sent {
            return Err(ConnectionFailure::MidPayload);
        }
        if kind == RequestKind::Put && self.requests[at].stage == PutStage::Granted {
            match self.sender.stop(number, COPY_BYTES_MAX) {
                Stopped::MidPayload => return Err(ConnectionFailure::MidPayload),
                Stopped::NotBegun => self.give_grant_back(number),
                Stopped::Unknown | Stopped::Copied => {}
            }
        }
        let request = &mut self.requests[at];
        let mut substitute = Request::own(kind, request.space, request.deadline);
        substitute.number = number;
        substitute.pair = request.pair;
        substitute.bounce = request.bounce.take();
        substitute.operation = request.operation;
        substitute.abandoned = true;
        substitute.ids.clone_from(&request.ids);
        substitute.block_bytes = request.block_bytes;
        substitute.sent_at = request.sent_at;
        substitute.stage = request.stage;
        Ok(std::mem::replace(&mut self.requests[at], substitute))
    }

    pub(super) fn give_grant_back(&mut self, number: u32) {
        Header::new(Kind::PutData, number).encode(&[], self.sender.frames());
    }
}
