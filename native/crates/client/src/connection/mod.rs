//! One connection to a data node, with its queued and outstanding requests.
//!
//! A connection never blocks, and knows nothing of operations or other connections. It turns bytes
//! into [`ConnectionEvent`]s. It touches the caller's memory only in [`Connection::receive`],
//! [`Connection::flush`] and [`Connection::move_bulk`].

mod abandon;
mod admission;
mod backoff;
mod binding;
pub(crate) mod bulk;
pub(crate) mod failure;
pub(crate) mod interrupted;
mod offers;
mod payload;
pub(crate) mod pool;
mod queue_pair;
mod receive_window;
mod receiver;
mod responses;
mod sender;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_qos::{DrainMeter, SMALL_BYTES_MAX};
use holdfast_transport::{LowWater, Mapping, Stream};
use holdfast_wire::limits::{DEADLINE_MS_MAX, REQUESTS_IN_FLIGHT_MAX};
use holdfast_wire::{
    Endpoint, FEATURE_FLASH, FEATURE_RETENTIONS, FEATURE_STAMPS, Header, Hello, Kind,
    TransportKind, VERSION_MAX, VERSION_MIN, Welcome,
};

use backoff::Backoff;
use bulk::Bulk;
pub(crate) use failure::ConnectionFailure;
use offers::Offers;
use queue_pair::QueuePair;
use receiver::{Receiver, Step};
pub(crate) use sender::Flushed;
use sender::Sender;

use crate::Region;
use crate::cluster::credential::Credential;
use crate::memory::views::Views;
use crate::numbered::Numbered;
use crate::ops::request::{Outcome, PutStage, Request, RequestKind};
use crate::stripe::buffer_pool::BufferPool;

/// How long after a request's deadline the connection is still polled for its response.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);
/// The request slots that a connection reserves for control requests (bind, offer and report).
const RESERVED_REQUESTS: usize = 8;

/// The client state that a connection needs in order to send requests.
pub(crate) struct ConnectionContext<'a> {
    pub tenant: &'a Credential,
    pub spaces: &'a dyn Fn(u32) -> Option<Credential>,
    pub epoch: u64,
    pub now: Instant,
    /// The bytes that RDMA gets on other connections have outstanding.
    pub arriving_elsewhere: u64,
    /// The most bytes that RDMA gets may have outstanding on all connections together.
    pub window_bytes: u64,
    pub bounce: &'a Arc<BufferPool>,
}

/// The identities and options that a connection presents in its handshake.
pub(crate) struct ConnectionIdentity {
    pub cluster: [u8; 16],
    pub client: [u8; 16],
    pub node: u64,
    pub transport: TransportKind,
    /// The feature flags that the client announces in its `Hello`.
    pub features: u64,
    /// Whether payload must wait for a queue pair instead of using the stream.
    pub rdma_only: bool,
}

/// A block of a get that is still to be copied out of shared memory, or verified after RDMA.
pub(crate) struct CopyBlock {
    /// The block's index in the request.
    pub at: usize,
    /// The shared memory mapping and the block's offset in it, or `None` if RDMA delivered it.
    pub source: Option<(Arc<Mapping>, usize)>,
    pub crc: u32,
    pub write_id: u32,
}

/// What happened on a connection.
pub(crate) enum ConnectionEvent {
    /// The handshake has completed, so requests can be sent.
    Ready(Welcome),
    /// A request has ended.
    Finished(Box<Request>, Outcome),
    /// The node has sent its endpoint for the queue pair with this number.
    Connect(u64, Endpoint),
    /// The node has closed the connection's queue pair, for the given reason.
    QueuePairEnded(String),
    /// A get's hits are in shared memory or were written by RDMA, and remain to be copied or
    /// verified. The results of its other keys are already set.
    Located(Box<Request>, Vec<CopyBlock>),
}

