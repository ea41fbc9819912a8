//! A connection's RDMA queue pair. After one successful round trip, it carries gets and puts as
//! messages. Other requests, and those that do not fit in a message, use the stream.
//!
//! Invariants:
//! - A connection has at most one queue pair. It is created, accepted by the node and then ready.
//! - Regions that were offered for an earlier queue pair are forgotten when the next is accepted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_wire::{
    AnswerStatus, Endpoint, GetAnswer, HEADER_BYTES, Header, KeyStatus, Kind, OfferedGet, Piece,
    PutDone, Refusal, WireError,
};

use super::{Connection, ConnectionContext, ConnectionEvent, ConnectionFailure, CopyBlock};
use crate::ops::request::{Outcome, Request, RequestKind};
use crate::stripe::buffer_pool::Bounce;
use crate::{Plane, Region, Route};

/// The size of one block's entry in a `PutOffered` message, without its pieces. A get's is smaller.
const ENTRY_BYTES: usize = 28;

#[derive(Default)]
pub(super) struct QueuePair {
    /// The number that identifies the queue pair within this client.
    pair: u64,
    /// The protection domain, which identifies the RDMA device.
    domain: u64,
    /// The node's endpoint, once the node has sent it.
    peer: Option<Endpoint>,
    /// Whether the node has answered the first ping.
    ready: bool,
    /// The number of messages that await a response.
    unanswered: u32,
    /// The bytes that RDMA gets on this pair have outstanding, not counting overdue gets.
    arriving_bytes: u64,
    /// Whether the next get waits for room in the RDMA window or for a bounce buffer.
    awaits_window: bool,
    /// The messages that the RDMA thread is to send.
    messages: Vec<Vec<u8>>,
    /// The regions that the RDMA thread is to register.
    unregistered: Vec<Arc<Region>>,
}

impl QueuePair {
    pub(super) fn new(pair: u64) -> Self {
        Self {
            pair,
            ..Self::default()
        }
    }
}

/// The work that a connection has for the RDMA thread.
pub(crate) struct RdmaWork {
    pub pair: u64,
    pub messages: Vec<Vec<u8>>,
    pub unregistered: Vec<(u64, Arc<Region>)>,
}

impl Connection {
    /// Records that queue pair `pair` is being created, and returns the route of the TCP stream.
    pub(crate) fn begin_queue_pair(&mut self, pair: u64) -> Option<Route> {
        let (local, _) = self.stream.addresses().ok().flatten()?;
        let route = Route {
            local,
            remote: self.address?.ip(),
            is_standby: self.is_standby,
        };
        if self.queue_pair.is_some() {
            return None;
        }
        self.queue_pair = Some(QueuePair::new(pair));
        Some(route)
    }

    /// Sends the local queue pair's endpoint to the node.
    pub(crate) fn rdma_opened(&mut self, domain: u64, own: &Endpoint, epoch: u64, now: Instant) {
        if let Some(queue_pair) = &mut self.queue_pair {
            queue_pair.domain = domain;
            let mut body = Vec::with_capacity(Endpoint::BYTES);
            own.encode(&mut body);
            let request = Request::own(RequestKind::Connect, 0, now);
            self.send_control(request, Kind::Connect, &body, epoch);
        }
    }

    /// Stores the node's endpoint, and forgets the regions offered for an earlier queue pair.
    pub(super) fn on_queue_pair_accepted(
        &mut self,
        body: &[u8],
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        let peer = Endpoint::decode(body)?;
        if let Some(queue_pair) = &mut self.queue_pair {
            queue_pair.peer = Some(peer);
            self.offers.forget();
            events.push(ConnectionEvent::Connect(queue_pair.pair, peer));
        }
        Ok(())
    }

    /// Whether the node has accepted the current queue pair. Until it has, the node's frames refer
    /// to the previous queue pair.
    pub(super) fn is_queue_pair_accepted(&self) -> bool {
        self.queue_pair.as_ref().is_some_and(|it| it.peer.is_some())
    }

    /// Returns the queue pair's first message, a ping whose response proves that the path works.
    pub(crate) fn ping_queue_pair(&mut self, now: Instant) -> Option<Vec<u8>> {
        let mut request = Request::own(RequestKind::Ping, 0, now);
        request.sent_at = Some(now);
        request.number = self.next_number();
        let queue_pair = self.queue_pair.as_mut()?;
        request.pair = queue_pair.pair;
        queue_pair.unanswered += 1;
        let mut message = Vec::new();
        Header::new(Kind::Ping, request.number).encode(&[], &mut message);
        self.requests.push(request);
        Some(message)
    }

