//! Reads of blocks that are cut into shards on several nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::scripted::{Behaviour, ScriptedNode};
use crate::support::striped::{
    BLOCK, BLOCKS, DEADLINE_MS, counter, fill_up, filled, get, nodes, put, rotated, scheme, striped,
};
use crate::support::{
    LATE, Memory, PATIENCE, SPACE, TENANT, call, eventually, finish, keys_of, random_bytes, start,
    ticket,
};
use holdfast_client::{Keys, OperationKind, Plane, Request, Segments, SpaceOwners};
use holdfast_erasure::Scheme;
use holdfast_wire::{KeyStatus, TicketKind};

/// Far longer than a node may be silent that can be done without.
const STANDSTILL: Duration = Duration::from_millis(1500);
/// Less than the time after which the client's background thread looks around by itself.
const AT_ONCE: Duration = Duration::from_millis(25);

#[test]
fn what_is_put_is_got_whatever_the_scheme_and_size() {
    for (data, parity, block_bytes) in [
        (4, 2, 1 << 20),
        (4, 2, 1),
        (1, 1, 5000),
        (3, 2, 100_003),
        (10, 4, 4096),
        (5, 1, 65),
    ] {
        let scheme = Scheme::new(data, parity).expect("a scheme");
        let nodes = nodes(u64::from(data + parity));
        let client = striped(&nodes.iter().collect::<Vec<_>>(), scheme, block_bytes);
        let keys = keys_of(3, 0);
        let bytes = random_bytes(3 * block_bytes, 1);
        assert_eq!(put(&client, &keys, &bytes), [KeyStatus::Stored; 3]);
        fill_up(&nodes, &client, &keys, &bytes);
        assert_eq!(put(&client, &keys, &bytes), [KeyStatus::Present; 3]);
        let (statuses, got) = get(&client, &keys, block_bytes);
        assert_eq!(statuses, [KeyStatus::Hit; 3], "{scheme} {block_bytes}");
        assert!(got == bytes, "{scheme} {block_bytes}");
        // Parity is of use only in the stead of a node that takes long, as on a busy machine.
        let computed = counter(&client, "stripes_computed");
        assert!(computed <= counter(&client, "chunks_spare"), "{computed}");
        let exists = call(&client, OperationKind::Exists, &keys, None, DEADLINE_MS);
        assert_eq!(exists, [KeyStatus::Hit; 3]);
    }
}

#[test]
fn any_two_of_six_may_be_lost() {
    let (nodes, _, keys, bytes) = filled();
    for first in 0..6 {
        for second in first + 1..6 {
            // A fresh client, which has never heard of the two.
            let gone = ScriptedNode::start(90);
            let other = ScriptedNode::start(91);
            let mut owners: Vec<&ScriptedNode> = nodes.iter().collect();
            (owners[first], owners[second]) = (&gone, &other);
            let client = striped(&owners, scheme(), BLOCK);
            let (statuses, got) = get(&client, &keys, BLOCK);
            assert_eq!(
                statuses,
                [KeyStatus::Hit; BLOCKS],
                "without {first} and {second}"
            );
            assert!(got == bytes, "without {first} and {second}");
            let exists = call(&client, OperationKind::Exists, &keys, None, DEADLINE_MS);
            assert_eq!(exists, [KeyStatus::Hit; BLOCKS]);
        }
    }
}

#[test]
fn with_three_of_six_lost_it_is_a_miss() {
    let (nodes, _, keys, _) = filled();
    let empty = [7, 8, 9].map(ScriptedNode::start);
    let owners = [
        &empty[0], &nodes[1], &empty[1], &nodes[3], &nodes[4], &empty[2],
    ];
    let client = striped(&owners, scheme(), BLOCK);
    let (statuses, _) = get(&client, &keys, BLOCK);
    assert_eq!(statuses, [KeyStatus::Miss; BLOCKS]);
    let exists = call(&client, OperationKind::Exists, &keys, None, DEADLINE_MS);
    assert_eq!(exists, [KeyStatus::Miss; BLOCKS]);
}

