use holdfast_tiers::NotDurable;
use holdfast_wire::limits::BODY_BYTES_MAX;
use holdfast_wire::{
    AnswerStatus, LIST_DELETED, ListAnswer, ListRequest, RecordsAnswer, RecordsRequest, bitmap_get,
};

use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;
use crate::repair::listing::listed;
use crate::server::shared::Shared;

/// Blocks on one page, so that a page fits into a body.
const PAGE_BLOCKS_MAX: usize = (BODY_BYTES_MAX as usize - 64) / 48;

/// Responds to another node with one page of the blocks of some groups.
pub(crate) fn list(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let wanted = ListRequest::decode(request.body)?;
    check_lister(session, request, context)?;
    let page = if wanted.cursor & LIST_DELETED != 0 {
        context.shared.delete_log.page(wanted.cursor, wanted.limit)
    } else {
        let limit = (wanted.limit as usize).min(PAGE_BLOCKS_MAX);
        let mut found = Vec::with_capacity(limit.min(4096));
        let next = context.shared.engine.list(
            wanted.cursor,
            limit,
            wanted.group_count,
            &|group| bitmap_get(&wanted.groups, group as usize),
            context.now_ms(),
            &mut found,
        );
        let blocks = found.iter().map(listed).collect();
        ListAnswer { next, blocks }
    };
    let mut body = exchange.outgoing.buffer();
    page.encode(&mut body);
    exchange.answer(request.info, &body, context);
    exchange.outgoing.recycle(body);
    Ok(())
}

/// Responds to another node with one page of the durable records of some groups.
pub(crate) fn list_records(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let wanted = RecordsRequest::decode(request.body)?;
    check_lister(session, request, context)?;
    let page = context.shared.list_records(&wanted);
    let page = page.map_err(|why| Denied::new(AnswerStatus::Internal, why.to_string()))?;
    let mut body = exchange.outgoing.buffer();
    page.encode(&mut body);
    exchange.answer(request.info, &body, context);
    exchange.outgoing.recycle(body);
    Ok(())
}

impl Shared {
    pub(crate) fn list_records(
        &self,
        wanted: &RecordsRequest,
    ) -> Result<RecordsAnswer, NotDurable> {
        let trust = self.trust();
        let (records, next) = self
            .engine
            .list_records(wanted, self.clock.monotonic_ms())?;
        Ok(RecordsAnswer {
            trust,
            next,
            records,
        })
    }
}

/// Checks that the caller is a peer node whose map is not newer than this node's. If this node's
/// map were older, it could acknowledge writes after the listing, and the new owner would miss
/// them.
fn check_lister(
    session: &Session,
    request: &Request<'_>,
    context: &Context<'_>,
) -> Result<(), Denied> {
    session.check_node(context.shared)?;
    let (asked, epoch) = (request.header.epoch, context.epoch());
    if asked > epoch {
        let text = format!("the node's cluster map has epoch {epoch}, which is older than {asked}");
        return Err(Denied::new(AnswerStatus::Busy, text));
    }
    Ok(())
}