pub(crate) struct Connection {
    pub node: u64,
    /// The index of this connection among the slots of its node.
    pub place: usize,
    pub transport: TransportKind,
    stream: Stream,
    sender: Sender,
    receiver: Receiver,
    low_water: LowWater,
    cluster: [u8; 16],
    welcome: Option<Welcome>,
    /// The requests that have been sent but not fully answered.
    requests: Vec<Request>,
    /// The requests that have not been sent yet.
    waiting: VecDeque<Request>,
    number: u32,
    bound: Numbered<u32, u64>,
    tenant_generation: u64,
    pub opened_at: Instant,
    /// The node's TCP address for this connection.
    pub address: Option<SocketAddr>,
    /// Whether this connection is a fallback, because its node has an address in a nearer subnet.
    pub is_standby: bool,
    views: Views,
    offers: Offers,
    queue_pair: Option<QueuePair>,
    pub rdma_backoff: Backoff,
    rdma_only: bool,
    /// The bytes that the puts in flight are charged against the node's grant limit.
    granted_bytes: u64,
    /// The total payload of the sent and the waiting requests.
    pub outstanding_bytes: u64,
    drain_meter: DrainMeter,
    pub readable: bool,
    pub writable: bool,
    /// Whether the node has closed its side. Data that it sent earlier may still be unread.
    pub hung_up: bool,
    /// Whether the connection is in the pool's `ready` queue.
    pub queued: bool,
    pub received_at: Option<Instant>,
    pub bytes_received: u64,
    /// The newest map epoch that the node has reported.
    pub epoch_seen: u64,
}

impl Connection {
    /// Creates a connection on a stream that may still be connecting, and queues the `Hello`.
    pub(crate) fn new(
        stream: Stream,
        identity: &ConnectionIdentity,
        place: usize,
        tenant: &Credential,
        now: Instant,
    ) -> Self {
        let mut sender = Sender::default();
        let mut body = Vec::new();
        Hello {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            features: identity.features | FEATURE_STAMPS | FEATURE_FLASH | FEATURE_RETENTIONS,
            cluster: identity.cluster,
            node: identity.node,
            client: identity.client,
            transport: identity.transport,
            ticket: tenant.ticket,
        }
        .encode(&mut body);
        Header::new(Kind::Hello, 0).encode(&body, sender.frames());
        Self {
            node: identity.node,
            place,
            transport: identity.transport,
            stream,
            sender,
            receiver: Receiver::new(),
            low_water: LowWater::default(),
            cluster: identity.cluster,
            welcome: None,
            requests: Vec::new(),
            waiting: VecDeque::new(),
            number: 0,
            bound: Numbered::default(),
            tenant_generation: tenant.generation,
            opened_at: now,
            address: None,
            is_standby: false,
            views: Views::default(),
            offers: Offers::default(),
            queue_pair: None,
            rdma_backoff: Backoff::default(),
            rdma_only: identity.rdma_only,
            granted_bytes: 0,
            outstanding_bytes: 0,
            drain_meter: DrainMeter::default(),
            readable: false,
            writable: true,
            hung_up: false,
            queued: false,
            received_at: None,
            bytes_received: 0,
            epoch_seen: 0,
        }
    }

    pub(crate) fn ready(&self) -> bool {
        self.welcome.is_some()
    }

    pub(crate) fn node_supports(&self, feature: u64) -> bool {
        (self.welcome.as_ref()).is_some_and(|it| it.features & feature != 0)
    }

    /// Returns the number of requests that are waiting or not fully answered.
    pub(crate) fn load(&self) -> usize {
        self.requests.len() + self.waiting.len() + usize::from(self.receiver.arriving().is_some())
    }

    pub(crate) fn views(&self) -> usize {
        self.views.len()
    }

    /// Moves waiting requests to the outbound queue. A request on GPU memory is appended to
    /// `stranded` instead if no queue pair can carry it.
    pub(crate) fn pump(&mut self, context: &ConnectionContext<'_>, stranded: &mut Vec<Request>) {
        let Some(welcome) = &self.welcome else {
            return;
        };
        let requests_max = welcome.requests_max.min(REQUESTS_IN_FLIGHT_MAX) as usize;
        let usable = requests_max.saturating_sub(RESERVED_REQUESTS).max(1);
        let grant_bytes_max = welcome.grant_bytes_max;
        if self.tenant_generation != context.tenant.generation {
            self.tenant_generation = context.tenant.generation;
            self.bind(0, context.tenant, context);
        }
        while let Some(front) = self.waiting.front() {
            let grants = matches!(front.kind, RequestKind::Put);
            let charged_bytes = front.charged_bytes();
            if self.requests.len() >= usable
                || (grants
                    && self.granted_bytes > 0
                    && self.granted_bytes + charged_bytes > grant_bytes_max)
                || self.holds_back(front)
                || self.awaits_bounce(context)
            {
                return;
            }
            let front = &self.waiting[0];
            let offered = grants && self.wants_offer(front);
            let by_rdma = self.uses_rdma(front);
            if self.rdma_only && front.segments.is_some() && !self.has_queue_pair() {
                return;
            }
            self.bind_first(context);
            if (by_rdma && !self.prepare_rdma(context))
                || (offered && !by_rdma && !self.offer_regions(context))
            {
                return;
            }
            let Some(request) = self.waiting.pop_front() else {
                return;
            };
            if !by_rdma {
                self.register_for(&request);
            }
            if request.is_on_device() && !(by_rdma && self.is_offered(&request)) {
                self.outstanding_bytes -= request.payload_bytes();
                stranded.push(request);
                continue;
            }
            self.granted_bytes += charged_bytes;
            self.start(request, by_rdma, context);
        }
    }

