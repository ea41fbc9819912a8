//! The node enforces the rights of tickets, whatever a client sends.

use holdfast_wire::{
    AnswerStatus, KeyStatus, Kind, Record, Rights, Stamp, TICKET_BYTES, TicketKind, TransportKind,
};

use crate::block;
use crate::durable::{image, over};
use crate::stamps::{self, ask, promise, record, stamp};
use crate::support::frames::{Caller, Frame};
use crate::support::id_of;
use crate::support::ops::{Block, put_body};
use crate::support::rig::{BLOCK_BYTES, Rig, SPACE, TENANT, sign};

const TCP: TransportKind = TransportKind::Tcp;
const SHARED: TransportKind = TransportKind::SharedMemory;

fn tenant_ticket(rig: &Rig, rights: Rights) -> [u8; TICKET_BYTES] {
    let mut ticket = rig.ticket(TicketKind::Tenant);
    (ticket.tenant, ticket.rights) = (TENANT, rights);
    sign(&ticket)
}

fn open(rig: &Rig, transport: TransportKind, rights: Rights, durable: bool) -> Caller {
    let mut caller = rig.connect(transport);
    let hello = Caller::hello(transport, &tenant_ticket(rig, rights));
    assert_eq!(caller.say_hello(&hello).0, AnswerStatus::Ok);
    let mut ticket = rig.ticket(TicketKind::Space);
    (ticket.tenant, ticket.space, ticket.block_bytes) = (TENANT, SPACE, BLOCK_BYTES);
    (ticket.durable, ticket.rights) = (durable, rights);
    caller.bind(&sign(&ticket));
    caller
}

fn is_denied(answer: &Frame) -> bool {
    answer.header.status == AnswerStatus::PermissionDenied
        && answer.text().starts_with("permission denied")
}

fn other_bytes(number: u64) -> Block {
    Block {
        id: id_of(number),
        ..block(number + 100)
    }
}

#[test]
fn each_request_needs_its_right() {
    let requests = [
        (Kind::Exists, Rights::READ),
        (Kind::Get, Rights::READ),
        (Kind::Stat, Rights::READ),
        (Kind::Report, Rights::READ),
        (Kind::Pin, Rights::PUT),
        (Kind::Retentions, Rights::READ),
        (Kind::Delete, Rights::DELETE),
    ];
    let rig = Rig::new();
    for transport in [TCP, SHARED] {
        for rights in (0..8).map(Rights::from_bits) {
            let mut caller = open(&rig, transport, rights, false);
            for (kind, right) in requests {
                caller.send(kind, &crate::support::ops::keys_body(SPACE, 0, &[id_of(0)]));
                let denied = is_denied(&caller.next());
                assert_eq!(denied, !rights.contains(right), "{kind:?} {rights:?}");
            }
            caller.send(Kind::Put, &put_body(1, std::iter::once(id_of(1))));
            assert_eq!(is_denied(&caller.next()), !rights.contains(Rights::PUT));
        }
    }
}

#[test]
fn a_restricted_connection_reads_without_mapping_the_nodes_memory() {
    let rig = Rig::new();
    let mut unrestricted = rig.open(SHARED);
    unrestricted.put(1, &[block(0)]);
    let mut reader = open(&rig, SHARED, Rights::READ, false);
    assert!(reader.get(&[id_of(0)])[0] == (KeyStatus::Hit, block(0).bytes));
    assert!(reader.views.is_empty());
    let restricted = tenant_ticket(&rig, Rights::READ);
    reader.bind(&restricted);
    let renewal = unrestricted.try_bind(&restricted);
    assert_eq!(renewal.header.status, AnswerStatus::PermissionDenied);
}

#[test]
fn a_reader_leaves_no_promise_and_a_writer_cannot_use_up_the_stamps() {
    let rig = over(&image(), 50);
    let mut reader = open(&rig, TCP, Rights::READ, true);
    assert!(is_denied(&ask(&mut reader, 1, stamp(9))));
    assert!(is_denied(&reader.keys(
        Kind::Confirm,
        Kind::ConfirmAnswer,
        9,
        &[id_of(1)]
    )));
    assert_eq!(record(&mut reader, 1), Record::default());
    let mut writer = open(&rig, TCP, Rights::PUT, true);
    assert!(is_denied(&ask(&mut writer, 1, stamp(Stamp::COUNTER_MAX))));
    assert!(is_denied(&ask(&mut writer, 1, Stamp::ZERO)));
    assert!(promise(&mut writer, 1, stamp(5)));
}

#[test]
fn a_writer_that_may_not_delete_replaces_no_block() {
    let rig = over(&image(), 50);
    let mut owner = stamps::open(&rig, BLOCK_BYTES);
    assert!(promise(&mut owner, 1, stamp(5)));
    assert_eq!(owner.put(5, &[block(1)]), [KeyStatus::Stored]);
    let mut writer = open(&rig, TCP, Rights::PUT, true);
    assert!(promise(&mut writer, 1, stamp(6)));
    assert_eq!(writer.put(6, &[other_bytes(1)]), [KeyStatus::Refused]);
    assert!(is_denied(&writer.keys(
        Kind::Delete,
        Kind::DeleteAnswer,
        6,
        &[id_of(1)]
    )));
    assert!(owner.get(&[id_of(1)])[0] == (KeyStatus::Hit, block(1).bytes));
}

#[test]
fn a_writer_that_may_not_delete_outranks_no_block_of_other_nodes() {
    let rig = over(&image(), 50);
    let mut owner = stamps::open(&rig, BLOCK_BYTES);
    assert!(promise(&mut owner, 2, stamp(3)));
    assert_eq!(stamps::delete(&mut owner, 2, stamp(3)), KeyStatus::Miss);
    let mut writer = open(&rig, TCP, Rights::PUT, true);
    for (number, lowest) in [(1, Stamp::ZERO), (2, stamp(3))] {
        assert!(promise(&mut writer, number, stamp(8)));
        assert_eq!(writer.put(8, &[block(number)]), [KeyStatus::Stored]);
        // A retry of the same put confirms the stored block.
        assert!(promise(&mut writer, number, stamp(9)));
        let confirmed = writer.statuses(Kind::Confirm, Kind::ConfirmAnswer, 9, &[id_of(number)]);
        assert_eq!(confirmed, [KeyStatus::Present]);
        assert_eq!(record(&mut owner, number).rank(), (lowest, true));
    }
}
