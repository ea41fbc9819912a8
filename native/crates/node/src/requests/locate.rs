use holdfast_engine::BlockLocation;
use holdfast_wire::{
    Header, KeyStatus, KeysRequest, Kind, LocatedAnswer, LocatedBlock, ViewAnnounce,
};

use super::gather::{Entry, Gathered, absent, gather};
use crate::admission::budget::Charge;
use crate::admission::caller::Caller;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;
use crate::metrics::cache_use::BlockUse;

/// Responds with the blocks' locations in shared memory, after announcing any new views.
pub(super) fn locate(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    keys: &KeysRequest<'_>,
    context: &mut Context<'_>,
) {
    let mut locations = std::mem::take(&mut context.scratch.locations);
    let engine = &context.shared.engine;
    let mut cold = engine.locate(keys.space, keys.ids, context.now_ms(), &mut locations);
    let gathered = (!cold.is_empty()).then(|| gather(session, request.header, keys, context));
    if let Some(gathered) = gathered.filter(Gathered::is_waiting) {
        let info = request.info;
        gathered.park(
            exchange,
            info,
            context,
            move |exchange, session, entries, charge, context| {
                answer_fetched(exchange, session, info, (entries, charge), context);
            },
        );
    } else {
        if cold.is_empty() {
            // `gather` did not run, so the hits are not counted yet.
            let hits = keys.ids.iter().zip(&locations).filter(|it| it.1.is_some());
            session.note_use(keys.space, (BlockUse::Read, hits.map(|it| it.0)), context);
        } else {
            // No flash read fits the budget, or the blocks have arrived meanwhile. Locate again.
            cold = engine.locate(keys.space, keys.ids, context.now_ms(), &mut locations);
        }
        let hits = locations.iter().flatten().count() as u64;
        context.payload_bytes = hits * u64::from(session.block_bytes(keys.space));
        let mut busy = cold.iter().map(|cold| cold.key).peekable();
        let copies = session.copies(keys.space);
        let found = (0..).zip(keys.ids.iter().zip(locations.drain(..)));
        let found = found.map(|(key, (id, location))| {
            let is_busy = busy.next_if_eq(&key).is_some();
            location.ok_or_else(|| {
                if is_busy {
                    KeyStatus::Busy
                } else {
                    absent(id, copies, request.header, context)
                }
            })
        });
        let found: Vec<_> = found.collect();
        answer(exchange, session, request.info, found, context);
    }
    locations.clear();
    context.scratch.locations = locations;
}

/// Responds to a get that has waited for flash, and pins its blocks while the caller copies them.
fn answer_fetched(
    exchange: &mut Exchange,
    session: &Session,
    info: RequestInfo,
    (entries, charge): (Vec<Entry>, Charge),
    context: &mut Context<'_>,
) {
    let read_pins = &mut exchange.read_pins;
    read_pins.make_room(session, charge.bytes(), context);
    let charge = charge.moved_to(&session.pins, &session.tenant.pins);
    if entries.iter().any(Entry::is_outside_arena) {
        return super::get::answer(exchange, info, entries, charge, context);
    }
    let mut blocks = Vec::with_capacity(entries.len());
    let mut found = Vec::with_capacity(entries.len());
    for entry in entries {
        found.push(match entry {
            Entry::Block(block) => {
                let location = block.location();
                blocks.push(block);
                Ok(location)
            }
            Entry::None(status) => Err(status),
            Entry::Awaited => Err(KeyStatus::Miss),
        });
    }
    answer(exchange, session, info, found, context);
    exchange.read_pins.keep(blocks, charge, context.now_ms());
}

fn answer(
    exchange: &mut Exchange,
    session: &Session,
    info: RequestInfo,
    found: Vec<Result<BlockLocation, KeyStatus>>,
    context: &Context<'_>,
) {
    let mut body = exchange.outgoing.buffer();
    for found in found {
        let block = match found {
            Ok(location) if announce(exchange, session, &location, context) => LocatedBlock {
                status: KeyStatus::Hit,
                crc: location.crc,
                write_id: location.write_id,
                view: location.view,
                offset: location.offset,
            },
            found => LocatedBlock {
                status: found.err().unwrap_or(KeyStatus::Miss),
                crc: 0,
                write_id: 0,
                view: 0,
                offset: 0,
            },
        };
        context.counters.key_read(block.status);
        LocatedAnswer::push(&mut body, &block);
    }
    exchange.answer_as(Kind::Located, info, &body, context.epoch());
    exchange.outgoing.recycle(body);
}

/// Announces a location's view to the caller if needed. Returns false if the view is gone.
fn announce(
    exchange: &mut Exchange,
    session: &Session,
    location: &BlockLocation,
    context: &Context<'_>,
) -> bool {
    let Caller::Tenant(tenant) = session.caller else {
        return false; // Nodes do not get this transport.
    };
    let memory = context.shared.engine.memory();
    let Ok(news) = exchange.views.announce(memory, tenant, location) else {
        return false;
    };
    let Some(announcement) = news else {
        return true;
    };
    if let Some(view) = announcement.retired {
        exchange.announce_retired(view, context);
    }
    let mut body = exchange.outgoing.buffer();
    let view = ViewAnnounce {
        view: location.view,
        bytes: memory.extent_bytes(),
    };
    view.encode(&mut body);
    let mut header = Header::new(Kind::View, 0);
    header.epoch = context.epoch();
    exchange
        .outgoing
        .push_descriptor(&header, &body, announcement.descriptor);
    exchange.outgoing.recycle(body);
    true
}
