//! Under a ticket that needs write keys, knowing a block's id is not enough to write the block.

use holdfast_checksum::crc32c;
use holdfast_wire::{
    AnswerStatus, BlockId, KeyStatus, Kind, Rights, SpaceKey, TICKET_BYTES, TicketKind,
    TransportKind, WriteKey,
};

use crate::block;
use crate::durable::{image, over};
use crate::shared_memory::memory;
use crate::stamps::{promise, stamp};
use crate::support::frames::Caller;
use crate::support::id_of;
use crate::support::ops::{Block, keys_body};
use crate::support::rig::{BLOCK_BYTES, CLUSTER, Rig, SPACE, TENANT, sign};

const TRANSPORTS: [TransportKind; 2] = [TransportKind::Tcp, TransportKind::SharedMemory];
/// The tag of every write, which is the one that `put_offered` sends.
const TAG: u32 = 1;

fn ticket(rig: &Rig, rights: Rights) -> [u8; TICKET_BYTES] {
    let mut ticket = rig.ticket(TicketKind::Space);
    (ticket.tenant, ticket.space, ticket.block_bytes) = (TENANT, SPACE, BLOCK_BYTES);
    (ticket.durable, ticket.rights, ticket.needs_write_keys) = (true, rights, true);
    sign(&ticket)
}

fn open(rig: &Rig, transport: TransportKind) -> Caller {
    let mut caller = rig.connect(transport);
    let hello = Caller::hello(transport, &rig.tenant_ticket(TENANT));
    assert_eq!(caller.say_hello(&hello).0, AnswerStatus::Ok);
    caller.bind(&ticket(rig, Rights::from_bits(0b011)));
    caller
}

/// A write key, and the id of its block.
fn chunk() -> (WriteKey, BlockId) {
    let space = SpaceKey::new(&CLUSTER, TENANT, SPACE);
    (id_of(1), space.written_id(&id_of(1)))
}

fn put(caller: &mut Caller, transport: TransportKind, name: BlockId, bytes: Vec<u8>) -> KeyStatus {
    if transport == TransportKind::Tcp {
        return caller.put(TAG, &[Block { id: name, bytes }])[0];
    }
    caller.offer(1, BLOCK_BYTES.into(), &memory(&bytes, true));
    caller.put_offered(1, &[(name, crc32c(&bytes), vec![(0, BLOCK_BYTES)])])[0]
}

#[test]
fn a_reader_can_neither_take_over_nor_outbid_the_promise_of_a_writer() {
    for transport in TRANSPORTS {
        let (rig, (write_key, id)) = (over(&image(), 50), chunk());
        let mut writer = open(&rig, transport);
        let mut reader = open(&rig, transport);
        assert!(promise(&mut writer, 1, stamp(TAG.into())));
        let status = put(&mut reader, transport, id, block(2).bytes);
        assert_eq!(status, KeyStatus::Busy);

        let probe = [&stamp(9).to_bytes()[..], &keys_body(SPACE, 0, &[id])].concat();
        reader.send(Kind::Probe, &probe);
        assert_eq!(reader.next().header.status, AnswerStatus::Ok);
        reader.put(9, &[Block { id, ..block(2) }]);
        assert_eq!(reader.exists(&[id]), [false]);

        let status = put(&mut writer, transport, write_key, block(1).bytes);
        assert_eq!(status, KeyStatus::Stored);
        assert!(reader.get(&[id])[0] == (KeyStatus::Hit, block(1).bytes));

        assert!(promise(&mut writer, 1, stamp(10)));
        let confirm = |caller: &mut Caller, name| {
            caller.statuses(Kind::Confirm, Kind::ConfirmAnswer, 10, &[name])[0]
        };
        assert_eq!(confirm(&mut reader, id), KeyStatus::Busy);
        assert_eq!(confirm(&mut writer, write_key), KeyStatus::Present);
    }
}

#[test]
fn a_ticket_that_needs_write_keys_cannot_allow_deletes() {
    let rig = Rig::new();
    let mut caller = rig.open(TransportKind::Tcp);
    let answer = caller.try_bind(&ticket(&rig, Rights::ALL));
    assert_eq!(answer.header.status, AnswerStatus::PermissionDenied);
}
