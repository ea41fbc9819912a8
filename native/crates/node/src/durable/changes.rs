//! Durable writes without payload: deletes, and puts that confirm a block which is already stored.

use std::iter;

use holdfast_tiers::RecordChange;
use holdfast_wire::{AnswerStatus, BlockId, KeyStatus, KeysRequest, Record};

use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;
use crate::connection::sync_watch::SyncWatch;
use crate::requests::blocks::answer_statuses;
use crate::server::shared::Shared;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Delete,
    Confirm,
}

/// Changes the records of the request's keys, and responds once the changes are synced. A key that
/// cannot be changed now gets the status `Busy`, which makes its writer probe again.
pub(crate) fn change_records(
    exchange: &mut Exchange,
    session: &Session,
    (request, keys): (&Request<'_>, &KeysRequest<'_>),
    change: Change,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let shared = context.shared;
    let records = shared.engine.records(keys.space, keys.ids);
    let records = records.map_err(|why| Denied::new(AnswerStatus::Busy, why.to_string()))?;
    let tag = keys.argument;
    let may_delete = session.may_delete(keys.space);
    let route = shared.route();
    let mut statuses = vec![KeyStatus::Busy; keys.ids.len()];
    let (mut changes, mut places) = (Vec::new(), Vec::new());
    for (place, (id, from)) in iter::zip(keys.ids, records).enumerate() {
        let to = promised(shared, (keys.space, id), tag, change, from);
        // A writer without the delete right keeps the old stamp. A higher one could supersede, and
        // thus delete, a different block on other nodes.
        let to = to.map(|to| if may_delete { to } else { from });
        changes.extend(to.map(|to| RecordChange { id: *id, from, to }));
        places.extend(to.map(|_| place));
    }
    let sync = SyncWatch::new(context.wakeup());
    let engine = &shared.engine;
    let applied = engine.change_records(keys.space, &changes, context.now_ms(), sync.callback());
    for ((applied, place), RecordChange { from, .. }) in iter::zip(applied, places).zip(changes) {
        let found = from.content.is_some();
        statuses[place] = match change {
            _ if !applied => KeyStatus::Busy,
            Change::Confirm => KeyStatus::Present,
            Change::Delete if found => KeyStatus::Hit,
            Change::Delete => KeyStatus::Miss,
        };
    }
    let parked = Box::new(ChangedRecords {
        sync,
        space: keys.space,
        ids: keys.ids.to_vec(),
        tag,
        statuses,
        epoch: route.epoch(),
        info: request.info,
    });
    if parked.is_ready() {
        parked.answer(exchange, session, context);
    } else {
        exchange.parked.push(parked);
    }
    Ok(())
}

/// Returns the record that results from a write, or `None` if its promise is no longer valid.
fn promised(
    shared: &Shared,
    (space, id): (u32, &BlockId),
    tag: u32,
    change: Change,
    from: Record,
) -> Option<Record> {
    let promise = shared.promises.find(space, id, tag)?;
    let content = match change {
        Change::Delete => None,
        Change::Confirm => Some(
            from.content
                .filter(|it| Some(*it) == promise.told.content)?,
        ),
    };
    let stamp = promise.stamp;
    (stamp >= from.stamp).then_some(Record { stamp, content })
}

/// A parked request whose record changes are applied and wait for their sync.
struct ChangedRecords {
    sync: SyncWatch,
    space: u32,
    ids: Vec<BlockId>,
    tag: u32,
    statuses: Vec<KeyStatus>,
    /// The epoch of the map that decided the statuses.
    epoch: u64,
    info: RequestInfo,
}

impl Parked for ChangedRecords {
    fn info(&self) -> RequestInfo {
        self.info
    }

    fn is_ready(&self) -> bool {
        self.sync.has_ended()
    }

    fn answer(self: Box<Self>, exchange: &mut Exchange, _: &Session, context: &mut Context<'_>) {
        let shared = context.shared;
        let route = shared.hold_route();
        let status = |(id, status): (&BlockId, &KeyStatus)| {
            let is_acknowledged = *status != KeyStatus::Busy
                && self.sync.is_synced()
                && shared.may_acknowledge((self.space, id), self.tag, &route);
            if is_acknowledged {
                *status
            } else {
                KeyStatus::Busy
            }
        };
        let statuses = iter::zip(&self.ids, &self.statuses).map(status);
        answer_statuses(exchange, self.info, statuses, self.epoch);
    }
}
