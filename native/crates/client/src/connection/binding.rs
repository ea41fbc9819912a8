//! Sends tickets over the stream, ahead of the requests that need them.

use holdfast_wire::{BindRequest, Kind, TICKET_BYTES};

use super::{Connection, ConnectionContext};
use crate::cluster::credential::Credential;
use crate::ops::request::{Request, RequestKind};

impl Connection {
    /// Sends the space ticket that the first waiting request needs. A refused ticket is not resent.
    pub(super) fn bind_first(&mut self, context: &ConnectionContext<'_>) {
        let Some(front) = self.waiting.front_mut().filter(|it| !it.is_bound) else {
            return;
        };
        front.is_bound = true;
        let space = front.space;
        if let Some(credential) = (context.spaces)(space)
            && self.bound.get(&space) != Some(&credential.generation)
        {
            self.bound.insert(space, credential.generation);
            self.bind(space, &credential, context);
        }
    }

    /// Whether a ticket is unacknowledged. RDMA messages wait meanwhile, or they could overtake it.
    pub(super) fn is_binding(&self) -> bool {
        self.requests.iter().any(|it| it.kind == RequestKind::Bind)
    }

    pub(super) fn bind(
        &mut self,
        space: u32,
        credential: &Credential,
        context: &ConnectionContext<'_>,
    ) {
        let mut body = Vec::with_capacity(TICKET_BYTES);
        BindRequest {
            ticket: credential.ticket,
        }
        .encode(&mut body);
        let request = Request::own(RequestKind::Bind, space, context.now);
        self.send_control(request, Kind::Bind, &body, context.epoch);
    }
}
