use holdfast_engine::PutKey;
use holdfast_wire::{
    AnswerStatus, Header, KeyStatus, Kind, OfferedPut, Piece, PutGrant, PutRequest, Rights,
    TransportKind, Verdict,
};

use super::admit::admit;
use crate::admission::admitted_put::AdmittedPut;
use crate::admission::caller::Denied;
use crate::admission::grant::GrantedPut;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;
use crate::durable::put::check_capacity;
use crate::shm::offered::OfferedCopy;

/// Reserves memory for a put, and responds with a grant that says which blocks to send.
pub(crate) fn put(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let mut put = PutRequest::decode(request.body)?;
    let spec = session.space(context.shared, put.space, Rights::PUT)?;
    check_capacity(session, &spec, context.shared)?;
    session.resolve_write_keys(put.space, put.entries.iter_mut().map(|it| &mut it.id));
    let number = request.header.request;
    if exchange.grants.contains_key(&number) {
        return Err(Failure::Malformed(Denied::new(
            AnswerStatus::Malformed,
            format!("request number {number} is in use"),
        )));
    }
    let writes = put.entries.iter().map(|entry| {
        Some(PutKey {
            id: entry.id,
            position: entry.position,
        })
    });
    let (admitted, verdicts) = admit(session, &spec, put.write_id, writes, request.info, context);
    let mut body = exchange.outgoing.buffer();
    for verdict in &verdicts {
        PutGrant::push(&mut body, *verdict);
    }
    let mut header = Header::new(Kind::PutGrant, number);
    header.epoch = admitted.epoch(context.shared);
    exchange.outgoing.push(&header, &body, None);
    exchange.outgoing.recycle(body);
    if verdicts.contains(&Verdict::Want) {
        let grant = GrantedPut::new(admitted, spec.block_bytes);
        exchange.grants.insert(number, grant);
    } else {
        admitted.finish(exchange, context, &[], std::iter::empty());
    }
    Ok(())
}

/// Starts copying a put's blocks from regions that the caller has offered. The reactor copies from
/// shared memory, and the NIC reads from RDMA regions.
pub(crate) fn put_offered(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let mut put = OfferedPut::decode(request.body)?;
    let is_rdma = request.info.message.is_some();
    if session.transport != TransportKind::SharedMemory && !is_rdma {
        let text = "offered puts need a shared-memory connection, or a queue pair";
        return Err(Denied::new(AnswerStatus::PermissionDenied, text).into());
    }
    let spec = session.space(context.shared, put.space, Rights::PUT)?;
    check_capacity(session, &spec, context.shared)?;
    session.resolve_write_keys(put.space, put.entries.iter_mut().map(|it| &mut it.id));
    let covered = |pieces: &[Piece]| match &exchange.rdma {
        Some(rdma) => rdma.regions.cover(pieces, spec.block_bytes as usize),
        None => exchange.regions.cover(pieces, spec.block_bytes),
    };
    let mut rest = put.pieces.as_slice();
    let writes = put.entries.iter().map(|entry| {
        // The decoder has checked that the entries' piece counts add up to the total.
        let (pieces, behind) = rest.split_at(entry.pieces as usize);
        rest = behind;
        covered(pieces).then_some(PutKey {
            id: entry.id,
            position: entry.position,
        })
    });
    let (admitted, _) = admit(session, &spec, put.write_id, writes, request.info, context);
    if is_rdma {
        fetch(exchange, admitted, &put, context);
    } else {
        let copy = OfferedCopy::new(admitted, put.entries, put.pieces);
        exchange.copies.push_back(copy);
    }
    Ok(())
}

/// Queues the RDMA reads for the wanted blocks of a put.
fn fetch(
    exchange: &mut Exchange,
    mut admitted: AdmittedPut,
    put: &OfferedPut,
    context: &mut Context<'_>,
) {
    let Some(rdma) = &mut exchange.rdma else {
        return; // The queue pair has ended, and the request with it.
    };
    let mut offsets = Vec::with_capacity(put.entries.len());
    let mut end = 0;
    for entry in &put.entries {
        end += entry.pieces as usize;
        offsets.push(end);
    }
    let mut steps = Vec::with_capacity(put.pieces.len());
    let mut expected = Vec::with_capacity(admitted.wanted.len());
    for wanted in &mut admitted.wanted {
        let (key, address) = (wanted.key as usize, wanted.slot.as_mut_slice().as_mut_ptr());
        let Ok(local_key) = context.device_contexts.key_of(rdma, address) else {
            let (info, epoch) = (admitted.info, admitted.epoch(context.shared));
            let statuses = admitted.abandon(KeyStatus::Busy);
            return exchange.put_done(info, (&statuses, epoch), context);
        };
        let pieces = &put.pieces[offsets[key] - put.entries[key].pieces as usize..offsets[key]];
        rdma.place((address, local_key), pieces, &mut steps);
        expected.push(put.entries[key].crc);
    }
    if expected.is_empty() {
        admitted.finish(exchange, context, &[], std::iter::empty());
    } else {
        rdma.fetch(admitted, expected, steps);
    }
}
