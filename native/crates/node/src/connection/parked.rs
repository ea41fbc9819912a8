//! Requests that wait for another thread while their connection serves later ones.

use std::mem;

use crate::connection::exchange::Exchange;
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;
use crate::connection::{Connection, Context};

/// Part of a request's time that is left for its answer when it has waited too long.
const ANSWER_PART: u64 = 8;
/// Most of it, milliseconds.
const ANSWER_MS_MAX: u64 = 100;

/// A request that waits for another thread while others of its connection go on.
pub(crate) trait Parked: Send {
    /// The request that it ends.
    fn info(&self) -> RequestInfo;

    /// Whether nothing is left to wait for.
    fn is_ready(&self) -> bool;

    /// Answers with what is there.
    fn answer(
        self: Box<Self>,
        exchange: &mut Exchange,
        session: &Session,
        context: &mut Context<'_>,
    );
}

/// When a request is answered with what is there by then, monotonic milliseconds: early enough for
/// the answer to reach its caller in time.
fn answer_by_ms(info: &RequestInfo) -> u64 {
    let time_ms = info.expires_ms.saturating_sub(info.started_us / 1000);
    info.expires_ms - (time_ms / ANSWER_PART).min(ANSWER_MS_MAX)
}

impl Exchange {
    /// Answers parked requests that are ready, or whose time is over.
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

    /// When the next parked request has waited long enough, monotonic milliseconds.
    fn parked_until_ms(&self) -> Option<u64> {
        let times = self
            .parked
            .iter()
            .map(|parked| answer_by_ms(&parked.info()));
        times.chain(self.read_pins.until_ms()).min()
    }
}

impl Connection {
    /// When this connection wants to look at its deadlines at the latest, monotonic milliseconds.
    pub(crate) fn next_look_ms(&self) -> Option<u64> {
        self.exchange().parked_until_ms()
    }
}
