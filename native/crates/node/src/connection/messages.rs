use holdfast_verbs::Completion;
use holdfast_wire::{AnswerStatus, HEADER_BYTES, Header, Kind, WireError};

use super::{Connection, Phase, Turn, malformed};
use crate::admission::caller::Denied;
use crate::admission::scheduler::Quantum;
use crate::connection::context::Context;
use crate::connection::end::End;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::outgoing::Message;
use crate::rdma::DeviceContexts;
use crate::requests::connect;

impl Connection {
    /// Passes an RDMA completion to the connection's queue pair.
    pub(crate) fn note_completion(&mut self, end: &Completion) {
        if let Some(rdma) = &mut self.exchange.rdma {
            rdma.note(end);
        }
    }

    /// Closes the queue pair, if any, and drops its requests. The stream stays open.
    pub(crate) fn end_rdma(&mut self, device_contexts: &mut DeviceContexts, now_ms: u64) {
        if let Some(rdma) = self.exchange.rdma.take() {
            let unanswered = rdma.unanswered();
            self.requests_in_flight = self.requests_in_flight.saturating_sub(unanswered);
            self.exchange.fetched.clear();
            self.drop_deferred(|info| info.message.is_some());
            device_contexts.take_back(rdma, now_ms);
        }
    }

    /// Returns when the connection needs its next turn for RDMA work.
    pub(super) fn next_rdma_turn(&self, quantum: &Quantum) -> Turn {
        match &self.exchange.rdma {
            _ if !self.exchange.fetched.is_empty() => Turn::Again,
            Some(rdma) if rdma.has_news() => Turn::Again,
            Some(rdma) => match rdma.next_link_bytes(quantum) {
                None => Turn::Wait,
                Some(0) => Turn::Throttled,
                Some(_) => Turn::Again,
            },
            None => Turn::Wait,
        }
    }

    /// Handles messages until the turn's share is used up.
    pub(super) fn receive_messages(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let mut message = std::mem::take(&mut context.scratch.message);
        let mut result = Ok(());
        for _ in 0..context.quantum.requests {
            let Some(rdma) = &mut self.exchange.rdma else {
                break;
            };
            let Some((slot, bytes)) = rdma.next_message() else {
                break;
            };
            let from = Message {
                pair: rdma.serial(),
                slot,
            };
            context
                .device_contexts
                .read(rdma, slot, bytes, &mut message);
            self.active_ms = context.now_ms();
            result = self.handle_message(&message, from, context);
            if result.is_err() {
                break;
            }
        }
        context.scratch.message = message;
        result
    }

    fn handle_message(
        &mut self,
        message: &[u8],
        from: Message,
        context: &mut Context<'_>,
    ) -> Result<(), End> {
        let (header, body) = decode(message)?;
        if header.payload_bytes != 0 {
            return Err(malformed("an RDMA message cannot carry payload".to_owned()));
        }
        match header.kind {
            Kind::GetOffered | Kind::PutOffered | Kind::Ping => {
                self.handle(&header, body, Some(from), context)
            }
            kind => Err(malformed(format!(
                "{kind:?} is not allowed on a queue pair"
            ))),
        }
    }

    /// Processes the queue pair's completed transfers, and posts its pending work requests.
    pub(super) fn drive_rdma(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let Some(rdma) = &mut self.exchange.rdma else {
            return Ok(());
        };
        context.device_contexts.check_port(rdma);
        if let Some(why) = rdma.failure() {
            let why = why.to_owned();
            context.counters.remote_failures.add(1);
            self.end_rdma(context.device_contexts, context.now_ms());
            self.exchange.announce_ended(&why, context);
            return Ok(());
        }
        let mut ended = std::mem::take(&mut context.scratch.rdma);
        context.device_contexts.take_ended(rdma, &mut ended)?;
        context
            .counters
            .remote_bytes_written
            .add(std::mem::take(&mut ended.written_bytes));
        context
            .counters
            .remote_bytes_read
            .add(std::mem::take(&mut ended.read_bytes));
        if !ended.released.is_empty() {
            let memory = context.shared.engine.memory();
            memory.release_batch(ended.released.drain(..));
        }
        for info in ended.answered.drain(..) {
            self.note_answered(&info, context.shared, context.counters);
        }
        self.exchange.fetched.extend(ended.fetched.drain(..));
        context.scratch.rdma = ended;
        self.exchange.store_fetched(context.quantum.bytes, context);
        if let Some(rdma) = &mut self.exchange.rdma {
            let (quantum, work) = (&context.quantum, &mut context.work);
            let begun = context.device_contexts.post(rdma, quantum, work)?;
            context.counters.remote_work_requests.add(begun);
        }
        Ok(())
    }

    /// Handles a `Connect` request, which opens a queue pair in addition to the stream.
    pub(super) fn connect(
        &mut self,
        request: &Request<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Failure> {
        let addresses = self.stream.addresses().ok().flatten();
        let (local, _) = addresses.ok_or_else(|| {
            let text = "a queue pair can only be opened on a TCP connection";
            Denied::new(AnswerStatus::PermissionDenied, text)
        })?;
        // A new queue pair replaces the caller's previous one.
        self.end_rdma(context.device_contexts, context.now_ms());
        let Phase::Open(session) = &self.phase else {
            return Ok(());
        };
        connect(&mut self.exchange, session, local, request, context)
    }
}

/// Splits an RDMA message, which must be exactly one frame, into its header and body.
fn decode(message: &[u8]) -> Result<(Header, &[u8]), WireError> {
    let truncated = |have| WireError::Truncated {
        what: "message",
        needed: HEADER_BYTES,
        have,
    };
    let head = message.first_chunk::<HEADER_BYTES>();
    let head = head.ok_or_else(|| truncated(message.len()))?;
    let (header, check) = Header::decode(head)?;
    let body = &message[HEADER_BYTES..];
    if body.len() != header.body_bytes as usize {
        return Err(truncated(message.len()));
    }
    Header::verify(head, check, body)?;
    Ok((header, body))
}

impl Exchange {
    /// Checksums up to about `bytes_max` bytes of RDMA puts, and finishes the completed puts.
    pub(crate) fn store_fetched(&mut self, bytes_max: usize, context: &mut Context<'_>) {
        let mut share = bytes_max;
        while share > 0
            && let Some(put) = self.fetched.front_mut()
        {
            let (bytes, is_done) = put.advance(share);
            share = share.saturating_sub(bytes);
            if is_done && let Some(put) = self.fetched.pop_front() {
                let (admitted, checksums, expected) = put.into_parts();
                admitted.finish(self, context, &checksums, expected.into_iter());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        Header::new(Kind::Ping, 7).encode(body, &mut out);
        out
    }

    #[test]
    fn a_message_is_one_whole_frame() {
        let whole = message(b"body");
        let (header, body) = decode(&whole).expect("a frame");
        assert_eq!((header.request, body), (7, &b"body"[..]));
        for bytes in 0..whole.len() {
            assert!(decode(&whole[..bytes]).is_err(), "{bytes} of its bytes");
        }
        assert!(
            decode(&[&whole[..], &[0]].concat()).is_err(),
            "one byte more"
        );
        assert!(
            decode(&[message(b""), whole].concat()).is_err(),
            "two frames"
        );
    }

    #[test]
    fn a_flipped_bit_in_a_message_is_noticed() {
        let mut damaged = message(b"body");
        damaged[HEADER_BYTES] ^= 1;
        assert!(decode(&damaged).is_err());
    }
}