    fn start(&mut self, mut request: Request, by_rdma: bool, context: &ConnectionContext<'_>) {
        // Send the epoch of the map that chose this node, so that the node can detect whether a
        // newer map has reassigned the key.
        let epoch = match request.operation {
            0 => context.epoch,
            _ => request.map_epoch,
        };
        let left = request.deadline.saturating_duration_since(context.now);
        let deadline_ms = (left.as_millis() as u64).clamp(1, u64::from(DEADLINE_MS_MAX)) as u32;
        request.sent_at = Some(context.now);
        let mut body = Vec::with_capacity(16 + request.ids.len() * 28);
        if by_rdma && self.is_offered(&request) {
            let region = |region: &Region| (self.offers.number(region.number()), 0);
            let kind = request.encode_pieces(region, &mut body);
            request.stage = PutStage::Sent;
            let header = self.header(&mut request, kind, deadline_ms, epoch);
            return self.send_message(request, &header, &body);
        }
        request.bounce = None;
        let kind = match request.kind {
            RequestKind::Put if self.is_offered(&request) && self.wants_offer(&request) => {
                let region = |region: &Region| {
                    let begin = region.file().map_or(0, |(_, begin)| begin);
                    (self.offers.number(region.number()), begin)
                };
                request.encode_pieces(region, &mut body)
            }
            RequestKind::Put => {
                request.encode_put(&mut body);
                Kind::Put
            }
            _ => request.encode_keys(self.node_supports(FEATURE_RETENTIONS), &mut body),
        };
        if kind == Kind::PutOffered {
            request.stage = PutStage::Sent;
        }
        let header = self.header(&mut request, kind, deadline_ms, epoch);
        header.encode(&body, self.sender.frames());
        self.requests.push(request);
    }

    /// Gives a request its number, and returns the header of its frame.
    fn header(
        &mut self,
        request: &mut Request,
        kind: Kind,
        deadline_ms: u32,
        epoch: u64,
    ) -> Header {
        request.number = self.next_number();
        Header {
            deadline_ms,
            epoch,
            ..Header::new(kind, request.number)
        }
    }

    /// Sends a control request on the stream, ahead of the waiting requests. No operation waits for
    /// it, so its `deadline` is the current time.
    fn send_control(&mut self, mut request: Request, kind: Kind, body: &[u8], epoch: u64) {
        request.sent_at = Some(request.deadline);
        let header = self.header(&mut request, kind, DEADLINE_MS_MAX, epoch);
        header.encode(body, self.sender.frames());
        self.requests.push(request);
    }

    fn next_number(&mut self) -> u32 {
        loop {
            self.number = self.number.wrapping_add(1);
            let number = self.number;
            if number != 0 && self.requests.iter().all(|request| request.number != number) {
                return number;
            }
        }
    }

    /// Sends until the socket would block or about `budget` bytes have been sent.
    pub(crate) fn flush(
        &mut self,
        budget: usize,
        bulk: Bulk,
    ) -> Result<Flushed, ConnectionFailure> {
        let flushed = self.sender.flush(&self.stream, budget, bulk)?;
        for number in self.sender.take_sent() {
            if let Some(request) = self.find(number) {
                request.stage = PutStage::Sent;
            }
        }
        if flushed == Flushed::Blocked {
            self.writable = false;
        }
        Ok(flushed)
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.sender.is_empty() || self.stream.has_unsent()
    }

