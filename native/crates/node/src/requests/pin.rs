use std::sync::Arc;

use holdfast_engine::PinTerms;
use holdfast_tiers::Fetched;
use holdfast_wire::{BlockId, KeyStatus, PinRequest, Rights};

use super::blocks::{answer_statuses, done};
use crate::admission::budget::{Charge, charge_of};
use crate::connection::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::flash_reads::FlashReads;
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;

/// The maximum duration of a pin, in milliseconds. Longer requests are shortened to it.
const PIN_MS_MAX: u32 = 3_600_000;

/// Pins blocks in memory for a KV lease (`holder`), or releases them if the duration is 0. Blocks
/// that are only on flash are read first. A block beyond the tenant's pin limit gets `Miss`.
pub(crate) fn pin(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let PinRequest { keys, holder } = PinRequest::decode(request.body)?;
    session.space(context.shared, keys.space, Rights::PUT)?;
    let now_ms = context.now_ms();
    let until = match keys.argument {
        0 => 0,
        duration_ms => now_ms + u64::from(duration_ms.min(PIN_MS_MAX)),
    };
    let terms = PinTerms { holder, until };
    let mut found = vec![false; keys.ids.len()];
    let engine = &context.shared.engine;
    let mut cold = engine.pin(keys.space, keys.ids, terms, now_ms, &mut found);
    let mut charge = Charge::none(&session.reads, &session.tenant.reads);
    let charged_bytes = cold
        .first()
        .map_or(0, |cold| charge_of(cold.block_bytes().into()));
    cold.truncate(charge.take(charged_bytes, cold.len()));
    if cold.is_empty() {
        let statuses = found.into_iter().map(done);
        answer_statuses(exchange, request.info, statuses, context.epoch());
        return Ok(());
    }
    session.note_flash_reads(keys.space, &cold, context);
    exchange.parked.push(Box::new(ColdPin {
        flash_reads: FlashReads::begin(&cold, charge, context),
        space: keys.space,
        ids: keys.ids.to_vec(),
        terms,
        info: request.info,
    }));
    Ok(())
}

struct ColdPin {
    flash_reads: Arc<FlashReads>,
    space: u32,
    ids: Vec<BlockId>,
    terms: PinTerms,
    info: RequestInfo,
}

impl Parked for ColdPin {
    fn info(&self) -> RequestInfo {
        self.info
    }

    fn is_ready(&self) -> bool {
        self.flash_reads.is_complete()
    }

    fn answer(self: Box<Self>, exchange: &mut Exchange, _: &Session, context: &mut Context<'_>) {
        let (arrived, _charge) = self.flash_reads.take(0, 0);
        let mut found = vec![false; self.ids.len()];
        let (now_ms, memory) = (context.now_ms(), context.shared.engine.memory());
        memory.pin_for(self.space, &self.ids, self.terms, now_ms, &mut found);
        let statuses: Vec<KeyStatus> = found.into_iter().map(done).collect();
        answer_statuses(exchange, self.info, statuses.into_iter(), context.epoch());
        memory.release_batch(
            arrived
                .into_iter()
                .filter_map(|(_, fetched)| match fetched {
                    Fetched::Block(block) => Some(block),
                    _ => None,
                }),
        );
    }
}