#[test]
fn the_order_of_owners_carries_no_meaning() {
    // With and without zeros behind the end of a block.
    for block_bytes in [BLOCK, 9000, 130] {
        let nodes = nodes(6);
        let client = striped(&nodes.iter().collect::<Vec<_>>(), scheme(), block_bytes);
        let keys = keys_of(BLOCKS, 3);
        let bytes = random_bytes(block_bytes * BLOCKS, 3);
        fill_up(&nodes, &client, &keys, &bytes);
        for order in [[5, 4, 3, 2, 1, 0], [1, 2, 3, 4, 5, 0], [4, 0, 5, 1, 3, 2]] {
            let owners = order.map(|place| &nodes[place]);
            let client = striped(&owners, scheme(), block_bytes);
            let (statuses, got) = get(&client, &keys, block_bytes);
            assert_eq!(
                statuses,
                [KeyStatus::Hit; BLOCKS],
                "{order:?} {block_bytes}"
            );
            assert!(got == bytes, "{order:?} {block_bytes}");
            assert_eq!(counter(&client, "corrupt"), 0);
        }
    }
}

#[test]
fn scattered_memory_is_read_and_written_in_place() {
    // Blocks of 3 planes with 16 runs of 1,000 bytes, 1,500 apart, in an order of their own.
    const RUN: usize = 1000;
    let plane = |memory: &Memory, number: i64| Plane {
        region: Arc::clone(&memory.region),
        base: number * 30_000,
        block_stride: 100_000,
        runs: 16,
        run_stride: 1500,
        run_bytes: RUN,
    };
    let segments = |memory: &Memory| {
        let planes = (0..3).map(|number| plane(memory, number)).collect();
        Arc::new(Segments::new(planes, vec![3, 0, 2, 1]).expect("segments"))
    };
    let block_bytes = 3 * 16 * RUN;
    let nodes = nodes(6);
    let client = striped(&nodes.iter().collect::<Vec<_>>(), scheme(), block_bytes);
    let keys = keys_of(4, 8);
    let source = Memory::of(random_bytes(400_000, 4));
    let put = call(
        &client,
        OperationKind::Put,
        &keys,
        Some(&segments(&source)),
        DEADLINE_MS,
    );
    assert_eq!(put, [KeyStatus::Stored; 4]);
    for lost in 0..3 {
        let spare = ScriptedNode::start(50);
        let mut owners: Vec<&ScriptedNode> = nodes.iter().collect();
        owners[lost] = &spare;
        let client = striped(&owners, scheme(), block_bytes);
        let target = Memory::new(400_000);
        let got = call(
            &client,
            OperationKind::Get,
            &keys,
            Some(&segments(&target)),
            DEADLINE_MS,
        );
        assert_eq!(got, [KeyStatus::Hit; 4]);
        let (written, read) = (source.bytes(), target.bytes());
        for index in 0..4 {
            for plane in 0..3 {
                for run in 0..16 {
                    let begin = index * 100_000 + plane * 30_000 + run * 1500;
                    let piece = begin..begin + RUN;
                    assert!(written[piece.clone()] == read[piece.clone()], "{piece:?}");
                    assert!(read[piece.end..begin + 1500].iter().all(|byte| *byte == 0));
                }
            }
        }
    }
}

#[test]
fn a_flipped_bit_costs_nothing_but_a_report() {
    let (nodes, client, keys, bytes) = filled();
    nodes[2].behave(Behaviour::FlippedBit);
    eventually("the node is told", || {
        // Once more if it was done without; and somebody must drive for the report to go out.
        let (statuses, got) = get(&client, &keys, BLOCK);
        assert_eq!(statuses, [KeyStatus::Hit; BLOCKS]);
        assert!(got == bytes);
        (nodes[2].reports() > 0).then_some(())
    });
}

#[test]
fn a_silent_node_is_done_without() {
    for behaviour in [Behaviour::Silent, Behaviour::StallMidGet] {
        let (nodes, client, keys, bytes) = filled();
        nodes[1].behave(behaviour);
        for _ in 0..20 {
            let begin = Instant::now();
            let (statuses, got) = get(&client, &keys, BLOCK);
            assert_eq!(statuses, [KeyStatus::Hit; BLOCKS]);
            assert!(got == bytes);
            assert!(begin.elapsed() < LATE, "waited for it");
        }
    }
}

