use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::thread;

use holdfast_wire::limits::RDMA_MESSAGE_BYTES_MIN;
use holdfast_wire::{AnswerStatus, Endpoint};

use crate::admission::budget::Charge;
use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;
use crate::rdma::device::RdmaPath;

/// The result of a search thread: the path to a caller's RDMA port, or why there is none.
type Search = Arc<OnceLock<Result<RdmaPath, String>>>;

/// Starts opening a queue pair for a connection whose local address is `local`.
pub(crate) fn connect(
    exchange: &mut Exchange,
    session: &Session,
    local: IpAddr,
    request: &Request<'_>,
    context: &mut Context<'_>,
) -> Result<(), Failure> {
    let peer = Endpoint::decode(request.body)?;
    exchange.connects += 1;
    session.check_alive(context.shared, context.shared.clock.wall_s())?;
    if !context.shared.rdma_devices.is_usable() {
        let text = "the node uses no RDMA device";
        return Err(Denied::new(AnswerStatus::PermissionDenied, text).into());
    }
    if peer.message_bytes < RDMA_MESSAGE_BYTES_MIN {
        let text = format!("the client must accept messages of {RDMA_MESSAGE_BYTES_MIN} bytes");
        return Err(Denied::new(AnswerStatus::PermissionDenied, text).into());
    }
    let search = search(exchange, session, local, peer, context)?;
    exchange.parked.push(Box::new(Connecting {
        info: request.info,
        serial: exchange.connects,
        peer,
        search,
    }));
    Ok(())
}

/// Resolves the path to the caller's port in a new thread. A reactor must not do this, because the
/// kernel waits a second for an unreachable port, and a caller can name any port.
fn search(
    exchange: &mut Exchange,
    session: &Session,
    local: IpAddr,
    peer: Endpoint,
    context: &Context<'_>,
) -> Result<Search, Denied> {
    let busy = || Denied::new(AnswerStatus::Busy, "too many queue pairs are being opened");
    let rdma_devices = Arc::clone(&context.shared.rdma_devices);
    let mut place = Charge::none(&rdma_devices.searches, &session.tenant.searches);
    if exchange.searching.strong_count() > 0 || place.take(1, 1) == 0 {
        return Err(busy());
    }
    let place = Arc::new(place);
    exchange.searching = Arc::downgrade(&place);
    let search = Search::default();
    let (found, wakeup) = (Arc::clone(&search), context.wakeup());
    let work = move || {
        let path = rdma_devices.path_to(local, &peer);
        drop(place);
        found.get_or_init(|| path);
        wakeup.wake();
    };
    let thread = thread::Builder::new().name("holdfast-search".to_owned());
    thread.spawn(work).map_err(|_| busy())?;
    Ok(search)
}

struct Connecting {
    info: RequestInfo,
    /// The sequence number of this `Connect` request on its connection.
    serial: u64,
    peer: Endpoint,
    search: Search,
}

impl Connecting {
    fn open(
        &self,
        exchange: &mut Exchange,
        session: &Session,
        context: &mut Context<'_>,
    ) -> Result<Endpoint, Denied> {
        if self.serial != exchange.connects {
            return Err(Denied::new(
                AnswerStatus::Busy,
                "a newer queue pair request superseded this one",
            ));
        }
        let found = self.search.get().ok_or_else(|| {
            Denied::new(
                AnswerStatus::DeadlineExceeded,
                "the client's RDMA port was not resolved before the deadline",
            )
        })?;
        let path = found.as_ref().map_err(|why| {
            Denied::new(
                AnswerStatus::PermissionDenied,
                format!("at the data node: {why}"),
            )
        })?;
        let owner = (session.caller, context.token);
        let (settings, now_ms) = (&context.shared.rdma_devices.settings, context.now_ms());
        let (rdma, own) = context
            .device_contexts
            .open(settings, path, owner, &self.peer, now_ms)?;
        exchange.rdma = Some(rdma);
        context.counters.remote_opened.add(1);
        Ok(own)
    }
}

impl Parked for Connecting {
    fn info(&self) -> RequestInfo {
        self.info
    }

    fn is_ready(&self) -> bool {
        self.search.get().is_some()
    }

    fn answer(
        self: Box<Self>,
        exchange: &mut Exchange,
        session: &Session,
        context: &mut Context<'_>,
    ) {
        match self.open(exchange, session, context) {
            Ok(own) => {
                let mut body = Vec::with_capacity(Endpoint::BYTES);
                own.encode(&mut body);
                exchange.answer(self.info, &body, context);
            }
            Err(denied) => {
                context.counters.remote_failures.add(1);
                exchange.refuse(self.info, &denied, context);
            }
        }
    }
}
