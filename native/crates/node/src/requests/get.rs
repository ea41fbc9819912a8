use holdfast_wire::{BlockAnswer, GET_CHECKED, GetAnswer, Header, KeyStatus, KeysRequest, Kind};

use super::gather::{Entry, gather};
use super::locate::locate;
use super::report::drop_damaged;
use crate::admission::budget::Charge;
use crate::admission::caller::Caller;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;

/// Responds with the blocks as payload or, over shared memory, with their locations. Blocks that
/// are only on flash are read into the arena first, while later requests proceed.
pub(crate) fn get(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let keys = KeysRequest::decode(request.body)?;
    session.check_readable(context.shared, keys.space)?;
    if session.maps_extents {
        locate(exchange, session, request, &keys, context);
        return Ok(());
    }
    if keys.argument == GET_CHECKED && matches!(session.caller, Caller::Node(_)) {
        drop_damaged(&keys, context);
    }
    let gathered = gather(session, request.header, &keys, context);
    if gathered.is_waiting() {
        let info = request.info;
        gathered.park(
            exchange,
            info,
            context,
            move |exchange, session, entries, charge, context| {
                let charge = charge.moved_to(&session.pins, &session.tenant.pins);
                answer(exchange, info, entries, charge, context);
            },
        );
    } else {
        let (entries, charge) = (gathered.entries, gathered.charge);
        answer(exchange, request.info, entries, charge, context);
    }
    Ok(())
}

/// Responds with the blocks as payload on the connection's socket.
pub(super) fn answer(
    exchange: &mut Exchange,
    info: RequestInfo,
    entries: Vec<Entry>,
    charge: Charge,
    context: &Context<'_>,
) {
    let mut body = exchange.outgoing.buffer();
    let mut blocks = Vec::with_capacity(entries.len());
    for entry in entries {
        let (status, crc, write_id) = match entry {
            Entry::Block(block) => {
                let (crc, write_id) = (block.crc(), block.write_id());
                blocks.push(block);
                (KeyStatus::Hit, crc, write_id)
            }
            Entry::None(status) => (status, 0, 0),
            Entry::Awaited => (KeyStatus::Miss, 0, 0),
        };
        context.counters.key_read(status);
        let answer = BlockAnswer {
            status,
            crc,
            write_id,
        };
        GetAnswer::push(&mut body, &answer);
    }
    let mut header = Header::new(Kind::GetAnswer, info.request);
    header.payload_bytes = blocks.iter().map(|block| block.block_bytes() as u64).sum();
    header.epoch = context.epoch();
    let outgoing = &mut exchange.outgoing;
    outgoing.push_blocks(&header, &body, blocks, charge, info);
    outgoing.recycle(body);
}
