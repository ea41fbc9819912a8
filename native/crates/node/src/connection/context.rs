use std::sync::Arc;

use holdfast_engine::{BlockLocation, PinnedBlock, PutKey, Reservation};
use holdfast_qos::Flow;
use holdfast_tiers::ReservedBlock;
use holdfast_transport::{IoVector, Stream};
use holdfast_wire::{AnswerStatus, Kind};
use mio::Token;

use crate::admission::caller::{Caller, Denied};
use crate::admission::cost::Work;
use crate::admission::denials::Denial;
use crate::admission::scheduler::Quantum;
use crate::connection::outgoing::RequestInfo;
use crate::metrics::counters::Counters;
use crate::rdma::{DeviceContexts, Ended};
use crate::server::inbox::Inbox;
use crate::server::shared::Shared;
use crate::server::wakeup::Wakeup;

/// Buffers that all connections of a reactor use in turn, so that requests allocate nothing.
#[derive(Default)]
pub(crate) struct Scratch {
    pub(crate) found: Vec<bool>,
    pub(crate) blocks: Vec<Option<PinnedBlock>>,
    pub(crate) locations: Vec<Option<BlockLocation>>,
    pub(crate) writes: Vec<PutKey>,
    pub(crate) write_keys: Vec<u32>,
    pub(crate) reservations: Vec<Reservation<ReservedBlock>>,
    pub(super) pieces: Vec<IoVector>,
    pub(super) released: Vec<PinnedBlock>,
    pub(super) ended: Vec<RequestInfo>,
    pub(super) rdma: Ended,
    pub(super) message: Vec<u8>,
    /// The receive buffer, which a connection keeps only while it holds part of a frame.
    pub(super) incoming: Vec<u8>,
}

/// The state that a reactor lends to a connection for one turn.
pub(crate) struct Context<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) counters: &'a Counters,
    pub(crate) inbox: &'a Arc<Inbox>,
    pub(crate) token: Token,
    pub(crate) scratch: &'a mut Scratch,
    /// The reactor's resources on the node's RDMA devices.
    pub(crate) device_contexts: &'a mut DeviceContexts,
    pub(crate) now_us: u64,
    /// The fair-queueing flow that this turn is charged to.
    pub(crate) flow: Flow,
    pub(crate) quantum: Quantum,
    pub(crate) work: Work,
    /// The payload bytes that the current request will transfer. Its handler sets this.
    pub(crate) payload_bytes: u64,
    pub(crate) wait_percent_max: u8,
}

impl Context<'_> {
    /// Returns how long a request may be kept waiting, in microseconds.
    pub(crate) fn wait_us_max(&self, info: &RequestInfo) -> u64 {
        info.deadline_us() * u64::from(self.wait_percent_max) / 100
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    /// Returns a handle with which another thread can schedule a turn for this connection.
    pub(crate) fn wakeup(&self) -> Wakeup {
        Wakeup::new(self.inbox, self.token)
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.shared.route().epoch()
    }
}

/// Counts `denied` if it refuses access. `caller` is `None` before the handshake.
pub(crate) fn note_denial(
    context: &Context<'_>,
    stream: &Stream,
    caller: Option<Caller>,
    kind: Kind,
    denied: &Denied,
) {
    let is_authenticated = match denied.status {
        AnswerStatus::Unauthenticated => false,
        // `Connect` and `Offer` only probe for a faster transport, so they are not audited.
        AnswerStatus::PermissionDenied if !matches!(kind, Kind::Connect | Kind::Offer) => true,
        _ => return,
    };
    context.shared.denials.add(Denial {
        tenant: match caller {
            Some(Caller::Tenant(tenant)) => tenant,
            _ => 0,
        },
        is_authenticated,
        address: stream.addresses().ok().flatten().map(|(_, peer)| peer),
        request: format!("{kind:?}"),
        reason: denied.text.clone(),
    });
    context.counters.access_denied.add(1);
}
