//! Tenants' limits, the link's capacity, overtaking and early refusal.

use holdfast_node::QosSettings;
use holdfast_wire::{AnswerStatus, BlockId, KeyStatus, Kind, TransportKind};

use crate::block;
use crate::support::frames::Caller;
use crate::support::ops::keys_body;
use crate::support::rig::{BLOCK_BYTES, Rig, SPACE, TENANT};
use crate::support::{eventually, id_of};

const TRANSPORTS: [TransportKind; 2] = [TransportKind::Tcp, TransportKind::SharedMemory];
const BLOCK: u64 = BLOCK_BYTES as u64;

fn ids(count: u64) -> Vec<BlockId> {
    (0..count).map(id_of).collect()
}

fn filled(rig: &Rig, transport: TransportKind, count: u64) -> Caller {
    let blocks: Vec<_> = (0..count).map(block).collect();
    let stored = rig.open(TransportKind::Tcp).put(1, &blocks);
    assert!(stored.iter().all(|status| *status == KeyStatus::Stored));
    rig.open(transport)
}

fn traffic(rig: &Rig, name: &str) -> u64 {
    let counters = rig.stats().tenant_traffic[&TENANT].counters;
    let found = counters.iter().find(|(found, _)| *found == name);
    found.expect("a counter").1
}

fn send_get(caller: &mut Caller, count: u64) -> u32 {
    caller.send(Kind::Get, &keys_body(SPACE, 0, &ids(count)))
}

#[test]
fn a_request_over_the_bandwidth_limit_waits_and_follows_a_new_limit() {
    for transport in TRANSPORTS {
        let rig = Rig::new();
        let mut caller = filled(&rig, transport, 4);
        rig.node.set_tenant_qos(TENANT, 1, 1024, 0);
        caller.deadline_ms = 600_000;
        assert_eq!(caller.get(&ids(4))[3].0, KeyStatus::Hit);
        let waiting = send_get(&mut caller, 1);
        assert_eq!(caller.exists(&ids(1)), [true], "a lookup needs no bytes");
        assert_eq!(traffic(&rig, "throttled"), 1);
        let [bytes, ops] = rig.node.take_demand(TENANT);
        assert_eq!((bytes.requested, ops.requested), (5 * BLOCK, 6));
        assert!(bytes.was_throttled && bytes.debt > 4 * BLOCK && !ops.was_throttled);
        rig.node.set_tenant_qos(TENANT, 1, 1 << 30, 0);
        let answer = caller.next();
        assert_eq!(answer.header.request, waiting);
        assert_eq!(answer.header.status, AnswerStatus::Ok);
        assert_eq!(traffic(&rig, "read_bytes"), 5 * BLOCK);
        assert_eq!(traffic(&rig, "written_bytes"), 4 * BLOCK);
    }
}

#[test]
fn a_request_that_a_limit_would_make_late_is_busy_at_once_and_others_are_served() {
    let rig = Rig::new();
    let mut caller = filled(&rig, TransportKind::Tcp, 1);
    rig.node.set_tenant_qos(TENANT, 1, 0, 1);
    assert!(caller.exists(&ids(1000))[0]);
    let refused = caller.keys(Kind::Get, Kind::GetAnswer, 0, &ids(2));
    assert_eq!(refused.header.status, AnswerStatus::Busy);
    assert!(refused.text().contains("operation limit"));
    assert_eq!(rig.open_node().get(&ids(1))[0].0, KeyStatus::Hit);
    assert_eq!((traffic(&rig, "busy"), traffic(&rig, "hits")), (2, 1));
    rig.hold_up_ms(200_000);
    rig.node.set_tenant_qos(TENANT, 1, 0, 0);
    assert_eq!(caller.get(&ids(1))[0].0, KeyStatus::Hit);
}

