use holdfast_wire::{
    AnswerStatus, BlockAnswer, BlockId, GetAnswer, HEADER_BYTES, Header, KeyStatus, KeysRequest,
    Kind, OfferedGet, OfferedKey, Piece, Rights,
};

use super::gather::{Entry, gather};
use crate::admission::budget::Charge;
use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::session::Session;

/// Writes blocks to the caller's memory by RDMA, and sends the response after them.
pub(crate) fn get_offered(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let get = OfferedGet::decode(request.body)?;
    let spec = session.space(context.shared, get.space, Rights::READ)?;
    let places = Places {
        keys: get.keys,
        pieces: get.pieces,
    };
    let rdma = request
        .info
        .message
        .and_then(|message| exchange.rdma_of(message));
    let Some(rdma) = rdma else {
        let text = "a get into offered regions needs a queue pair";
        return Err(Denied::new(AnswerStatus::PermissionDenied, text).into());
    };
    let covered =
        |(_, pieces): (usize, &[Piece])| rdma.regions.cover(pieces, spec.block_bytes as usize);
    if !places.iter().all(covered) {
        let text = format!(
            "a block of {} bytes does not match its destination ranges in the offered regions",
            spec.block_bytes
        );
        return Err(Denied::new(AnswerStatus::PermissionDenied, text).into());
    }
    let ids: Vec<BlockId> = places.keys.iter().map(|key| key.id).collect();
    let keys = KeysRequest {
        space: get.space,
        argument: 0,
        ids: &ids,
    };
    let gathered = gather(session, request.header, &keys, context);
    if gathered.is_waiting() {
        let info = request.info;
        gathered.park(
            exchange,
            info,
            context,
            move |exchange, session, entries, charge, context| {
                let charge = charge.moved_to(&session.pins, &session.tenant.pins);
                answer(exchange, info, (entries, charge), &places, context);
            },
        );
    } else {
        let (entries, charge) = (gathered.entries, gathered.charge);
        answer(exchange, request.info, (entries, charge), &places, context);
    }
    Ok(())
}

/// The destinations of a get's blocks in the caller's memory.
struct Places {
    keys: Vec<OfferedKey>,
    /// The pieces of all blocks, in key order.
    pieces: Vec<Piece>,
}

impl Places {
    /// Returns each key's index in the request, and its pieces.
    fn iter(&self) -> impl Iterator<Item = (usize, &[Piece])> {
        let mut rest = self.pieces.as_slice();
        self.keys.iter().enumerate().map(move |(place, key)| {
            // The decoder has checked that the keys' piece counts add up to the total.
            let (pieces, behind) = rest.split_at(key.pieces as usize);
            rest = behind;
            (place, pieces)
        })
    }
}

fn answer(
    exchange: &mut Exchange,
    info: RequestInfo,
    (entries, charge): (Vec<Entry>, Charge),
    places: &Places,
    context: &mut Context<'_>,
) {
    let Some(message) = info.message else {
        return; // It was refused unless it came through a queue pair.
    };
    let Some(rdma) = exchange.rdma_of(message) else {
        return; // The queue pair has ended, and the request with it.
    };
    let mut body = Vec::with_capacity(entries.len() * GetAnswer::ENTRY_BYTES);
    let mut steps = Vec::with_capacity(places.pieces.len());
    let mut blocks = Vec::with_capacity(entries.len());
    for (entry, (_, pieces)) in entries.into_iter().zip(places.iter()) {
        let (status, crc, write_id) = match entry {
            // Only the arena is registered with the device.
            Entry::Block(block) if !block.is_in_arena() => (KeyStatus::Busy, 0, 0),
            // Check again, because a region may have been withdrawn during the flash read.
            Entry::Block(block) if !rdma.regions.cover(pieces, block.block_bytes()) => {
                (KeyStatus::Refused, 0, 0)
            }
            Entry::Block(block) => match context.device_contexts.key_of(rdma, block.as_ptr()) {
                Ok(key) => {
                    rdma.place((block.as_ptr().cast_mut(), key), pieces, &mut steps);
                    let (crc, write_id) = (block.crc(), block.write_id());
                    blocks.push(block);
                    (KeyStatus::Hit, crc, write_id)
                }
                Err(_) => (KeyStatus::Busy, 0, 0),
            },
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
    header.epoch = context.shared.route().epoch();
    let mut frame = Vec::with_capacity(HEADER_BYTES + body.len());
    header.encode(&body, &mut frame);
    rdma.answer_blocks(message.slot, frame, info, blocks, Some(charge), steps);
}
