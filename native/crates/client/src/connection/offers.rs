//! Registers the caller's regions with a node, so that the node can access them directly.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use holdfast_wire::limits::{DEADLINE_MS_MAX, PIECES_PER_REQUEST_MAX, REGIONS_PER_CONNECTION_MAX};
use holdfast_wire::{Kind, RdmaRegion, RegionOffer, TransportKind};

use super::{Connection, ConnectionContext};
use crate::ops::request::{Request, RequestKind};
use crate::{Region, Segments};

/// Regions of this process that the node of one connection may read.
#[derive(Default)]
pub(crate) struct Offers {
    regions: HashMap<u64, Offer>,
    number: u32,
    /// Whether the node has refused a region. Payload is then streamed instead.
    refused: bool,
}

struct Offer {
    number: u32,
    region: Weak<Region>,
    accepted: bool,
}

impl Offers {
    /// Returns the number under which a region was offered on this connection, or 0 if it was not.
    pub(crate) fn number(&self, region: u64) -> u32 {
        self.regions.get(&region).map_or(0, |offer| offer.number)
    }

    /// Whether the node has accepted every region that `segments` uses.
    fn cover(&self, segments: &Segments) -> bool {
        let is_taken = |region: u64| self.regions.get(&region).is_some_and(|it| it.accepted);
        let mut planes = segments.planes().iter();
        planes.all(|plane| is_taken(plane.region.number()))
    }

    pub(crate) fn are_refused(&self) -> bool {
        self.refused
    }

    /// Forgets all offers, because the node no longer knows them.
    pub(crate) fn forget(&mut self) {
        self.regions.clear();
        self.refused = false;
    }

    /// Records whether the node accepted the offer with this number.
    pub(crate) fn answered(&mut self, number: u32, accepted: bool) {
        self.refused |= !accepted;
        for offer in self.regions.values_mut() {
            if offer.number == number {
                offer.accepted = accepted;
            }
        }
        self.regions
            .retain(|_, offer| accepted || offer.number != number);
    }

    /// Removes the accepted offers whose regions are closed or dropped, and returns their numbers.
    fn take_closed(&mut self) -> Vec<u32> {
        // A region that is closing stays offered until the last call has stopped using it.
        let closed = |offer: &Offer| offer.region.upgrade().is_none_or(|it| it.is_over());
        let numbers = self
            .regions
            .values()
            .filter(|offer| offer.accepted && closed(offer))
            .map(|offer| offer.number)
            .collect();
        self.regions
            .retain(|_, offer| !offer.accepted || !closed(offer));
        numbers
    }
}

impl Connection {
    /// Whether the node could read a put's payload directly. That needs the shared memory
    /// transport, file-backed regions and precomputed checksums.
    pub(super) fn wants_offer(&self, request: &Request) -> bool {
        if self.transport != TransportKind::SharedMemory || self.offers.are_refused() {
            return false;
        }
        let Some(segments) = &request.segments else {
            return false;
        };
        request.checksums.len() == request.ids.len()
            && segments.pieces() * request.ids.len() <= PIECES_PER_REQUEST_MAX as usize
            && segments.offerable()
    }

    /// Whether the node has accepted all of a request's regions. It accepts only a limited number.
    pub(super) fn is_offered(&self, request: &Request) -> bool {
        let segments = request.offered();
        segments.is_some_and(|segments| self.offers.cover(segments))
    }

    /// Offers the regions of the first waiting request. Returns false while an offer is unanswered.
    /// A region beyond the connection's limit is not offered, and the payload is streamed instead.
    pub(super) fn offer_regions(&mut self, context: &ConnectionContext<'_>) -> bool {
        let Some(segments) = self
            .waiting
            .front()
            .and_then(|request| request.offered().cloned())
        else {
            return true;
        };
        let is_known = |region: &Region| self.offers.regions.contains_key(&region.number());
        if !segments.planes().iter().all(|it| is_known(&it.region)) {
            for number in self.offers.take_closed() {
                self.send_region(RequestKind::Withdraw, number, 0, None, context);
            }
        }
        let mut answered = true;
        for plane in segments.planes() {
            match self.offers.regions.get(&plane.region.number()) {
                Some(offer) => answered &= offer.accepted,
                None => answered &= !self.offer(&plane.region, context),
            }
        }
        answered
    }

    /// Offers one region. Returns false if the connection has reached its limit of regions.
    fn offer(&mut self, region: &Arc<Region>, context: &ConnectionContext<'_>) -> bool {
        if self.offers.regions.len() >= REGIONS_PER_CONNECTION_MAX {
            return false;
        }
        self.offers.number += 1;
        let number = self.offers.number;
        self.offers.regions.insert(
            region.number(),
            Offer {
                number,
                region: Arc::downgrade(region),
                accepted: false,
            },
        );
        if let Some(domain) = self.rdma_domain() {
            let mut body = Vec::new();
            RdmaRegion {
                region: number,
                key: region.remote_key(domain).unwrap_or(0),
                bytes: region.nbytes() as u64,
                address: region.address() as u64,
            }
            .encode(&mut body);
            let mut request = Request::own(RequestKind::Offer, 0, context.now);
            request.argument = number;
            self.send_control(request, Kind::Offer, &body, context.epoch);
            return true;
        }
        let begin = region.file().map_or(0, |(_, begin)| begin);
        let bytes = begin + region.nbytes() as u64;
        self.send_region(RequestKind::Offer, number, bytes, Some(region), context);
        true
    }

    fn send_region(
        &mut self,
        kind: RequestKind,
        number: u32,
        bytes: u64,
        region: Option<&Arc<Region>>,
        context: &ConnectionContext<'_>,
    ) {
        let mut body = Vec::new();
        RegionOffer {
            region: number,
            bytes,
        }
        .encode(&mut body);
        let mut request = Request::own(kind, 0, context.now);
        request.argument = number;
        let Some(region) = region else {
            return self.send_control(request, Kind::Withdraw, &body, context.epoch);
        };
        request.sent_at = Some(context.now);
        let header = self.header(&mut request, Kind::Offer, DEADLINE_MS_MAX, context.epoch);
        let mut frame = Vec::new();
        header.encode(&body, &mut frame);
        self.sender.offer(frame, Arc::clone(region));
        self.requests.push(request);
    }
}
