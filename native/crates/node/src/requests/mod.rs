//! The request handlers, one file per operation. Each checks the caller's rights, calls the engine
//! and queues the response.

use std::os::fd::OwnedFd;

use holdfast_wire::{AnswerStatus, Kind};

use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;

mod admit;
mod bind;
pub(crate) mod blocks;
mod connect;
mod delete;
mod exists;
mod gather;
mod get;
mod get_offered;
mod hello;
mod list;
mod locate;
mod offer;
mod pin;
mod probe;
mod put;
mod report;
mod stat;

pub(crate) use connect::connect;
pub(crate) use hello::hello;

/// Calls the handler for a request on an open connection. `descriptor` returns the next file
/// descriptor that the connection has received.
pub(crate) fn dispatch(
    exchange: &mut Exchange,
    session: &mut Session,
    request: &Request<'_>,
    context: &mut Context<'_>,
    descriptor: impl FnOnce() -> Option<OwnedFd>,
) -> Result<(), Failure> {
    match request.header.kind {
        Kind::Bind => bind::bind(exchange, session, request, context),
        Kind::Exists => exists::exists(exchange, session, request, context),
        Kind::Get => get::get(exchange, session, request, context),
        Kind::GetOffered => get_offered::get_offered(exchange, session, request, context),
        Kind::Put => put::put(exchange, session, request, context),
        Kind::PutOffered => put::put_offered(exchange, session, request, context),
        Kind::Delete => delete::delete(exchange, session, request, context),
        Kind::Pin => pin::pin(exchange, session, request, context),
        Kind::Retentions => pin::retentions(exchange, session, request, context),
        Kind::Stat => stat::stat(exchange, session, request, context),
        Kind::Report => report::report(exchange, session, request, context),
        Kind::List => list::list(exchange, session, request, context),
        Kind::ListRecords => list::list_records(exchange, session, request, context),
        Kind::Probe => probe::probe(exchange, session, request, context),
        Kind::Confirm => probe::confirm(exchange, session, request, context),
        Kind::Offer => offer::offer(exchange, session, request, context, descriptor()),
        Kind::Withdraw => offer::withdraw(exchange, session, request, context),
        Kind::Ping => {
            exchange.answer(request.info, &[], context);
            Ok(())
        }
        kind => Err(Failure::Malformed(Denied::new(
            AnswerStatus::Malformed,
            format!("{kind:?} is not a valid request on an open connection"),
        ))),
    }
}
