//! What a node without a NIC for RDMA says to callers that ask for it.

use holdfast_wire::{
    AnswerStatus, Endpoint, FEATURE_RDMA, FEATURE_STAMPS, Kind, OfferedGet, OfferedKey, Piece,
    RdmaRegion, TransportKind,
};

use crate::block;
use crate::support::frames::Caller;
use crate::support::rig::{BLOCK_BYTES, Rig, SPACE, TENANT};

const TCP: TransportKind = TransportKind::Tcp;

#[test]
fn it_does_not_offer_queue_pairs() {
    let rig = Rig::new();
    let mut hello = Caller::hello(TCP, &rig.tenant_ticket(TENANT));
    hello.features |= FEATURE_RDMA;
    let (status, welcome) = rig.connect(TCP).say_hello(&hello);
    assert_eq!(
        (status, welcome.features),
        (AnswerStatus::Ok, FEATURE_STAMPS)
    );
}

#[test]
fn a_connection_that_asks_for_a_queue_pair_goes_on() {
    let rig = Rig::new();
    for transport in [TCP, TransportKind::SharedMemory] {
        let mut caller = rig.open(transport);
        let mut body = Vec::new();
        Endpoint {
            queue_pair: 17,
            first_packet: 5,
            gid: [1; 16],
            lid: 0,
            mtu: 5,
            reads_max: 16,
            messages: 16,
            message_bytes: 16 << 10,
            ack_timeout: 0,
            traffic_class: 0,
            service_level: 0,
        }
        .encode(&mut body);
        let request = caller.send(Kind::Connect, &body);
        let answer = caller.answer(Kind::ConnectAnswer, request);
        assert_eq!(answer.header.status, AnswerStatus::PermissionDenied);
        assert_eq!(caller.exists(&[block(0).id]), [false]);
    }
    assert_eq!(rig.counter("remote_opened"), 0);
}

#[test]
fn an_offer_that_comes_after_its_queue_pairs_end_is_refused_alone() {
    let rig = Rig::new();
    let mut caller = rig.open(TCP);
    let mut body = Vec::new();
    RdmaRegion {
        region: 1,
        key: 5,
        bytes: 4096,
        address: 1 << 20,
    }
    .encode(&mut body);
    let request = caller.send(Kind::Offer, &body);
    let answer = caller.answer(Kind::OfferAnswer, request);
    assert_eq!(answer.header.status, AnswerStatus::PermissionDenied);
    assert_eq!(caller.exists(&[block(0).id]), [false]);
}

#[test]
fn blocks_are_not_written_on_the_word_of_a_stream() {
    let rig = Rig::new();
    let mut caller = rig.open(TCP);
    caller.put(1, &[block(0)]);
    let mut body = Vec::new();
    OfferedGet {
        space: SPACE,
        keys: vec![OfferedKey {
            id: block(0).id,
            pieces: 1,
        }],
        pieces: vec![Piece {
            region: 1,
            bytes: BLOCK_BYTES,
            offset: 0,
        }],
    }
    .encode(&mut body);
    let request = caller.send(Kind::GetOffered, &body);
    let answer = caller.answer(Kind::GetAnswer, request);
    assert_eq!(answer.header.status, AnswerStatus::PermissionDenied);
    assert!(rig.is_at_rest());
    assert!(caller.get(&[block(0).id])[0].1 == block(0).bytes);
}
