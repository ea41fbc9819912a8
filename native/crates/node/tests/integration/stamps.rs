//! A node acknowledges a durable write only while its promise stands.

use holdfast_wire::{
    AnswerStatus, BlockId, KeyStatus, KeysRequest, Kind, ProbeAnswer, ProbeRequest, Record, Stamp,
    TicketKind, TransportKind,
};

use crate::block;
use crate::durable::{fail, image, over};
use crate::support::frames::{Caller, Frame};
use crate::support::id_of;
use crate::support::ops::Block;
use crate::support::rig::{BLOCK_BYTES, EPOCH, GROUPS, Rig, SPACE, TENANT, sign};

const TCP: TransportKind = TransportKind::Tcp;

pub fn stamp(counter: u64) -> Stamp {
    let epoch = EPOCH as u32;
    Stamp { epoch, counter }
}

/// A connection to a durable space with blocks of this size.
pub fn open(rig: &Rig, block_bytes: u32) -> Caller {
    let mut caller = rig.connect(TCP);
    let mut hello = Caller::hello(TCP, &rig.tenant_ticket(TENANT));
    hello.node = 0;
    caller.say_hello(&hello);
    let mut ticket = rig.ticket(TicketKind::Space);
    (ticket.tenant, ticket.space, ticket.block_bytes) = (TENANT, SPACE, block_bytes);
    ticket.durable = true;
    caller.bind(&sign(&ticket));
    caller
}

pub fn ask(caller: &mut Caller, number: u64, stamp: Stamp) -> Frame {
    caller.probe(&[id_of(number)], stamp)
}

/// Writes in both of their phases. The counter of a write's stamp is also its tag.
impl Caller {
    fn probe(&mut self, ids: &[BlockId], stamp: Stamp) -> Frame {
        let keys = KeysRequest {
            space: self.space,
            argument: 0,
            ids,
        };
        let mut body = Vec::new();
        ProbeRequest { stamp, keys }.encode(&mut body);
        let request = self.send(Kind::Probe, &body);
        self.answer(Kind::ProbeAnswer, request)
    }

    pub fn prepare(&mut self, counter: u32, ids: &[BlockId]) {
        let answer = self.probe(ids, stamp(counter.into()));
        let answer = ProbeAnswer::decode(&answer.body, ids.len()).expect("an answer");
        assert!(answer.entries.iter().all(|entry| entry.is_granted));
    }

    pub fn put_stamped(&mut self, counter: u32, blocks: &[Block]) -> Vec<KeyStatus> {
        let ids: Vec<_> = blocks.iter().map(|block| block.id).collect();
        self.prepare(counter, &ids);
        self.put(counter, blocks)
    }

    pub fn delete_stamped(&mut self, counter: u32, ids: &[BlockId]) -> Vec<KeyStatus> {
        self.prepare(counter, ids);
        self.statuses(Kind::Delete, Kind::DeleteAnswer, counter, ids)
    }
}

fn probe(caller: &mut Caller, number: u64, stamp: Stamp) -> ProbeAnswer {
    ProbeAnswer::decode(&ask(caller, number, stamp).body, 1).expect("an answer")
}

/// Whether the node promises a stamp for a key.
pub fn promise(caller: &mut Caller, number: u64, stamp: Stamp) -> bool {
    probe(caller, number, stamp).entries[0].is_granted
}

pub fn record(caller: &mut Caller, number: u64) -> Record {
    probe(caller, number, Stamp::ZERO).entries[0].record
}

pub fn delete(caller: &mut Caller, number: u64, stamp: Stamp) -> KeyStatus {
    caller.statuses(
        Kind::Delete,
        Kind::DeleteAnswer,
        stamp.tag(),
        &[id_of(number)],
    )[0]
}

