//! Requests that wait for another thread while their connection serves later ones.

use std::mem;

use crate::connection::context::Context;
use crate::connection::exchange::Exchange;
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;

/// A parked request stops waiting when only its timeout divided by this number is left, so that its
/// response arrives on time.
const ANSWER_PART: u64 = 8;
/// The upper limit on the time that is reserved for sending the response, in milliseconds.
const ANSWER_MS_MAX: u64 = 100;

/// A request that waits for another thread while its connection serves other requests.
pub(crate) trait Parked: Send {
    fn info(&self) -> RequestInfo;

    /// Whether nothing is left to wait for.
    fn is_ready(&self) -> bool;

    /// Responds with the results that are available so far.
    fn answer(
        self: Box<Self>,
        exchange: &mut Exchange,
        session: &Session,
        context: &mut Context<'_>,
    );
}

/// Returns the time at which a parked request must respond with partial results, so that the
/// response reaches the caller before the deadline. The time is in monotonic milliseconds.
fn answer_by_ms(info: &RequestInfo) -> u64 {
    let time_ms = info.expires_ms.saturating_sub(info.started_us / 1000);
    info.expires_ms - (time_ms / ANSWER_PART).min(ANSWER_MS_MAX)
}

impl Exchange {
    /// Responds to the parked requests that are ready or cannot wait any longer.
    pub(crate) fn answer_parked(&mut self, session: &Session, context: &mut Context<'_>) {
        if self.parked.is_empty() {
            return;
        }
        let now_ms = context.now_ms();
        for parked in mem::take(&mut self.parked) {
            if parked.is_ready() {
                parked.answer(self, session, context);
            } else if now_ms >= answer_by_ms(&parked.info()) {
                context.counters.requests_cut_short.add(1);
                parked.answer(self, session, context);
            } else {
                self.parked.push(parked);
            }
        }
    }

    /// Returns the earliest time at which a parked request or a read pin expires.
    pub(super) fn parked_until_ms(&self) -> Option<u64> {
        let times = self
            .parked
            .iter()
            .map(|parked| answer_by_ms(&parked.info()));
        times.chain(self.read_pins.until_ms()).min()
    }
}
