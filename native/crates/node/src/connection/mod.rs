//! One peer's connection, which goes from `Handshake` through `Open` to `Closing`, and never back.
//!
//! Invariants:
//! - Only a hello is handled before the connection is `Open`, and nothing once it is `Closing`.
//! - Payload is read only for a put that has a grant. No frame is parsed until it is complete.
//! - A peer with more than `REQUESTS_IN_FLIGHT_MAX` unanswered requests is disconnected.
//! - `Closing` drops the requests in progress. It and `Handshake` both have a deadline.

use std::io;

use holdfast_transport::{Family, LowWater, Stream};
use holdfast_wire::limits::{DEADLINE_MS_MAX, HELLO_DEADLINE_MS, REQUESTS_IN_FLIGHT_MAX};
use holdfast_wire::{AnswerStatus, Header, KeyStatus, Kind, Refusal};

use crate::admission::caller::Denied;
use crate::admission::grant::GrantedPut;
use crate::connection::admission::Deferred;
use crate::connection::context::Context;
use crate::connection::end::End;
use crate::connection::exchange::{Exchange, Request};
use crate::connection::incoming::{Incoming, ReadResult};
use crate::connection::outgoing::{Message, RequestInfo};
use crate::connection::session::Session;
use crate::requests;

mod admission;
pub(crate) mod context;
mod deadlines;
pub(crate) mod end;
pub(crate) mod exchange;
pub(crate) mod flash_reads;
pub(crate) mod incoming;
mod messages;
pub(crate) mod outgoing;
pub(crate) mod parked;
mod sending;
pub(crate) mod session;
pub(crate) mod sync_watch;

/// The limit on unsent bytes in a socket's buffer, behind which a small response has to wait. With
/// much less, large gets become slower.
const UNSENT_BYTES_MAX: u32 = 1 << 20;
/// How long a closing connection waits for its last frame to reach the peer, in milliseconds.
const CLOSING_MS: u64 = 1000;

/// The outcome of a turn, which tells the reactor when to schedule the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// There is more to do at once.
    Again,
    /// There is more to do when the link has capacity again.
    Throttled,
    /// There is nothing to do until the next socket event or wakeup.
    Wait,
    /// The connection is over.
    Over,
}

enum Phase {
    /// The node waits for the hello until this time, in monotonic milliseconds.
    Handshake(u64),
    /// Requests are served.
    Open(Box<Session>),
    /// The last frame is being sent. Input is discarded until the peer closes or this time passes.
    Closing(u64),
}

/// One peer's connection: a state machine that does a bounded amount of work at a time.
pub(crate) struct Connection {
    stream: Stream,
    phase: Phase,
    /// Whether the socket may have bytes to read.
    readable: bool,
    /// Whether the peer has closed its side, so that reads must continue until end of file.
    ended: bool,
    /// Whether the socket may accept more bytes.
    writable: bool,
    /// Whether the buffer may hold whole frames that a turn had no time for.
    has_frames: bool,
    /// Whether the reactor has queued this connection for a turn.
    pub(crate) is_queued: bool,
    /// The time until which the reactor skips this idle connection's deadline checks.
    pub(crate) rests_until_ms: Option<u64>,
    incoming: Incoming,
    exchange: Exchange,
    deferred: Deferred,
    /// The put whose payload is arriving.
    receiving: Option<GrantedPut>,
    low_water: LowWater,
    requests_in_flight: u32,
    active_ms: u64,
    views_checked_ms: u64,
}