    pub(crate) fn arriving_bytes(&self) -> u64 {
        self.queue_pair.as_ref().map_or(0, |it| it.arriving_bytes)
    }

    /// Marks the RDMA gets that are at least `overdue_after` old as overdue, so that they no longer
    /// occupy the window. Returns their bytes.
    pub(crate) fn note_overdue(&mut self, now: Instant, overdue_after: Duration) -> u64 {
        let Some(queue_pair) = &mut self.queue_pair else {
            return 0;
        };
        let mut bytes = 0;
        for request in &mut self.requests {
            let counts = request.pair != 0 && request.written_bytes() > 0 && !request.is_overdue;
            if counts && now - request.asked_at(now) >= overdue_after {
                request.is_overdue = true;
                bytes += request.written_bytes();
            }
        }
        queue_pair.arriving_bytes -= bytes;
        bytes
    }

    /// Whether a queued get waits for room in the RDMA window or for a bounce buffer.
    pub(crate) fn awaits_window(&self) -> bool {
        !self.waiting.is_empty() && self.queue_pair.as_ref().is_some_and(|it| it.awaits_window)
    }

    /// Whether the connection waits only for the RDMA window, with no response outstanding.
    pub(crate) fn awaits_others(&self) -> bool {
        self.awaits_window() && self.load() == self.waiting.len()
    }

    /// Whether the connection has a queue pair that is ready to carry payload.
    pub(crate) fn has_queue_pair(&self) -> bool {
        self.queue_pair
            .as_ref()
            .is_some_and(|queue_pair| queue_pair.ready)
    }

    /// Whether the connection can transfer payload now, without waiting to be set up.
    pub(crate) fn serves(&self) -> bool {
        self.ready() && (!self.rdma_only || self.has_queue_pair())
    }

    pub(crate) fn rdma_domain(&self) -> Option<u64> {
        self.queue_pair.as_ref().map(|queue_pair| queue_pair.domain)
    }

    /// Returns how many blocks of `pieces` pieces each fit in one RDMA message, or 0 without a
    /// ready queue pair.
    pub(crate) fn rdma_keys_max(&self, pieces: usize) -> usize {
        let queue_pair = self
            .queue_pair
            .as_ref()
            .filter(|queue_pair| queue_pair.ready);
        let Some(peer) = queue_pair.and_then(|queue_pair| queue_pair.peer) else {
            return 0;
        };
        let room =
            (peer.message_bytes as usize).saturating_sub(HEADER_BYTES + OfferedGet::HEAD_BYTES);
        room / (ENTRY_BYTES + pieces * Piece::BYTES)
    }

    /// Gives the first waiting request a bounce buffer if it reads chunks. Returns true if the
    /// request must wait for a buffer. It waits only if buffers are being copied out, and so will
    /// soon be free. Otherwise it uses the stream, because a node might never release its buffers.
    pub(super) fn awaits_bounce(&mut self, context: &ConnectionContext<'_>) -> bool {
        let (Some(queue_pair), Some(front)) = (&mut self.queue_pair, self.waiting.front_mut())
        else {
            return false;
        };
        queue_pair.awaits_window = false;
        if queue_pair.ready && front.reads_chunks() && front.bounce.is_none() {
            front.bounce = context.bounce.bounce(front.ids.len(), front.block_bytes);
            queue_pair.awaits_window =
                front.bounce.is_none() && context.bounce.frees_soon(front.payload_bytes() as usize);
        }
        queue_pair.awaits_window
    }

