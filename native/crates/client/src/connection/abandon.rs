//! Abandons the requests of an operation that ended early. Their responses are still consumed, but
//! the operation's memory is no longer touched.

use std::collections::VecDeque;

use holdfast_wire::{Header, Kind};

use super::sender::Stopped;
use super::{Connection, ConnectionFailure};
use crate::ops::request::{PutStage, Request, RequestKind};

/// Payload of abandoned requests that is still drained; more than this ends the connection.
const DRAIN_BYTES_MAX: u64 = 4 << 20;
/// The same while the connection carries other calls' requests, which its end would set back: about
/// as much as one request moves.
const DRAIN_SHARED_BYTES_MAX: u64 = 64 << 20;
/// Rest of an abandoned put that is copied to be sent without the caller's memory, bytes.
const COPY_BYTES_MAX: u64 = 1 << 20;
impl Connection {
    /// Cuts an operation's requests loose: from here on the connection touches none of its memory.
    /// They are appended to `taken` as they stand.
    ///
    /// # Errors
    /// [`ConnectionFailure::MidPayload`] when the connection must be dropped for it; requests that
    /// were not taken yet are still on it then.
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
        // First those that cannot fail: they would be asked for again if the connection ended.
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

    /// Whether `bytes` of payload that nobody wants, and what abandoned requests may still bring,
    /// are worth keeping the connection; `operation` is the one that does not want it.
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

    /// Payload that abandoned gets may still bring.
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