    /// Receives at most about `budget` bytes.
    pub(crate) fn receive(
        &mut self,
        budget: usize,
        bulk: Bulk,
        now: Instant,
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        let mut left = budget;
        loop {
            let is_left = bulk.leaves(self.receiver.wanted_remaining());
            let may_read = self.readable && left > 0 && self.expects_input() && !is_left;
            let is_eager =
                |get: &&Request| bulk == Bulk::Move || get.payload_bytes() <= SMALL_BYTES_MAX;
            let next = sole_get(&self.requests).filter(is_eager);
            match self.receiver.step(&self.stream, may_read, next)? {
                Step::Frame(frame) => self.on_frame(&frame, now, events)?,
                Step::Finished(request) => self.finish(*request, Outcome::Answered, events),
                Step::Moved(bytes, more) => {
                    left = left.saturating_sub(bytes);
                    self.note_read(bytes, more, now);
                }
                Step::Idle => break,
            }
        }
        let remaining = self.receiver.payload_remaining();
        self.low_water.follow(&self.stream, remaining);
        Ok(())
    }

    fn note_read(&mut self, bytes: usize, has_more: bool, now: Instant) {
        // A hang-up is reported only once, so keep reading until end of file.
        self.readable &= has_more || self.hung_up;
        if bytes > 0 {
            self.received_at = Some(now);
            self.bytes_received += bytes as u64;
        }
    }

    /// Whether the socket is worth reading: a response is due, or the node has hung up.
    pub(crate) fn expects_input(&self) -> bool {
        self.hung_up
            || self.welcome.is_none()
            || !self.requests.is_empty()
            || self.receiver.in_the_middle()
    }

    /// Whether the connection has data to send, or a request whose response may still arrive.
    pub(crate) fn has_pending_work(&self, now: Instant) -> bool {
        let expected = |request: &Request| now < request.deadline + RESPONSE_GRACE;
        self.has_output() || self.requests.iter().chain(&self.waiting).any(expected)
    }

    fn find(&mut self, number: u32) -> Option<&mut Request> {
        self.requests
            .iter_mut()
            .find(|request| request.number == number)
    }

    fn finish(&mut self, request: Request, outcome: Outcome, events: &mut Vec<ConnectionEvent>) {
        self.settle(&request);
        events.push(ConnectionEvent::Finished(Box::new(request), outcome));
    }

    /// Subtracts a finished request from the counts of outstanding and granted bytes.
    fn settle(&mut self, request: &Request) {
        self.outstanding_bytes -= request.payload_bytes();
        let charged_bytes = request.charged_bytes();
        self.granted_bytes = self.granted_bytes.saturating_sub(charged_bytes);
    }

    /// Returns when an operation began to wait on this connection, or `None` if it is not waiting.
    pub(crate) fn asked_at(&self, operation: u64) -> Option<Instant> {
        let mut own = self.requests_of(operation);
        if !self.ready() {
            return own.next().map(|_| self.opened_at);
        }
        let now = Instant::now();
        own.map(|request| self.expected_since(request, now).0).min()
    }

    /// Whether `holds` returns true for every key that an operation awaits on this connection.
    pub(crate) fn every_key(&self, operation: u64, holds: impl Fn(u32) -> bool) -> bool {
        self.requests_of(operation)
            .all(|request| request.keys.iter().all(|key| holds(*key)))
    }

    /// Returns the requests of an operation that are not fully answered.
    pub(crate) fn requests_of(&self, operation: u64) -> impl Iterator<Item = &Request> {
        self.requests
            .iter()
            .chain(&self.waiting)
            .chain(self.receiver.arriving())
            .filter(move |request| request.operation == operation && !request.abandoned)
    }

    /// Consumes the connection, and returns the requests that operations still wait for.
    pub(crate) fn into_requests(mut self) -> Vec<Request> {
        let mut requests: Vec<Request> = self.receiver.divert().into_iter().collect();
        requests.append(&mut self.requests);
        requests.extend(self.waiting);
        requests.retain(|request| !request.abandoned && request.operation != 0);
        requests
    }
}

/// Returns the only outstanding request if it is a streamed get, whose response must come next.
fn sole_get(requests: &[Request]) -> Option<&Request> {
    match requests {
        [only] if only.kind == RequestKind::Get && !only.abandoned && only.pair == 0 => Some(only),
        _ => None,
    }
}
