use holdfast_wire::{AnswerStatus, KeyStatus, KeysRequest, Rights};

use super::blocks::{answer_statuses, done};
use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;
use crate::connection::sync_watch::SyncWatch;
use crate::durable::changes::{Change, change_records};
use crate::metrics::cache_use::BlockUse;

/// Deletes blocks. A block that is being read keeps its memory until the read ends.
///
/// A previous owner also deletes its copy, so that it cannot be read or migrated from there. It
/// reports the hit only to a caller with a current map; others get `NotOwner` and ask the new
/// owner. An argument other than 0 names a holder that has missed the delete.
pub(crate) fn delete(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let keys = KeysRequest::decode(request.body)?;
    session.space(context.shared, keys.space, Rights::DELETE)?;
    let shared = context.shared;
    if !shared.engine.takes_deletes() {
        let text = "too many deletes are waiting for the node's disk; try again later".to_owned();
        return Err(Denied::new(AnswerStatus::Busy, text).into());
    }
    if session.is_durable(keys.space) {
        return change_records(exchange, session, (request, &keys), Change::Delete, context);
    }
    session.note_use(keys.space, (BlockUse::Deleted, keys.ids.iter()), context);
    let (until_ms, now_ms) = (request.info.expires_ms, context.now_ms());
    shared
        .rebalance_tombstones
        .note(keys.space, keys.ids, until_ms, now_ms);
    let forgotten = SyncWatch::new(context.wakeup());
    let (blocks, told) = ((keys.space, keys.ids), forgotten.callback());
    let found = (shared.delete_log).delete(shared, blocks, keys.argument, told);
    // Read the route after the delete. If this node still owns a group now, the group's next owner
    // has not listed it yet, and so cannot have copied the deleted blocks.
    let route = shared.route();
    let copies = session.copies(keys.space);
    let knows_route = request.header.epoch >= route.epoch();
    let status = |(id, found)| {
        if route.owns(id, copies) || (found && knows_route) {
            done(found)
        } else {
            KeyStatus::NotOwner
        }
    };
    let statuses = keys.ids.iter().zip(found).map(status);
    let parked = ForgottenBlocks {
        forgotten,
        statuses: statuses.collect(),
        epoch: route.epoch(),
        info: request.info,
    };
    if parked.is_ready() {
        Box::new(parked).answer(exchange, session, context);
    } else {
        exchange.parked.push(Box::new(parked));
    }
    Ok(())
}

/// A parked delete of cache blocks, which responds once the delete is synced.
struct ForgottenBlocks {
    /// The sync status. A failure is ignored, because the store then drops all its cache blocks at
    /// its next start.
    forgotten: SyncWatch,
    statuses: Vec<KeyStatus>,
    /// The epoch of the map that decided the statuses.
    epoch: u64,
    info: RequestInfo,
}

impl Parked for ForgottenBlocks {
    fn info(&self) -> RequestInfo {
        self.info
    }

    fn is_ready(&self) -> bool {
        self.forgotten.has_ended()
    }

    fn answer(self: Box<Self>, exchange: &mut Exchange, _: &Session, _: &mut Context<'_>) {
        answer_statuses(exchange, self.info, self.statuses.into_iter(), self.epoch);
    }
}