impl Connection {
    pub(crate) fn new(stream: Stream, now_ms: u64) -> Self {
        stream.limit_unsent(UNSENT_BYTES_MAX);
        Self {
            stream,
            phase: Phase::Handshake(now_ms + u64::from(HELLO_DEADLINE_MS)),
            readable: true,
            ended: false,
            writable: true,
            has_frames: false,
            is_queued: false,
            rests_until_ms: None,
            incoming: Incoming::default(),
            exchange: Exchange::default(),
            deferred: Deferred::default(),
            receiving: None,
            low_water: LowWater::default(),
            requests_in_flight: 0,
            active_ms: now_ms,
            views_checked_ms: now_ms,
        }
    }

    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// Returns whether the handshake has succeeded and the connection is not closing.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open(_))
    }

    pub(crate) fn awaits_hello(&self) -> bool {
        matches!(self.phase, Phase::Handshake(_))
    }

    /// Records the readiness events that the poller reported.
    pub(crate) fn note_ready(&mut self, readable: bool, ended: bool, writable: bool) {
        self.readable |= readable | ended;
        self.ended |= ended;
        self.writable |= writable;
    }

    /// Returns whether a request, a zero-copy send, the handshake or the close is in progress.
    pub(crate) fn is_busy(&self) -> bool {
        self.requests_in_flight > 0 || self.is_referenced() || !matches!(self.phase, Phase::Open(_))
    }

    /// Does a bounded amount of work.
    pub(crate) fn turn(&mut self, context: &mut Context<'_>) -> Turn {
        let is_local = self.stream.family() == Family::Unix;
        if is_local {
            context.quantum.link_send_bytes = usize::MAX;
            context.quantum.link_receive_bytes = usize::MAX;
        }
        self.incoming.borrow_buffer(&mut context.scratch.incoming);
        let turn = match self.work(context) {
            Ok(()) => self.next_turn(context),
            Err(end) => self.end(end, context),
        };
        self.incoming.return_buffer(&mut context.scratch.incoming);
        if is_local {
            context.work.count_as_local();
        }
        let remaining = self.receiving.as_ref();
        let remaining = remaining.map_or(0, GrantedPut::remaining_bytes);
        self.low_water.follow(&self.stream, remaining);
        turn
    }

    fn next_turn(&self, context: &Context<'_>) -> Turn {
        let (outgoing, quantum) = (&self.exchange.outgoing, &context.quantum);
        let reads = (self.readable || self.has_frames) && !outgoing.is_backlogged();
        let writes = self.writable && (!outgoing.is_empty() || self.stream.has_unsent());
        let can_read = reads && (self.receiving.is_none() || quantum.link_receive_bytes > 0);
        let can_write = writes && quantum.link_send_bytes > 0;
        let rdma = self.next_rdma_turn(quantum);
        if can_read || can_write || !self.exchange.copies.is_empty() || rdma == Turn::Again {
            Turn::Again
        } else if reads || writes {
            Turn::Throttled
        } else {
            rdma
        }
    }

    fn work(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if let Phase::Closing(_) = self.phase {
            self.send(context)?;
            if self.exchange.outgoing.is_empty() && !self.stream.has_unsent() {
                self.stream.shutdown_write();
            }
            return self.discard(context);
        }
        self.resume_deferred(context)?;
        self.receive(context)?;
        self.receive_messages(context)?;
        self.copy(context);
        self.answer_parked(context);
        self.drive_rdma(context)?;
        self.send(context)
    }

    /// Reads and handles requests until the turn's quantum is used up or the socket is empty.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let (mut bytes, mut requests) = (0, 0);
        self.has_frames = false;
        let quantum = context.quantum;
        while bytes < quantum.bytes && requests < quantum.requests {
            let is_throttled = self.receiving.is_some() && bytes >= quantum.link_receive_bytes;
            if is_throttled || self.exchange.outgoing.is_backlogged() {
                break;
            }
            if self.receiving.is_none() && self.handle_next(context)? {
                requests += 1;
            } else if !self.readable {
                return Ok(());
            } else if self.receiving.is_some() {
                bytes += self.receive_payload(context)?;
            } else {
                bytes += self.read_more(context)?;
            }
        }
        self.has_frames = self.receiving.is_none() && self.incoming.has_rest();
        Ok(())
    }

    fn read_more(&mut self, context: &mut Context<'_>) -> Result<usize, End> {
        let exact = !self.exchange.grants.is_empty();
        let read = match self.incoming.read(&self.stream, exact) {
            Ok(ReadResult::End) => return Err(End::Gone),
            Ok(ReadResult::Bytes(read)) => read,
            Ok(ReadResult::Drained(read)) => {
                self.readable = self.ended;
                read
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                0
            }
            Err(error) => return Err(error.into()),
        };
        self.note_received(read, context);
        Ok(read)
    }

    fn note_received(&mut self, bytes: usize, context: &mut Context<'_>) {
        if bytes > 0 {
            context.work.received_bytes += bytes as u64;
            context.counters.bytes_received.add(bytes as u64);
            self.active_ms = context.now_ms();
        }
    }

    /// Reads payload into the slots of the put being received, and returns the bytes read.
    fn receive_payload(&mut self, context: &mut Context<'_>) -> Result<usize, End> {
        let Some(grant) = &mut self.receiving else {
            return Ok(0);
        };
        let received = grant.receive(&self.stream, &mut context.scratch.pieces)?;
        self.readable = received.bytes > 0 && (!received.drained || self.ended);
        if received.complete
            && let Some(grant) = self.receiving.take()
        {
            grant.finish(&mut self.exchange, context);
        }
        self.note_received(received.bytes, context);
        Ok(received.bytes)
    }

    /// Handles the next complete frame in the buffer. Returns false if there is none.
    fn handle_next(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        let authenticated = matches!(self.phase, Phase::Open(_));
        let Some(frame) = self.incoming.next_frame(authenticated)? else {
            return Ok(false);
        };
        let buffer = self.incoming.take_buffer();
        let result = self.handle(&frame.header, &buffer[frame.body], None, context);
        self.incoming.put_back(buffer);
        result.map(|()| true)
    }

    fn handle(
        &mut self,
        header: &Header,
        body: &[u8],
        message: Option<Message>,
        context: &mut Context<'_>,
    ) -> Result<(), End> {
        if header.kind == Kind::PutData {
            return self.begin_payload(header, body, context);
        }
        if header.payload_bytes != 0 {
            return Err(malformed(format!(
                "{:?} must not carry payload",
                header.kind
            )));
        }
        context.counters.request(header.kind);
        self.requests_in_flight += 1;
        if self.requests_in_flight > REQUESTS_IN_FLIGHT_MAX {
            let text = format!("more than {REQUESTS_IN_FLIGHT_MAX} requests are unanswered");
            return Err(malformed(text));
        }
        let request = Request {
            header,
            body,
            info: RequestInfo {
                kind: header.kind,
                request: header.request,
                started_us: context.now_us,
                expires_ms: context.now_ms() + u64::from(deadline_ms(header)),
                message,
            },
        };
        if self.is_open() {
            return self.admit(&request, context);
        }
        let session = requests::hello(&mut self.exchange, &request, &self.stream, context)?;
        self.incoming.take_descriptors();
        self.exchange.outgoing.may_reorder = !session.is_node();
        self.phase = Phase::Open(Box::new(session));
        Ok(())
    }

    /// Matches a `PutData` frame with its grant. The next bytes on the stream are its blocks.
    fn begin_payload(
        &mut self,
        header: &Header,
        body: &[u8],
        context: &mut Context<'_>,
    ) -> Result<(), End> {
        let Some(grant) = self.exchange.grants.remove(&header.request) else {
            let text = format!("request {} has no grant for payload", header.request);
            return Err(malformed(text));
        };
        if !body.is_empty() || self.incoming.has_rest() {
            return Err(malformed("payload was sent before its grant".to_owned()));
        }
        if header.payload_bytes == 0 {
            let (info, epoch) = (grant.put.info, grant.put.epoch(context.shared));
            let statuses = grant.put.abandon(KeyStatus::Cancelled);
            self.exchange.put_done(info, (&statuses, epoch), context);
            return Ok(());
        }
        if header.payload_bytes != grant.payload_bytes() {
            return Err(malformed(format!(
                "payload of request {} has {} bytes, but {} were granted",
                header.request,
                header.payload_bytes,
                grant.payload_bytes()
            )));
        }
        self.receiving = Some(grant);
        Ok(())
    }

    /// Copies the blocks of shared-memory puts, oldest first, up to the turn's quantum.
    fn copy(&mut self, context: &mut Context<'_>) {
        let mut share = context.quantum.bytes;
        while share > 0
            && let Some(copy) = self.exchange.copies.front_mut()
        {
            let (bytes, complete) = copy.advance(&self.exchange.regions, share);
            context.counters.bytes_copied.add(bytes as u64);
            context.work.local_bytes += bytes as u64;
            share = share.saturating_sub(bytes);
            if complete && let Some(copy) = self.exchange.copies.pop_front() {
                copy.finish(&mut self.exchange, context);
            }
        }
    }

    fn answer_parked(&mut self, context: &mut Context<'_>) {
        if let Phase::Open(session) = &self.phase {
            self.exchange.answer_parked(session, context);
        }
    }

    /// Reads and discards input, up to the turn's quantum.
    fn discard(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let mut bytes = 0;
        while self.readable && bytes < context.quantum.bytes {
            self.incoming.discard();
            match self.incoming.read(&self.stream, false) {
                Ok(ReadResult::End) => return Err(End::Gone),
                Ok(ReadResult::Bytes(read)) => bytes += read,
                Ok(ReadResult::Drained(_)) => self.readable = self.ended,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
                Err(_) => return Err(End::Gone),
            }
        }
        context.work.received_bytes += bytes as u64;
        Ok(())
    }

    /// Starts closing the connection: queues a `Goodbye` if needed, and drops all requests.
    fn end(&mut self, end: End, context: &mut Context<'_>) -> Turn {
        if matches!(self.phase, Phase::Closing(_)) {
            return Turn::Over;
        }
        let denied = match end {
            End::Gone => return Turn::Over,
            End::SlowReader => {
                self.stream.reset_on_close();
                return Turn::Over;
            }
            End::Refused => None,
            End::Goodbye(denied) => Some(denied),
        };
        if let Some(denied) = denied {
            if denied.status == AnswerStatus::Malformed {
                context.counters.protocol_errors.add(1);
            }
            self.exchange.outgoing.drop_unbegun();
            let mut header = Header::new(Kind::Goodbye, 0);
            header.status = denied.status;
            header.epoch = context.epoch();
            let mut body = Vec::new();
            Refusal::encode(&denied.text, &mut body);
            self.exchange.outgoing.push(&header, &body, None);
        }
        self.end_rdma(context.device_contexts, context.now_ms());
        self.exchange.drop_requests();
        self.drop_deferred(|_| true);
        self.receiving = None;
        self.incoming.discard();
        self.phase = Phase::Closing(context.now_ms() + CLOSING_MS);
        Turn::Again
    }
}

fn malformed(text: String) -> End {
    Denied::new(AnswerStatus::Malformed, text).into()
}

/// Returns the request's timeout, or the maximum if the header sets none.
fn deadline_ms(header: &Header) -> u32 {
    match header.deadline_ms {
        0 => DEADLINE_MS_MAX,
        given => given,
    }
}