#[test]
fn misses_and_present_blocks_take_no_bandwidth() {
    for transport in TRANSPORTS {
        let rig = Rig::new();
        let mut caller = filled(&rig, transport, 1);
        rig.node.set_tenant_qos(TENANT, 1, 1024, 0);
        for _ in 0..3 {
            assert_eq!(caller.get(&[id_of(77)])[0].0, KeyStatus::Miss);
            assert_eq!(caller.put(2, &[block(0)]), [KeyStatus::Present]);
        }
        assert_eq!(traffic(&rig, "throttled"), 0);
    }
}

#[test]
fn a_waiting_request_is_refused_before_its_deadline_when_the_limit_falls() {
    let rig = Rig::new();
    let mut caller = filled(&rig, TransportKind::Tcp, 30);
    rig.node.set_tenant_qos(TENANT, 1, BLOCK, 0);
    caller.get(&ids(30));
    let waiting = send_get(&mut caller, 1);
    eventually("a deferred request", || traffic(&rig, "throttled") == 1);
    rig.node.set_tenant_qos(TENANT, 1, 1024, 0);
    rig.hold_up_ms(43_000);
    let answer = caller.answer(Kind::GetAnswer, waiting);
    assert_eq!(answer.header.status, AnswerStatus::Busy);
}

#[test]
fn a_small_get_overtakes_queued_bulk_responses() {
    let rig = Rig::new();
    let mut caller = filled(&rig, TransportKind::Tcp, 512);
    let bulk = [(); 3].map(|()| send_get(&mut caller, 512));
    eventually("queued responses", || traffic(&rig, "hits") == 3 * 512);
    eventually("the first on its way", || rig.counter("bytes_sent") > BLOCK);
    let small = send_get(&mut caller, 1);
    eventually("the small get", || traffic(&rig, "hits") > 3 * 512);
    for (request, keys) in [(bulk[0], 512), (small, 1), (bulk[1], 512), (bulk[2], 512)] {
        let answer = caller.answer(Kind::GetAnswer, request);
        let blocks = caller.read_blocks(&answer, keys);
        assert!(blocks.iter().all(|(status, _)| *status == KeyStatus::Hit));
    }
}

#[test]
fn a_get_behind_a_standing_queue_is_busy_before_that_queue_has_drained() {
    let rig = Rig::new();
    let mut caller = filled(&rig, TransportKind::Tcp, 512);
    caller.deadline_ms = 600_000;
    let queued = [(); 3].map(|()| send_get(&mut caller, 512));
    eventually("the first on its way", || rig.counter("bytes_sent") > BLOCK);
    eventually("queued responses", || traffic(&rig, "hits") == 3 * 512);
    rig.hold_up_ms(20_000);
    caller.deadline_ms = 60_000;
    let late = send_get(&mut caller, 512);
    eventually("a refusal", || traffic(&rig, "busy") == 512);
    let first = caller.answer(Kind::GetAnswer, queued[0]);
    caller.read_blocks(&first, 512);
    let refusal = caller.answer(Kind::GetAnswer, late);
    assert_eq!(refusal.header.status, AnswerStatus::Busy);
    assert!(refusal.text().contains("overloaded"));
}

#[test]
fn a_paced_link_serves_every_tenant_and_repair() {
    let rig = Rig::with_qos(QosSettings {
        network_bytes_per_s: 32 << 20,
        credit_bytes: 0,
        ..QosSettings::default()
    });
    let mut tenant = filled(&rig, TransportKind::Tcp, 16);
    rig.node.set_tenant_qos(TENANT, 7, 0, 0);
    let mut peers = [(); 3].map(|()| rig.open_node());
    for peer in &mut peers {
        (0..5).for_each(|_| _ = send_get(peer, 16));
    }
    (0..2).for_each(|_| _ = send_get(&mut tenant, 16));
    std::thread::scope(|scope| {
        for (caller, count) in peers.iter_mut().map(|it| (it, 5)).chain([(&mut tenant, 2)]) {
            scope.spawn(move || {
                for _ in 0..count {
                    let answer = caller.next();
                    let blocks = caller.read_blocks(&answer, 16);
                    assert!(blocks.iter().all(|(status, _)| *status == KeyStatus::Hit));
                }
            });
        }
    });
    eventually("nothing held", || rig.is_at_rest());
}
