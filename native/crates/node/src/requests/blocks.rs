use holdfast_wire::{KeyStatus, PutDone};

use crate::connection::exchange::Exchange;
use crate::connection::outgoing::{RequestInfo, answer_kind};

/// Responds with one status per key, and with the map epoch that decided them.
pub(crate) fn answer_statuses(
    exchange: &mut Exchange,
    info: RequestInfo,
    statuses: impl Iterator<Item = KeyStatus>,
    epoch: u64,
) {
    let mut body = exchange.outgoing.buffer();
    for status in statuses {
        PutDone::push(&mut body, status);
    }
    exchange.answer_as(answer_kind(info.kind), info, &body, epoch);
    exchange.outgoing.recycle(body);
}

/// `Hit` for what was done, `Miss` for what was not there.
pub(super) fn done(found: bool) -> KeyStatus {
    if found {
        KeyStatus::Hit
    } else {
        KeyStatus::Miss
    }
}
