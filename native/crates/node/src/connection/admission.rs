//! Starts a request at once, defers it until its tenant's limits allow it, or refuses it as busy.

use holdfast_qos::{Flow, Priority};
use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{AnswerStatus, Header, Kind};

use super::{Connection, Phase};
use crate::admission::budget::Charge;
use crate::admission::caller::Denied;
use crate::admission::cost::Cost;
use crate::admission::tenant_qos::{Admission, Reservation, TenantQos};
use crate::connection::context::{Context, note_denial};
use crate::connection::end::End;
use crate::connection::exchange::{Failure, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;
use crate::metrics::counters::Counters;
use crate::requests;
use crate::server::shared::Shared;

/// The longest interval between checks of a deferred request, whose tenant's rates may change.
const RECHECK_US_MAX: u64 = 50_000;
/// All connections that are not authenticated share one flow.
const UNAUTHENTICATED: Flow = Flow {
    id: u32::MAX,
    weight: 1,
};

/// A request that waits for its tenant's rate limits. It pins no blocks meanwhile.
struct DeferredRequest {
    header: Header,
    body: Vec<u8>,
    info: RequestInfo,
    cost: Cost,
    reservation: Reservation,
    check_at_us: u64,
    _memory: Charge,
}

/// The deferred requests of one connection, in the order of arrival.
#[derive(Default)]
pub(super) struct Deferred {
    requests: Vec<DeferredRequest>,
    /// The earliest `check_at_us` among them.
    check_at_us: Option<u64>,
}

impl Deferred {
    fn push(&mut self, request: DeferredRequest) {
        let at_us = request.check_at_us;
        self.check_at_us = Some(self.check_at_us.map_or(at_us, |old_us| old_us.min(at_us)));
        self.requests.push(request);
    }
}

impl Connection {
    pub(crate) fn tenant_qos(&self) -> Option<&TenantQos> {
        match &self.phase {
            Phase::Open(session) => Some(&session.qos),
            _ => None,
        }
    }

    /// Returns the flow and priority of the connection's next turn. An idle connection is urgent,
    /// because its next turn reads a new request that may be sensitive to latency.
    pub(crate) fn class(&self) -> (Flow, Priority) {
        let flow = self.tenant_qos().map_or(UNAUTHENTICATED, TenantQos::flow);
        match self.requests_in_flight {
            0 => (flow, Priority::Urgent),
            _ => (flow, Priority::Bulk),
        }
    }

    /// Returns when this connection must next be scheduled to check the requests that wait for
    /// their tenant's rate limits, in monotonic microseconds. `None` if no request waits.
    pub(crate) fn deferred_until_us(&self) -> Option<u64> {
        self.deferred.check_at_us
    }

    /// Handles a new request of an open connection.
    pub(super) fn admit(
        &mut self,
        request: &Request<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), End> {
        let Phase::Open(session) = &self.phase else {
            return Ok(());
        };
        let (cost, now_us) = (cost_of(request, session), context.now_us);
        context.work.requests += 1;
        context.work.has_small_request |= cost.is_small() && !session.is_node();
        let wait_us_max = context.wait_us_max(&request.info);
        let (reservation, wait_us) = match session.qos.admit(cost, wait_us_max, now_us) {
            Admission::Start => return self.start(request, cost, context),
            Admission::Wait(reservation, wait_us) => (reservation, wait_us),
            Admission::Refuse(limit) => {
                let text = format!("the tenant has reached its {limit} limit; retry later");
                self.shed(request.info, cost, text, context);
                return Ok(());
            }
        };
        let mut memory = Charge::none(&session.deferred, &session.tenant.deferred);
        if memory.take(request.body.len() as u64, 1) == 0 {
            session.qos.cancel(cost);
            let text = "too many requests wait for the tenant's limits; retry later";
            self.shed(request.info, cost, text, context);
            return Ok(());
        }
        session.qos.counters.throttled.add(1);
        self.deferred.push(DeferredRequest {
            header: *request.header,
            body: request.body.to_vec(),
            info: request.info,
            cost,
            reservation,
            check_at_us: now_us + wait_us.min(RECHECK_US_MAX),
            _memory: memory,
        });
        Ok(())
    }

    /// Starts the deferred requests that are due, and refuses those that can no longer be on time.
    pub(super) fn resume_deferred(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let now_us = context.now_us;
        if self.deferred.check_at_us.is_none_or(|at_us| now_us < at_us) {
            return Ok(());
        }
        for mut waiting in std::mem::take(&mut self.deferred).requests {
            let Some(qos) = self.tenant_qos() else {
                break;
            };
            if now_us < waiting.check_at_us {
                self.deferred.push(waiting);
                continue;
            }
            let (info, wait_us) = (waiting.info, qos.wait_us(waiting.reservation, now_us));
            let latest_us = info.started_us + context.wait_us_max(&info);
            if context.now_ms() >= info.expires_ms || (wait_us > 0 && now_us > latest_us) {
                qos.cancel(waiting.cost);
                let text = "the tenant's limits did not admit the request in time; retry later";
                self.shed(info, waiting.cost, text, context);
            } else if wait_us > 0 {
                waiting.check_at_us = now_us + wait_us.min(RECHECK_US_MAX);
                self.deferred.push(waiting);
            } else {
                let (header, body) = (&waiting.header, waiting.body.as_slice());
                self.start(&Request { header, body, info }, waiting.cost, context)?;
            }
        }
        Ok(())
    }

    /// Updates the counters after the final response to a request has been sent.
    pub(super) fn note_answered(
        &mut self,
        info: &RequestInfo,
        shared: &Shared,
        counters: &Counters,
    ) {
        self.requests_in_flight = self.requests_in_flight.saturating_sub(1);
        let elapsed_us = shared.clock.monotonic_us() - info.started_us;
        counters.latency(info.kind, elapsed_us);
        if let Some(qos) = self.tenant_qos() {
            qos.counters.add_response(info.kind, elapsed_us);
        }
    }

    /// Drops the deferred requests that `is_over` selects, without a response.
    pub(super) fn drop_deferred(&mut self, is_over: impl Fn(&RequestInfo) -> bool) {
        for waiting in std::mem::take(&mut self.deferred).requests {
            if !is_over(&waiting.info) {
                self.deferred.push(waiting);
            } else if let Some(qos) = self.tenant_qos() {
                qos.cancel(waiting.cost);
            }
        }
    }

    /// Starts a request whose cost is paid, unless it would wait too long behind earlier ones.
    fn start(
        &mut self,
        request: &Request<'_>,
        cost: Cost,
        context: &mut Context<'_>,
    ) -> Result<(), End> {
        if let Phase::Open(session) = &mut self.phase
            && cost.bytes > 0
        {
            let (levels, wait_us_max) = (session.levels(), context.wait_us_max(&request.info));
            let backlog = &mut session.backlog;
            let arrival = (&request.info, cost.bytes);
            if !backlog.admits(levels, arrival, wait_us_max, context.now_us) {
                session.qos.cancel(cost);
                let text = "the node is overloaded and cannot meet the deadline; retry later";
                self.shed(request.info, cost, text, context);
                return Ok(());
            }
        }
        context.work.keys += cost.keys;
        context.payload_bytes = 0;
        let result = self.dispatch(request, context);
        if let Phase::Open(session) = &mut self.phase
            && cost.bytes > 0
        {
            let (levels, bytes) = (session.levels(), context.payload_bytes);
            session.backlog.note_started(levels);
            session.qos.refund_unmoved(cost.bytes.saturating_sub(bytes));
            session.qos.counters.add_payload(request.info.kind, bytes);
        }
        match result {
            Ok(()) => Ok(()),
            Err(Failure::Refused(denied)) => {
                if let Phase::Open(session) = &self.phase {
                    let (caller, kind) = (Some(session.caller), request.info.kind);
                    note_denial(context, &self.stream, caller, kind, &denied);
                }
                self.exchange.refuse(request.info, &denied, context);
                Ok(())
            }
            Err(Failure::Malformed(denied)) => Err(denied.into()),
        }
    }

    fn dispatch(
        &mut self,
        request: &Request<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), Failure> {
        if context.shared.is_stopping() {
            let text = "the node is shutting down";
            return Err(Denied::new(AnswerStatus::Unavailable, text).into());
        }
        if request.header.kind == Kind::Connect {
            return self.connect(request, context);
        }
        let Phase::Open(session) = &mut self.phase else {
            return Ok(());
        };
        let descriptor = || self.incoming.take_descriptor();
        requests::dispatch(&mut self.exchange, session, request, context, descriptor)
    }

    fn shed(
        &mut self,
        info: RequestInfo,
        cost: Cost,
        text: impl Into<String>,
        context: &Context<'_>,
    ) {
        context.counters.keys_busy.add(cost.keys);
        let denied = Denied::new(AnswerStatus::Busy, text);
        self.exchange.send_refusal(info, &denied, context);
    }
}

/// Reads the cost without decoding the request. Every body with keys starts with three 32-bit
/// fields: the space, an argument and the key count. The handler rejects malformed bodies.
fn cost_of(request: &Request<'_>, session: &Session) -> Cost {
    let moves_blocks = match request.header.kind {
        Kind::Get | Kind::GetOffered | Kind::Put | Kind::PutOffered => true,
        Kind::Exists | Kind::Delete | Kind::Pin | Kind::Retentions | Kind::Stat => false,
        _ => return Cost::default(),
    };
    let [space, _, keys, ..] = request.body.as_chunks::<4>().0 else {
        return Cost::default();
    };
    let keys = u64::from(u32::from_le_bytes(*keys).min(KEYS_PER_REQUEST_MAX));
    let block_bytes = match moves_blocks {
        true => session.block_bytes(u32::from_le_bytes(*space)),
        false => 0,
    };
    Cost {
        keys,
        bytes: keys * u64::from(block_bytes),
    }
}
