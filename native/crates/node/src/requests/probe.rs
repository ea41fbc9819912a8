use holdfast_wire::{
    AnswerStatus, KeysRequest, PROBE_MISSED, PROBE_OUTDATED, ProbeAnswer, ProbeEntry, ProbeRequest,
    Rights, Stamp,
};

use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;
use crate::durable::changes::{Change, change_records};
use crate::durable::put::capacity;

/// How far the stamp of a writer without the delete right may be ahead of the node's clock.
const STAMP_LEAD_S_MAX: u64 = 24 * 3600;

/// Responds with the records of durable keys and, if the probe has a stamp, grants promises.
///
/// A caller with an older map is refused, because it may not know all current holders of the keys.
pub(crate) fn probe(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let ProbeRequest { stamp, keys } = ProbeRequest::decode(request.body)?;
    let shared = context.shared;
    let may_delete = session.may_delete(keys.space);
    let reports_miss = keys.argument & PROBE_MISSED != 0;
    let right = match stamp {
        Stamp::ZERO if !reports_miss => Rights::READ,
        _ if may_delete => Rights::DELETE,
        _ => Rights::PUT,
    };
    let spec = session.space(shared, keys.space, right)?;
    check_durable(session, keys.space)?;
    if !may_delete {
        check_not_ahead(stamp, shared.clock.wall_s())?;
    }
    let ids = match stamp {
        Stamp::ZERO if !reports_miss => keys.ids.into(),
        _ => session.written_ids(keys.space, keys.ids),
    };
    let keys = KeysRequest { ids: &ids, ..keys };
    if keys.argument == PROBE_OUTDATED {
        shared.promises.suspect(keys.space, keys.ids);
    }
    if reports_miss {
        let absent = keys.argument & !PROBE_MISSED;
        shared.promises.note_missed(absent.into(), keys.ids.len());
    }
    check_epochs(request.header.epoch, stamp, context)?;
    let mut answer = ProbeAnswer::new(shared.trust());
    let records = || shared.engine.records(keys.space, keys.ids).ok();
    let no_disk = || {
        Denied::new(
            AnswerStatus::Busy,
            "the node has no flash, or its flash is unresponsive",
        )
    };
    if stamp == Stamp::ZERO {
        let entry = |record| ProbeEntry {
            is_granted: true,
            record,
        };
        answer.entries = records()
            .ok_or_else(no_disk)?
            .into_iter()
            .map(entry)
            .collect();
    } else {
        let promise = (stamp, request.info.expires_ms);
        let granted = (shared.promises).grant((keys.space, keys.ids), promise, records);
        (answer.entries, answer.highest) = granted.ok_or_else(no_disk)?;
        let (blocks, denied) = capacity(&spec, shared);
        answer.free_blocks = u32::try_from(blocks).unwrap_or(u32::MAX);
        answer.refusal = denied.status;
        if blocks < keys.ids.len() as u64 {
            answer.text = denied.text;
        }
    }
    let mut body = exchange.outgoing.buffer();
    answer.encode(&mut body);
    exchange.answer(request.info, &body, context);
    exchange.outgoing.recycle(body);
    Ok(())
}

/// Gives stored blocks the stamp that was promised for them.
pub(crate) fn confirm(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let keys = KeysRequest::decode(request.body)?;
    session.space(context.shared, keys.space, Rights::PUT)?;
    check_durable(session, keys.space)?;
    let ids = session.written_ids(keys.space, keys.ids);
    let keys = KeysRequest { ids: &ids, ..keys };
    change_records(
        exchange,
        session,
        (request, &keys),
        Change::Confirm,
        context,
    )
}

/// Refuses a caller with an older map, and a stamp of an epoch that this node cannot promise yet.
fn check_epochs(asked: u64, stamp: Stamp, context: &Context<'_>) -> Result<(), Denied> {
    let epoch = context.epoch();
    if asked < epoch {
        let text = format!("the node's cluster map has epoch {epoch}, which is newer than {asked}");
        return Err(Denied::new(AnswerStatus::StaleEpoch, text));
    }
    if stamp != Stamp::ZERO && !context.shared.trust.takes_stamp(stamp, epoch) {
        let text = format!(
            "the node does not accept writes of epoch {} yet",
            stamp.epoch
        );
        return Err(Denied::new(AnswerStatus::Busy, text));
    }
    Ok(())
}

/// Refuses a stamp from the far future, whose promise would block all later writes and deletes.
fn check_not_ahead(stamp: Stamp, now_s: u64) -> Result<(), Denied> {
    if stamp.counter / Stamp::COUNTS_PER_S <= now_s + STAMP_LEAD_S_MAX {
        return Ok(());
    }
    let text = "permission denied: the write's stamp is over a day ahead of the node's clock";
    Err(Denied::new(AnswerStatus::PermissionDenied, text))
}

fn check_durable(session: &Session, space: u32) -> Result<(), Denied> {
    if session.is_durable(space) {
        return Ok(());
    }
    let text = format!("space {space} is not durable");
    Err(Denied::new(AnswerStatus::PermissionDenied, text))
}