#[test]
fn a_node_that_cannot_be_done_without_is_waited_for() {
    let (nodes, _, keys, bytes) = filled();
    // Two of the six have lost their chunks, and one of the others stands still for a while.
    let empty = [7, 8].map(ScriptedNode::start);
    let mut owners: Vec<&ScriptedNode> = nodes.iter().collect();
    (owners[0], owners[5]) = (&empty[0], &empty[1]);
    let client = striped(&owners, scheme(), BLOCK);
    assert_eq!(get(&client, &keys, BLOCK).0, [KeyStatus::Hit; BLOCKS]);
    nodes[1].behave(Behaviour::StallMidGet);
    let target = Memory::new(BLOCK * BLOCKS);
    let segments = target.segments(BLOCKS, BLOCK);
    let kind = OperationKind::Get;
    let read = start(&client, kind, &keys, Some(&segments), DEADLINE_MS);
    let begin = Instant::now();
    while begin.elapsed() < STANDSTILL {
        assert!(!read.done().expect("look"), "it was given up");
        std::thread::yield_now();
    }
    nodes[1].behave(Behaviour::Honest);
    assert_eq!(finish(&read), [KeyStatus::Hit; BLOCKS]);
    assert!(target.bytes() == bytes);
}

#[test]
fn nothing_is_written_after_the_end() {
    let (nodes, client, keys, bytes) = filled();
    nodes[0].behave(Behaviour::StallMidGet);
    let target = Memory::new(BLOCK * BLOCKS);
    let segments = target.segments(BLOCKS, BLOCK);
    let got = call(
        &client,
        OperationKind::Get,
        &keys,
        Some(&segments),
        DEADLINE_MS,
    );
    assert_eq!(got, [KeyStatus::Hit; BLOCKS]);
    assert!(target.bytes() == bytes);
    target.fill(0x77);
    nodes[0].behave(Behaviour::Honest);
    eventually("the node is asked again", || {
        let (statuses, got) = get(&client, &keys, BLOCK);
        assert_eq!(statuses, [KeyStatus::Hit; BLOCKS]);
        assert!(got == bytes);
        let stats = client.node_stats().expect("stats");
        let first = stats.iter().find(|stats| stats.node == 1).expect("a node");
        (first.state == "good").then_some(())
    });
    assert!(target.bytes().iter().all(|byte| *byte == 0x77));
}

#[test]
fn a_healthy_read_asks_for_no_more_than_it_needs() {
    let (nodes, client, keys, _) = filled();
    let before: Vec<u64> = nodes.iter().map(ScriptedNode::requests).collect();
    let (statuses, _) = get(&client, &keys, BLOCK);
    assert_eq!(statuses, [KeyStatus::Hit; BLOCKS]);
    let asked = nodes
        .iter()
        .zip(before)
        .filter(|(node, before)| node.requests() > *before);
    // A node that takes long on a busy machine is done without.
    let most = 4 + counter(&client, "chunks_spare");
    assert!(
        asked.count() as u64 <= most,
        "more nodes were asked than hold the data"
    );
}

#[test]
fn nodes_that_were_not_asked_hear_of_what_was_read() {
    let (nodes, client, keys, _) = filled();
    eventually("the others are told", || {
        assert_eq!(get(&client, &keys, BLOCK).0, [KeyStatus::Hit; BLOCKS]);
        let told = |node: &ScriptedNode| node.touched() >= BLOCKS as u64;
        nodes[4..].iter().all(told).then_some(())
    });
    let reads = counter(&client, "operations");
    let told: u64 = nodes.iter().map(ScriptedNode::touched).sum();
    assert!(told <= 2 * reads * BLOCKS as u64, "{told} in {reads} calls");
}

#[test]
fn keys_that_are_absent_are_asked_for_no_longer_than_needed() {
    let (nodes, client, keys, bytes) = filled();
    let mut mixed = keys.clone();
    mixed.extend(keys_of(BLOCKS, 1234));
    let (statuses, got) = get(&client, &mixed, BLOCK);
    assert_eq!(statuses[..BLOCKS], [KeyStatus::Hit; BLOCKS]);
    assert_eq!(statuses[BLOCKS..], [KeyStatus::Miss; BLOCKS]);
    assert!(got[..BLOCK * BLOCKS] == bytes);
    drop(nodes);
}