    /// Returns the protection domain and memory of a request that can use RDMA once that memory is
    /// registered.
    ///
    /// Chunk reads need a bounce buffer. A read can finish while a slow node still owes a chunk,
    /// and only closing the queue pair would keep that chunk out of the caller's memory.
    fn rdma_memory<'a>(&self, request: &'a Request) -> Option<(u64, &'a [Plane])> {
        let queue_pair = self
            .queue_pair
            .as_ref()
            .filter(|queue_pair| queue_pair.ready)?;
        let segments = request.offered()?;
        let is_prepared = match request.kind {
            RequestKind::Get => !request.reads_chunks() || request.bounce.is_some(),
            RequestKind::Put => request.checksums.len() == request.ids.len(),
            _ => false,
        };
        let fits = request.ids.len() <= self.rdma_keys_max(segments.pieces());
        (is_prepared && fits && !self.offers.are_refused())
            .then(|| (queue_pair.domain, segments.planes()))
    }

    pub(super) fn uses_rdma(&self, request: &Request) -> bool {
        self.rdma_memory(request).is_some_and(|(domain, planes)| {
            planes
                .iter()
                .all(|it| it.region.remote_key(domain).is_some())
        })
    }

    /// Whether the queue pair's device has refused to register a request's memory.
    pub(crate) fn is_refused(&self, request: &Request) -> bool {
        let memory = self.rdma_domain().zip(request.segments.as_ref());
        memory.is_some_and(|(domain, segments)| {
            (segments.planes().iter()).any(|it| it.region.is_refused(domain))
        })
    }

    /// Queues the memory of a streamed request for registration, so that later ones can use RDMA.
    pub(super) fn register_for(&mut self, request: &Request) {
        if let (Some((domain, planes)), Some(queue_pair)) =
            (self.rdma_memory(request), &mut self.queue_pair)
        {
            let new = planes.iter().filter(|it| it.region.is_new_to(domain));
            queue_pair
                .unregistered
                .extend(new.map(|it| Arc::clone(&it.region)));
        }
    }

    /// Returns whether the first waiting request can be sent by RDMA now. That needs a free message
    /// slot, room in the window, and regions that the node has accepted. Offers missing regions.
    pub(super) fn prepare_rdma(&mut self, context: &ConnectionContext<'_>) -> bool {
        let Some(queue_pair) = &mut self.queue_pair else {
            return true;
        };
        let messages_max = queue_pair.peer.map_or(0, |peer| peer.messages);
        let has_room = queue_pair.unanswered < messages_max;
        let bytes = self.waiting.front().map_or(0, Request::written_bytes);
        let arriving = context.arriving_elsewhere + queue_pair.arriving_bytes;
        queue_pair.awaits_window =
            bytes > 0 && arriving > 0 && arriving + bytes > context.window_bytes;
        // Overdue gets do not count against the window, so send no more gets to a node that has
        // one. A stalled node would otherwise fill the window again and again.
        let is_stalled = bytes > 0 && self.requests.iter().any(|it| it.is_overdue);
        let may_go = has_room && !queue_pair.awaits_window && !is_stalled;
        may_go && self.offer_regions(context) && !self.is_binding()
    }

    /// Queues a get or put as an RDMA message.
    pub(super) fn send_message(&mut self, mut request: Request, header: &Header, body: &[u8]) {
        if let Some(queue_pair) = &mut self.queue_pair {
            request.pair = queue_pair.pair;
            queue_pair.unanswered += 1;
            queue_pair.arriving_bytes += request.written_bytes();
            let mut message = Vec::with_capacity(HEADER_BYTES + body.len());
            header.encode(body, &mut message);
            queue_pair.messages.push(message);
        }
        self.requests.push(request);
    }

    /// Takes the messages and registrations that are queued for the RDMA thread.
    pub(crate) fn take_rdma_work(&mut self) -> Option<RdmaWork> {
        let queue_pair = self.queue_pair.as_mut()?;
        if queue_pair.messages.is_empty() && queue_pair.unregistered.is_empty() {
            return None;
        }
        let domain = queue_pair.domain;
        let unregistered = queue_pair.unregistered.drain(..);
        Some(RdmaWork {
            pair: queue_pair.pair,
            messages: std::mem::take(&mut queue_pair.messages),
            unregistered: unregistered.map(|region| (domain, region)).collect(),
        })
    }

    /// Detaches the queue pair. Returns its number, its requests, and the bounce buffers that it
    /// may still write to. Gets that used a bounce buffer are requeued for the stream instead.
    pub(crate) fn end_queue_pair(&mut self) -> Option<(u64, Vec<Request>, Vec<Bounce>)> {
        let queue_pair = self.queue_pair.take()?;
        self.offers.forget();
        for request in &mut self.requests {
            request.abandoned |= request.kind == RequestKind::Connect;
        }
        let carried = |request: &mut Request| request.pair == queue_pair.pair;
        let carried: Vec<Request> = self.requests.extract_if(.., carried).collect();
        let (mut requests, mut bounces) = (Vec::new(), Vec::new());
        for mut request in carried {
            self.settle(&request);
            let Some(bounce) = request.bounce.take() else {
                requests.push(request);
                continue;
            };
            bounces.push(bounce);
            if !request.abandoned {
                (request.pair, request.sent_at) = (0, None);
                self.outstanding_bytes += request.payload_bytes();
                self.waiting.push_front(request);
            }
        }
        Some((queue_pair.pair, requests, bounces))
    }

    /// Whether an RDMA device may still write into the memory of one of an operation's gets.
    pub(crate) fn is_written_for(&self, operation: u64) -> bool {
        self.requests.iter().any(|request| {
            request.operation == operation && request.pair != 0 && request.written_bytes() > 0
        })
    }

    /// Whether the node may still read the memory of an abandoned put by RDMA.
    pub(crate) fn is_read_in_vain(&self) -> bool {
        self.requests
            .iter()
            .any(|it| it.abandoned && it.pair != 0 && it.kind == RequestKind::Put)
    }

    /// Handles an RDMA message, which must answer a request that was sent on the same queue pair.
    pub(crate) fn on_message(
        &mut self,
        message: &[u8],
        now: Instant,
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        let Some(queue_pair) = &mut self.queue_pair else {
            return Ok(());
        };
        let (header, body) = decode(message)?;
        self.epoch_seen = self.epoch_seen.max(header.epoch);
        self.received_at = Some(now);
        let pair = queue_pair.pair;
        let answered = |request: &Request| request.pair == pair && request.number == header.request;
        let at = self.requests.iter().position(answered);
        let at = at.ok_or(ConnectionFailure::Protocol(
            "a response to an unknown RDMA message",
        ))?;
        if !self.requests[at]
            .kind
            .response_kinds()
            .contains(&header.kind)
        {
            return Err(ConnectionFailure::Protocol("a response of the wrong kind"));
        }
        queue_pair.unanswered -= 1;
        queue_pair.ready |= header.kind == Kind::PingAnswer;
        let mut request = self.requests.swap_remove(at);
        if !request.is_overdue {
            queue_pair.arriving_bytes -= request.written_bytes();
        }
        request.response_epoch = header.epoch;
        if header.status != AnswerStatus::Ok {
            let text = Refusal::decode(body)?.text;
            self.finish(request, Outcome::Refused(header.status, text), events);
        } else if header.kind == Kind::GetAnswer {
            self.on_written(request, body, events)?;
        } else {
            if header.kind == Kind::PutDone {
                let statuses = PutDone::decode(body, request.ids.len())?;
                request.results = statuses.into_iter().map(Some).collect();
            }
            self.finish(request, Outcome::Answered, events);
        }
        Ok(())
    }

    /// Handles the response to an RDMA get. Its blocks are verified later, outside the client's
    /// lock.
    fn on_written(
        &mut self,
        mut request: Request,
        body: &[u8],
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        let answers = GetAnswer::decode(body, request.ids.len())?;
        let mut blocks = Vec::with_capacity(answers.len());
        request.results = vec![None; answers.len()];
        if let Some(bounce) = &mut request.bounce {
            bounce.note_arrived();
            request.sums = answers.iter().map(|answer| answer.crc).collect();
        }
        for (at, answer) in answers.into_iter().enumerate() {
            if answer.status == KeyStatus::Hit {
                blocks.push(CopyBlock {
                    at,
                    source: None,
                    crc: answer.crc,
                    write_id: answer.write_id,
                });
            } else {
                request.results[at] = Some(answer.status);
            }
        }
        self.bytes_received += blocks.len() as u64 * request.block_bytes as u64;
        self.settle(&request);
        if !request.abandoned {
            events.push(ConnectionEvent::Located(Box::new(request), blocks));
        }
        Ok(())
    }
}

/// Splits an RDMA message into header and body. It must be exactly one frame without payload.
fn decode(message: &[u8]) -> Result<(Header, &[u8]), ConnectionFailure> {
    let head = message.first_chunk::<HEADER_BYTES>();
    let head = head.ok_or(WireError::Truncated {
        what: "message",
        needed: HEADER_BYTES,
        have: message.len(),
    })?;
    let (header, check) = Header::decode(head)?;
    let body = &message[HEADER_BYTES..];
    if body.len() != header.body_bytes as usize || header.payload_bytes != 0 {
        return Err(ConnectionFailure::Protocol(
            "an RDMA message that is not exactly one frame",
        ));
    }
    Header::verify(head, check, body)?;
    Ok((header, body))
}
