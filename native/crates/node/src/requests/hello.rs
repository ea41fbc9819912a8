use holdfast_transport::{Family, Stream};
use holdfast_wire::limits::REQUESTS_IN_FLIGHT_MAX;
use holdfast_wire::{
    AnswerStatus, FEATURE_FLASH, FEATURE_RAILS, FEATURE_RDMA, FEATURE_RETENTIONS, FEATURE_STAMPS,
    Header, Hello, Kind, TicketKind, TransportKind, VERSION_MAX, VERSION_MIN, Welcome,
};

use crate::admission::caller::Denied;
use crate::connection::context::{Context, note_denial};
use crate::connection::end::End;
use crate::connection::exchange::{Exchange, Request};
use crate::connection::session::Session;

/// Handles the hello and opens a session. A refusal also carries the node's identity and versions.
pub(crate) fn hello(
    exchange: &mut Exchange,
    request: &Request<'_>,
    stream: &Stream,
    context: &Context<'_>,
) -> Result<Session, End> {
    if request.header.kind != Kind::Hello {
        let text = format!("{:?} came before hello", request.header.kind);
        return Err(Denied::new(AnswerStatus::Malformed, text).into());
    }
    let hello = Hello::decode(request.body)?;
    let result = open(&hello, stream.family(), context);
    let identity = &context.shared.config.identity;
    let rdma = FEATURE_RDMA * u64::from(context.shared.rdma_devices.is_usable());
    let flash = FEATURE_FLASH * u64::from(context.shared.engine.has_flash());
    let features = FEATURE_RAILS | FEATURE_STAMPS | FEATURE_RETENTIONS | rdma | flash;
    let mut welcome = Welcome {
        version: hello.version_max.min(VERSION_MAX),
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        features: hello.features & features,
        cluster: identity.cluster,
        node: identity.node,
        incarnation: identity.incarnation,
        requests_max: REQUESTS_IN_FLIGHT_MAX,
        grant_bytes_max: context.shared.config.grant_bytes_max,
        text: String::new(),
        // Unauthenticated callers learn nothing about the network.
        rails: match result {
            Ok(_) => context.shared.config.rails.clone(),
            Err(_) => Vec::new(),
        },
    };
    let mut header = Header::new(Kind::HelloAnswer, request.header.request);
    header.epoch = context.epoch();
    if let Err(denied) = &result {
        context.counters.hellos_refused.add(1);
        note_denial(context, stream, None, Kind::Hello, denied);
        if denied.status == AnswerStatus::Busy {
            // Count it with the connections that were refused for the same reason at accept time.
            context.counters.connections_refused.add(1);
        }
        header.status = denied.status;
        welcome.text.clone_from(&denied.text);
        if denied.status == AnswerStatus::VersionSkew {
            welcome.version = 0;
        }
    }
    let mut body = Vec::new();
    welcome.encode(&mut body);
    exchange.outgoing.push(&header, &body, Some(request.info));
    result.map_err(|_| End::Refused)
}

fn open(hello: &Hello, family: Family, context: &Context<'_>) -> Result<Session, Denied> {
    let shared = context.shared;
    let identity = &shared.config.identity;
    if hello.version_min > VERSION_MAX
        || hello.version_max < VERSION_MIN
        || hello.version_min > hello.version_max
    {
        return Err(Denied::new(
            AnswerStatus::VersionSkew,
            format!(
                "the client supports protocol versions {} to {}, but this node supports \
                 {VERSION_MIN} to {VERSION_MAX}",
                hello.version_min, hello.version_max
            ),
        ));
    }
    if hello.cluster != identity.cluster {
        return Err(Denied::new(
            AnswerStatus::WrongCluster,
            format!(
                "the client expects cluster {}, but this node belongs to {}",
                hex(&hello.cluster),
                hex(&identity.cluster)
            ),
        ));
    }
    if hello.node != 0 && hello.node != identity.node {
        return Err(Denied::new(
            AnswerStatus::WrongNode,
            format!(
                "the client expects node {}, but this is node {}",
                hello.node, identity.node
            ),
        ));
    }
    if shared.is_stopping() {
        return Err(Denied::new(
            AnswerStatus::Unavailable,
            "the node is shutting down",
        ));
    }
    let ticket = shared
        .verifier()
        .verify(&hello.ticket, shared.clock.wall_s())
        .map_err(|error| Denied::new(AnswerStatus::Unauthenticated, error.to_string()))?;
    // Callers since 0.4.0 offer both features, except that nodes of 0.4.0 offer only stamps.
    let required = match ticket.kind {
        TicketKind::Node => FEATURE_STAMPS,
        _ => FEATURE_STAMPS | FEATURE_FLASH,
    };
    if hello.features & required != required {
        let text = "the caller runs a release older than 0.4.0, which this node does not serve; \
                    upgrade the caller";
        return Err(Denied::new(AnswerStatus::VersionSkew, text));
    }
    if hello.transport == TransportKind::SharedMemory && family != Family::Unix {
        return Err(Denied::new(
            AnswerStatus::PermissionDenied,
            "shared memory needs the node's Unix socket, this connection is TCP",
        ));
    }
    Session::open(shared, &ticket, hello)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
