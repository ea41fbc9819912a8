use std::sync::Arc;

use holdfast_tiers::{Fetched, Holder, PinOrder};
use holdfast_wire::{BlockId, KeyStatus, PinRequest, RETENTIONS_RELEASE, Rights};

use super::blocks::answer_statuses;
use crate::admission::budget::{Charge, charge_of};
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::flash_reads::FlashReads;
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;

/// The maximum duration of a pin, in milliseconds. Longer requests are shortened to it.
const PIN_MS_MAX: u32 = 3_600_000;

/// Pins or retains blocks in memory, or releases them if the duration is 0. Blocks that are only on
/// flash are read first. Beyond the tenant's limit, a retention gets `Full` and a pin `Miss`.
pub(crate) fn pin(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let PinRequest { keys, holder, name } = PinRequest::decode(request.body)?;
    let (space, is_named) = (keys.space, name.is_some());
    let tenant = session.space(context.shared, space, Rights::PUT)?.tenant;
    let now_ms = context.now_ms();
    let until = match keys.argument {
        0 => 0,
        duration_ms => now_ms + u64::from(duration_ms.min(PIN_MS_MAX)),
    };
    // A client without `FEATURE_RETENTIONS` sends only a hash of the name.
    let hashed = || (holder != 0).then(|| format!("#{holder:08x}").into_bytes());
    let name = name.map(<[u8]>::to_vec).or_else(hashed);
    let holder = name.map(|name| Holder {
        tenant,
        space,
        name,
    });
    let order = PinOrder {
        space,
        holder,
        until,
    };
    let (statuses, mut cold) = context.shared.engine.pin(&order, keys.ids, now_ms);
    let mut charge = Charge::none(&session.reads, &session.tenant.reads);
    let charged_bytes = cold
        .first()
        .map_or(0, |cold| charge_of(cold.block_bytes().into()));
    cold.truncate(charge.take(charged_bytes, cold.len()));
    if cold.is_empty() {
        let statuses = as_known(statuses, is_named);
        answer_statuses(exchange, request.info, statuses, context.epoch());
        return Ok(());
    }
    session.note_flash_reads(keys.space, &cold, context);
    exchange.parked.push(Box::new(ColdPin {
        flash_reads: FlashReads::begin(&cold, charge, context),
        ids: keys.ids.to_vec(),
        order,
        is_named,
        info: request.info,
    }));
    Ok(())
}

/// A client that sends no name knows only hits and misses.
fn as_known(statuses: Vec<KeyStatus>, is_named: bool) -> impl Iterator<Item = KeyStatus> {
    statuses.into_iter().map(move |status| match status {
        KeyStatus::Full | KeyStatus::Busy if !is_named => KeyStatus::Miss,
        known => known,
    })
}

/// Responds with a page of the space's retentions, or releases one and responds with what it was.
pub(crate) fn retentions(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let PinRequest { keys, name, .. } = PinRequest::decode(request.body)?;
    let releases = keys.argument == RETENTIONS_RELEASE;
    let right = if releases { Rights::PUT } else { Rights::READ };
    let holder = Holder {
        tenant: session.space(context.shared, keys.space, right)?.tenant,
        space: keys.space,
        name: name.unwrap_or_default().to_vec(),
    };
    let (store, now_ms) = (&context.shared.engine, context.now_ms());
    let (entries, has_more) = match releases {
        true => (vec![store.release_all(&holder, now_ms)], false),
        false => store.retentions(&holder, now_ms),
    };
    let mut body = vec![u8::from(has_more)];
    entries.iter().for_each(|entry| entry.encode(&mut body));
    exchange.answer(request.info, &body, context);
    Ok(())
}

struct ColdPin {
    flash_reads: Arc<FlashReads>,
    ids: Vec<BlockId>,
    order: PinOrder,
    is_named: bool,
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
        let store = &context.shared.engine;
        let statuses = store.pin_fetched(&self.order, &self.ids, context.now_ms());
        let statuses = as_known(statuses, self.is_named);
        answer_statuses(exchange, self.info, statuses, context.epoch());
        store.memory().release_batch(arrived.into_iter().filter_map(
            |(_, fetched)| match fetched {
                Fetched::Block(block) => Some(block),
                _ => None,
            },
        ));
    }
}
