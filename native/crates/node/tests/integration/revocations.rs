//! Tickets that are refused before they expire.

use holdfast_wire::{AnswerStatus, KeyStatus, Kind, TicketKind, TransportKind};

use crate::block;
use crate::support::frames::Caller;
use crate::support::id_of;
use crate::support::rig::{BLOCK_BYTES, KEY, Rig, SPACE, TENANT};

const TCP: TransportKind = TransportKind::Tcp;

/// Opens a connection with a tenant ticket of one holder and a space ticket of another.
fn open(rig: &Rig, transport: TransportKind, holders: [u64; 2]) -> Caller {
    let (mut tenant, mut space) = (
        rig.ticket(TicketKind::Tenant),
        rig.ticket(TicketKind::Space),
    );
    (tenant.tenant, tenant.node) = (TENANT, holders[0]);
    (space.tenant, space.node) = (TENANT, holders[1]);
    (space.space, space.block_bytes) = (SPACE, BLOCK_BYTES);
    let mut caller = rig.connect(transport);
    caller.handshake(transport, &tenant.sign(&KEY));
    caller.bind(&space.sign(&KEY));
    caller
}

fn status(caller: &mut Caller) -> AnswerStatus {
    let answer = caller.keys(Kind::Exists, Kind::ExistsAnswer, 0, &[id_of(0)]);
    answer.header.status
}

#[test]
fn either_ticket_of_a_revoked_holder_is_refused_on_old_and_new_connections() {
    for transport in [TCP, TransportKind::SharedMemory] {
        let rig = Rig::new();
        let holders = [[5, 5], [5, 6], [6, 5]];
        let mut callers = holders.map(|it| open(&rig, transport, it));
        let mut other = open(&rig, transport, [6, 6]);
        rig.node.set_revocations(&[4], &[]);
        assert_eq!(callers.each_mut().map(status), [AnswerStatus::Ok; 3]);
        rig.node.set_revocations(&[4, 5], &[]);
        let refused = [AnswerStatus::Unauthenticated; 3];
        assert_eq!(callers.each_mut().map(status), refused);
        assert_eq!(
            holders.map(|it| status(&mut open(&rig, transport, it))),
            refused
        );
        assert_eq!(other.put(1, &[block(0)]), [KeyStatus::Stored]);
    }
}

#[test]
fn a_suspension_spares_the_clusters_own_tickets_and_can_be_lifted() {
    let rig = Rig::new();
    let (mut client, mut collector) = (open(&rig, TCP, [5, 5]), open(&rig, TCP, [0, 0]));
    rig.node.set_revocations(&[], &[TENANT]);
    assert_eq!(status(&mut client), AnswerStatus::PermissionDenied);
    assert_eq!(status(&mut collector), AnswerStatus::Ok);
    rig.node.set_revocations(&[], &[TENANT + 1]);
    assert_eq!(status(&mut client), AnswerStatus::Ok);
}

#[test]
fn a_put_that_was_granted_earlier_cannot_be_completed_later() {
    let rig = Rig::new();
    let mut caller = open(&rig, TCP, [5, 5]);
    caller.deadline_ms = 60_000;
    caller.ask_put(1, std::iter::once(id_of(0)));
    rig.node.set_revocations(&[5], &[]);
    assert_eq!(
        caller.goodbye().header.status,
        AnswerStatus::Unauthenticated
    );
}
