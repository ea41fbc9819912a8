use std::os::fd::OwnedFd;

use holdfast_wire::{AnswerStatus, RdmaRegion, RegionOffer, TransportKind};

use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::{Exchange, Failure, Request};
use crate::connection::session::Session;
use crate::shm::regions::OfferError;

/// Registers a region of the caller's memory, for shared-memory puts or for RDMA transfers.
pub(crate) fn offer(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &Context<'_>,
    descriptor: Option<OwnedFd>,
) -> Result<(), Failure> {
    if session.transport == TransportKind::Tcp {
        // The queue pair may have closed while this offer was in transit. Check that before
        // decoding, so that the caller gets a refusal and keeps its connection.
        let rdma = exchange.rdma.as_mut().ok_or_else(no_transport)?;
        let offer = RdmaRegion::decode(request.body)?;
        rdma.regions.offer(offer).map_err(refused)?;
        exchange.answer(request.info, &[], context);
        return Ok(());
    }
    let offer = RegionOffer::decode(request.body)?;
    let Some(descriptor) = descriptor else {
        return Err(Failure::Malformed(Denied::new(
            AnswerStatus::Malformed,
            format!(
                "no descriptor came with the offer of region {}",
                offer.region
            ),
        )));
    };
    let budgets = (&context.shared.regions, &session.tenant.regions);
    exchange
        .regions
        .offer(offer.region, offer.bytes, descriptor, budgets)
        .map_err(refused)?;
    exchange.answer(request.info, &[], context);
    Ok(())
}

/// Unregisters a region. Blocks that are still being copied from it get the status `Refused`.
pub(crate) fn withdraw(
    exchange: &mut Exchange,
    session: &Session,
    request: &Request<'_>,
    context: &Context<'_>,
) -> Result<(), Failure> {
    let offer = RegionOffer::decode(request.body)?;
    let is_known = match (&mut exchange.rdma, session.transport) {
        (_, TransportKind::SharedMemory) => exchange.regions.withdraw(offer.region),
        (Some(rdma), TransportKind::Tcp) => rdma.regions.withdraw(offer.region),
        (None, TransportKind::Tcp) => return Err(no_transport().into()),
    };
    if !is_known {
        return Err(Denied::new(
            AnswerStatus::PermissionDenied,
            format!("region {} is not offered", offer.region),
        )
        .into());
    }
    exchange.answer(request.info, &[], context);
    Ok(())
}

fn refused(error: OfferError) -> Denied {
    let status = match error {
        OfferError::TooMany | OfferError::NoSpace(_) => AnswerStatus::Busy,
        _ => AnswerStatus::PermissionDenied,
    };
    Denied::new(status, error.to_string())
}

fn no_transport() -> Denied {
    Denied::new(
        AnswerStatus::PermissionDenied,
        "offering a region needs a shared-memory connection or a queue pair",
    )
}