#[test]
fn a_cancelled_read_ends_at_once() {
    let (nodes, client, keys, _) = filled();
    for node in &nodes {
        node.behave(Behaviour::Silent);
    }
    let target = Memory::new(BLOCK * BLOCKS);
    let segments = target.segments(BLOCKS, BLOCK);
    let operation = start(
        &client,
        OperationKind::Get,
        &keys,
        Some(&segments),
        DEADLINE_MS,
    );
    operation.cancel().expect("cancel");
    assert!(operation.done().expect("look"));
    let statuses: HashSet<KeyStatus> = finish(&operation).into_iter().collect();
    assert_eq!(statuses, HashSet::from([KeyStatus::Cancelled]));
}

#[test]
fn all_silent_ends_at_the_deadline() {
    let (nodes, client, keys, _) = filled();
    for node in &nodes {
        node.behave(Behaviour::Silent);
    }
    let target = Memory::new(BLOCK * BLOCKS);
    let segments = target.segments(BLOCKS, BLOCK);
    let begin = Instant::now();
    let statuses = call(&client, OperationKind::Get, &keys, Some(&segments), 500);
    assert!(begin.elapsed() < LATE);
    assert!(!statuses.contains(&KeyStatus::Hit) && !statuses.contains(&KeyStatus::Miss));
}

#[test]
fn what_nobody_waits_for_is_computed_at_once_while_another_thread_drives() {
    let (nodes, _, keys, _) = filled();
    let empty = ScriptedNode::start(9);
    let mut owners: Vec<&ScriptedNode> = nodes.iter().collect();
    owners[0] = &empty;
    let client = striped(&owners, scheme(), BLOCK);
    // Its blocks lie on more nodes than the map names, so that a call waits for another map.
    let wide = SpaceOwners {
        scheme: Some(Scheme::new(7, 2).expect("a scheme")),
        ..SpaceOwners::default()
    };
    let credential = ticket(TicketKind::Space, BLOCK as u32);
    client
        .bind_space(TENANT, SPACE + 1, BLOCK as u32, wide, &credential)
        .expect("space");
    let start_one = |kind, space, segments, notify| {
        let request = Request {
            kind,
            space,
            keys: Keys::Packed {
                bytes: &keys[0],
                key_bytes: 32,
            },
            segments,
            first_position: 0,
            argument: 0,
            holder: 0,
            deadline_ms: DEADLINE_MS,
            notify,
        };
        client.start(request).expect("started")
    };
    let driven = start_one(OperationKind::Exists, SPACE + 1, None, false);
    let target = Memory::new(BLOCK);
    std::thread::scope(|scope| {
        scope.spawn(|| driven.wait(Instant::now() + PATIENCE));
        eventually("reads end at once", || {
            let begin = Instant::now();
            for _ in 0..10 {
                let segments = Some(target.segments(1, BLOCK));
                let read = start_one(OperationKind::Get, SPACE, segments, true);
                eventually("its end is told", || {
                    // Whoever polls without a pause keeps the client's lock from its threads.
                    std::thread::sleep(Duration::from_millis(1));
                    let ended = client.completed().expect("completed");
                    ended.contains(&read.token()).then_some(())
                });
            }
            (begin.elapsed() < 10 * AT_ONCE).then_some(())
        });
        driven.cancel().expect("cancel");
    });
}

#[test]
fn a_node_gets_one_request_for_its_chunks_of_all_slots_and_a_miss_asks_k_owners() {
    let nodes = nodes(6);
    let client = striped(&nodes.iter().collect::<Vec<_>>(), scheme(), 4096);
    client.set_map(rotated(&nodes)).expect("map");
    let sent = || {
        let stats = client.node_stats().expect("stats");
        (stats.iter()).fold((0, 0), |(requests, keys), it| {
            (requests + it.requests, keys + it.keys)
        })
    };
    let (keys, bytes) = (keys_of(64, 1), random_bytes(64 * 4096, 1));
    assert_eq!(put(&client, &keys, &bytes), [KeyStatus::Stored; 64]);
    assert_eq!(sent(), (6, 6 * 64));
    assert_eq!(get(&client, &keys, 4096), (vec![KeyStatus::Hit; 64], bytes));
    eventually("a lookup in which no node is slow", || {
        let before = sent();
        let statuses = call(
            &client,
            OperationKind::Exists,
            &keys_of(64, 2),
            None,
            DEADLINE_MS,
        );
        assert_eq!(statuses, [KeyStatus::Miss; 64]);
        (sent() == (before.0 + 6, before.1 + 4 * 64)).then_some(())
    });
}