#[test]
fn a_write_that_was_outbid_is_not_acknowledged() {
    let rig = over(&image(), 50);
    let mut caller = open(&rig, BLOCK_BYTES);
    assert!(promise(&mut caller, 1, stamp(5)));
    assert!(promise(&mut caller, 1, stamp(6)));
    let refused = probe(&mut caller, 1, stamp(6));
    assert_eq!(
        (refused.entries[0].is_granted, refused.highest),
        (false, stamp(6))
    );
    assert_eq!(caller.put(stamp(5).tag(), &[block(1)]), [KeyStatus::Busy]);
    assert_eq!(caller.put(stamp(6).tag(), &[block(1)]), [KeyStatus::Stored]);
    assert_eq!(delete(&mut caller, 1, stamp(5)), KeyStatus::Busy);
    assert!(!promise(&mut caller, 1, stamp(6)), "the record has it now");
    assert_eq!(record(&mut caller, 1).rank(), (stamp(6), true));
}

#[test]
fn a_write_without_a_promise_changes_nothing() {
    let rig = over(&image(), 50);
    let mut caller = open(&rig, BLOCK_BYTES);
    assert_eq!(caller.put(1, &[block(1)]), [KeyStatus::Busy]);
    assert_eq!(caller.put_stamped(2, &[block(1)]), [KeyStatus::Stored]);
    assert_eq!(caller.delete(&[id_of(1)]), [KeyStatus::Busy]);
    assert_eq!(record(&mut caller, 1).rank(), (stamp(2), true));
}

#[test]
fn a_confirmed_stamp_and_a_tombstone_outlive_a_power_failure() {
    let image = image();
    let rig = over(&image, 50);
    let mut caller = open(&rig, BLOCK_BYTES);
    let stored = caller.put_stamped(1, &[block(1), block(2)]);
    assert_eq!(stored, [KeyStatus::Stored; 2]);
    assert!(promise(&mut caller, 1, stamp(5)) && promise(&mut caller, 2, stamp(5)));
    let confirmed = caller.statuses(Kind::Confirm, Kind::ConfirmAnswer, 5, &[id_of(1)]);
    assert_eq!(confirmed, [KeyStatus::Present]);
    assert_eq!(delete(&mut caller, 2, stamp(5)), KeyStatus::Hit);
    fail(&image, rig, 3);
    let rig = over(&image, 50);
    let ranks = [1, 2].map(|number| record(&mut open(&rig, BLOCK_BYTES), number).rank());
    assert_eq!(ranks, [(stamp(5), true), (stamp(5), false)]);
}

#[test]
fn a_newer_map_fences_writes_and_reads_of_the_older_one() {
    let rig = over(&image(), 50);
    let mut caller = open(&rig, BLOCK_BYTES);
    assert!(promise(&mut caller, 1, stamp(5)));
    let owned = [0xFF; GROUPS as usize / 8];
    rig.node
        .set_route(EPOCH + 1, GROUPS, &owned)
        .expect("a route");
    assert_eq!(
        caller.put(stamp(5).tag(), &[block(1)]),
        [KeyStatus::Unknown]
    );
    assert_eq!(
        ask(&mut caller, 1, Stamp::ZERO).header.status,
        AnswerStatus::StaleEpoch
    );
}

#[test]
fn a_restarted_node_promises_nothing_under_a_map_of_its_earlier_process() {
    let rig = over(&image(), 50);
    rig.node.set_first_epoch(EPOCH + 1);
    let answer = ask(&mut open(&rig, BLOCK_BYTES), 1, stamp(5));
    assert_eq!(answer.header.status, AnswerStatus::Busy);
}

#[test]
fn a_promise_that_is_never_redeemed_asks_for_repair_and_still_holds() {
    let rig = over(&image(), 50);
    let mut caller = open(&rig, BLOCK_BYTES);
    assert!(promise(&mut caller, 1, stamp(5)));
    assert_eq!(rig.node.take_repair_needs(1).groups, []);
    rig.hold_up_ms(u64::from(caller.deadline_ms) + 1_000);
    assert_eq!(rig.node.take_repair_needs(1).groups, [0]);
    assert!(!promise(&mut open(&rig, BLOCK_BYTES), 1, stamp(4)));
}
