//! The requests that one connection has in progress, and the calls that respond to them.

use std::collections::{HashMap, VecDeque};
use std::sync::Weak;

use holdfast_wire::{
    AnswerStatus, HEADER_BYTES, Header, KeyStatus, Kind, PutDone, Refusal, ViewAnnounce, WireError,
};

use crate::admission::budget::Charge;
use crate::admission::caller::Denied;
use crate::admission::grant::GrantedPut;
use crate::connection::context::Context;
use crate::connection::outgoing::{Message, Outgoing, RequestInfo, answer_kind};
use crate::connection::parked::Parked;
use crate::rdma::{FetchedPut, RdmaPair};
use crate::shm::offered::OfferedCopy;
use crate::shm::read_pins::ReadPins;
use crate::shm::regions::Regions;
use crate::shm::views::Views;

pub(crate) struct Request<'a> {
    pub(crate) header: &'a Header,
    pub(crate) body: &'a [u8],
    pub(crate) info: RequestInfo,
}

#[derive(Debug)]
pub(crate) enum Failure {
    /// The request is refused; the connection goes on.
    Refused(Denied),
    /// The request violates the protocol, so the connection is closed.
    Malformed(Denied),
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        Self::Refused(denied)
    }
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        Self::Malformed(Denied::new(error.status(), error.to_string()))
    }
}

/// The state of one connection's requests in progress.
#[derive(Default)]
pub(crate) struct Exchange {
    pub(crate) outgoing: Outgoing,
    /// Puts whose payload has not begun to arrive, by request.
    pub(crate) grants: HashMap<u32, GrantedPut>,
    /// Puts that are being copied out of offered memory, in the order of arrival.
    pub(crate) copies: VecDeque<OfferedCopy>,
    /// Requests that wait for another thread.
    pub(crate) parked: Vec<Box<dyn Parked>>,
    /// Pins on blocks that were loaded from flash and whose locations the caller just received.
    pub(crate) read_pins: ReadPins,
    pub(crate) regions: Regions,
    pub(crate) views: Views,
    /// The caller's queue pair, if there is one.
    pub(crate) rdma: Option<RdmaPair>,
    /// The number of `Connect` requests so far. Only the latest one may open a queue pair.
    pub(crate) connects: u64,
    /// Can be upgraded only while a thread searches for the RDMA port of a `Connect` request.
    pub(crate) searching: Weak<Charge>,
    /// Puts whose blocks have been read by RDMA and wait to be checksummed, in order.
    pub(crate) fetched: VecDeque<FetchedPut>,
}

impl Exchange {
    /// Queues the final response to a request.
    pub(crate) fn answer(&mut self, info: RequestInfo, body: &[u8], context: &Context<'_>) {
        self.answer_as(answer_kind(info.kind), info, body, context.epoch());
    }

    /// Queues the final response to a request, with an explicit frame kind and map epoch.
    pub(crate) fn answer_as(&mut self, kind: Kind, info: RequestInfo, body: &[u8], epoch: u64) {
        let mut header = Header::new(kind, info.request);
        header.epoch = epoch;
        self.respond(&header, body, info);
    }

    /// Queues a response on the transport that carried the request: the stream or the queue pair.
    fn respond(&mut self, header: &Header, body: &[u8], info: RequestInfo) {
        let Some(message) = info.message else {
            return self.outgoing.push(header, body, Some(info));
        };
        if let Some(rdma) = self.rdma_of(message) {
            let mut frame = Vec::with_capacity(HEADER_BYTES + body.len());
            header.encode(body, &mut frame);
            rdma.answer(message.slot, frame, info);
        }
    }

    /// Returns the queue pair on which `message` arrived, if it is still open.
    pub(crate) fn rdma_of(&mut self, message: Message) -> Option<&mut RdmaPair> {
        self.rdma
            .as_mut()
            .filter(|rdma| rdma.serial() == message.pair)
    }

    /// Queues a refusal of a whole request.
    pub(crate) fn refuse(&mut self, info: RequestInfo, denied: &Denied, context: &Context<'_>) {
        self.send_refusal(info, denied, context);
        match denied.status {
            AnswerStatus::DeadlineExceeded => context.counters.requests_expired.add(1),
            _ => context.counters.requests_denied.add(1),
        }
    }

    /// Queues a refusal without updating the counters.
    pub(crate) fn send_refusal(
        &mut self,
        info: RequestInfo,
        denied: &Denied,
        context: &Context<'_>,
    ) {
        let mut header = Header::new(answer_kind(info.kind), info.request);
        header.status = denied.status;
        header.epoch = context.epoch();
        let mut body = self.outgoing.buffer();
        Refusal::encode(&denied.text, &mut body);
        self.respond(&header, &body, info);
        self.outgoing.recycle(body);
    }

    /// Notifies the caller that a shared memory view is obsolete and can be unmapped.
    pub(crate) fn announce_retired(&mut self, view: u32, context: &Context<'_>) {
        let mut body = self.outgoing.buffer();
        ViewAnnounce { view, bytes: 0 }.encode(&mut body);
        let mut header = Header::new(Kind::View, 0);
        header.epoch = context.epoch();
        self.outgoing.push(&header, &body, None);
        self.outgoing.recycle(body);
    }

    /// Notifies the caller that its queue pair has been closed.
    pub(crate) fn announce_ended(&mut self, why: &str, context: &Context<'_>) {
        let mut body = self.outgoing.buffer();
        Refusal::encode(why, &mut body);
        let mut header = Header::new(Kind::QueuePairEnded, 0);
        header.epoch = context.epoch();
        self.outgoing.push(&header, &body, None);
        self.outgoing.recycle(body);
    }

    /// Drops all requests in progress and their resources, but keeps the queued responses.
    pub(crate) fn drop_requests(&mut self) {
        self.grants.clear();
        self.copies.clear();
        self.parked.clear();
        self.fetched.clear();
        self.read_pins = ReadPins::default();
        self.regions = Regions::default();
        self.views = Views::default();
    }

    /// Queues the final response to a put. `epoch` is that of the map that decided ownership.
    pub(crate) fn put_done(
        &mut self,
        info: RequestInfo,
        (statuses, epoch): (&[KeyStatus], u64),
        context: &Context<'_>,
    ) {
        context.counters.put_statuses(statuses);
        let mut body = self.outgoing.buffer();
        for status in statuses {
            PutDone::push(&mut body, *status);
        }
        self.answer_as(Kind::PutDone, info, &body, epoch);
        self.outgoing.recycle(body);
    }
}
