use holdfast_wire::AnswerStatus;
use holdfast_wire::limits::HELLO_DEADLINE_MS;

use super::{Connection, Phase, Turn};
use crate::NodeConfig;
use crate::admission::caller::{Caller, Denied};
use crate::connection::context::Context;
use crate::connection::end::End;

/// How long a request may overrun its deadline before its connection is closed, in milliseconds.
const GRACE_MS: u64 = 250;
/// The grace period for RDMA transfers. It is long because the NIC detects a dead peer itself.
const RDMA_GRACE_MS: u64 = 5_000;
/// How long a put that was granted before a revocation may take to deliver its payload.
const REVOKED_PUT_US: u64 = 1_000_000;
/// How often a connection checks whether extents that its client has mapped were reassigned.
const VIEWS_CHECK_MS: u64 = 1000;

impl Connection {
    /// Enforces all deadlines of this connection.
    pub(crate) fn tick(&mut self, context: &mut Context<'_>) -> Turn {
        match self.check_deadlines(context) {
            Ok(()) => self.next_turn(context),
            Err(end) => self.end(end, context),
        }
    }

    /// Returns the time until which this connection needs no deadline checks, or `None` if busy.
    pub(crate) fn may_rest_until_ms(&self, config: &NodeConfig) -> Option<u64> {
        let has_work = self.is_queued || self.is_busy() || !self.exchange.outgoing.is_empty();
        if has_work || self.next_look_ms().is_some() {
            return None;
        }
        let idle_until_ms = self.active_ms + u64::from(config.idle_deadline_ms);
        Some(match self.exchange.views.is_empty() {
            true => idle_until_ms,
            false => idle_until_ms.min(self.views_checked_ms + VIEWS_CHECK_MS),
        })
    }

    fn check_deadlines(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let now_ms = context.now_ms();
        match self.phase {
            Phase::Handshake(until_ms) if now_ms >= until_ms => {
                let text = format!("no hello was received within {HELLO_DEADLINE_MS} ms");
                return Err(Denied::new(AnswerStatus::DeadlineExceeded, text).into());
            }
            Phase::Closing(until_ms) if now_ms >= until_ms => return Err(End::Gone),
            Phase::Handshake(_) | Phase::Closing(_) => return Ok(()),
            Phase::Open(_) => {}
        }
        self.answer_parked(context);
        self.exchange.read_pins.release_expired(now_ms, context);
        self.check_rdma(now_ms);
        self.check_readers(now_ms, context)?;
        self.check_writers(now_ms, context)?;
        self.retire_views(now_ms, context);
        let idle = self.requests_in_flight == 0 && self.exchange.outgoing.is_empty();
        if idle && context.shared.is_stopping() {
            return Err(Denied::new(AnswerStatus::Unavailable, "the node is shutting down").into());
        }
        let idle_ms_max = u64::from(context.shared.config.idle_deadline_ms);
        if idle && now_ms.saturating_sub(self.active_ms) >= idle_ms_max {
            context.counters.idle_closed.add(1);
            let text = format!("the connection was idle for {idle_ms_max} ms");
            return Err(Denied::new(AnswerStatus::Unavailable, text).into());
        }
        Ok(())
    }

    /// Fails the queue pair if a transfer is overdue. The next turn then closes it.
    fn check_rdma(&mut self, now_ms: u64) {
        if let Some(rdma) = &mut self.exchange.rdma
            && let Some(expires_ms) = rdma.first_expires_ms()
            && now_ms >= expires_ms.saturating_add(RDMA_GRACE_MS)
        {
            rdma.fail("an RDMA transfer did not complete before its request's deadline".to_owned());
        }
    }

    /// Replaces overdue, unsent responses with a deadline error, and disconnects a peer that does
    /// not read. A peer whose socket is writable stays connected, because the delay is then caused
    /// by this node's disk or machine.
    fn check_readers(&mut self, now_ms: u64, context: &Context<'_>) -> Result<(), End> {
        let overdue = |expires_ms: u64| now_ms >= expires_ms.saturating_add(GRACE_MS);
        // Blocks that were sent by reference stay pinned until the peer has acknowledged them.
        let is_pinning = self.is_still_sending()
            && self
                .exchange
                .outgoing
                .referenced_expires_ms()
                .is_some_and(overdue);
        let outgoing = &mut self.exchange.outgoing;
        if is_pinning || !self.writable && outgoing.first_expires_ms().is_some_and(overdue) {
            context.counters.readers_cut.add(1);
            return Err(End::SlowReader);
        }
        let expired = outgoing.expire(now_ms, context.shared.route().epoch());
        context.counters.requests_expired.add(expired as u64);
        Ok(())
    }

    /// Disconnects a peer whose put payload is overdue or has outlasted a revocation, and fails
    /// overdue shared-memory copies.
    fn check_writers(&mut self, now_ms: u64, context: &Context<'_>) -> Result<(), End> {
        let waiting = self.exchange.grants.values().chain(&self.receiving);
        for grant in waiting {
            if let Phase::Open(session) = &self.phase
                && context.now_us >= grant.put.info.started_us + REVOKED_PUT_US
            {
                session.check_holders(context.shared, grant.put.space)?;
            }
            if now_ms >= grant.put.info.expires_ms.saturating_add(GRACE_MS) {
                context.counters.writers_cut.add(1);
                let text = format!(
                    "the payload of request {} did not arrive before its deadline",
                    grant.put.info.request
                );
                return Err(Denied::new(AnswerStatus::DeadlineExceeded, text).into());
            }
        }
        for _ in 0..self.exchange.copies.len() {
            let Some(copy) = self.exchange.copies.pop_front() else {
                break;
            };
            if now_ms < copy.put.info.expires_ms {
                self.exchange.copies.push_back(copy);
                continue;
            }
            let text = "the put's deadline passed before its blocks were copied";
            let denied = Denied::new(AnswerStatus::DeadlineExceeded, text);
            self.exchange.refuse(copy.put.info, &denied, context);
        }
        Ok(())
    }

    fn retire_views(&mut self, now_ms: u64, context: &Context<'_>) {
        if now_ms < self.views_checked_ms + VIEWS_CHECK_MS {
            return;
        }
        self.views_checked_ms = now_ms;
        if let Phase::Open(session) = &self.phase
            && let Caller::Tenant(tenant) = session.caller
        {
            let retired = self
                .exchange
                .views
                .retire(context.shared.engine.memory(), tenant);
            for view in retired {
                self.exchange.announce_retired(view, context);
            }
        }
    }
}

impl Connection {
    /// Returns when the next parked request or read pin expires, in monotonic milliseconds.
    pub(crate) fn next_look_ms(&self) -> Option<u64> {
        self.exchange().parked_until_ms()
    }
}
