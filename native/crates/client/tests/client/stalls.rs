//! Striped calls beside a node that stalls: doing without it takes nothing from calls that need it.

use std::time::{Duration, Instant};

use crate::support::scripted::{Behaviour, ScriptedNode};
use crate::support::striped::{
    BLOCK, BLOCKS, DEADLINE_MS, fill_up, filled, get, nodes, put, scheme, striped, striped_with,
};
use crate::support::{Memory, call, config, eventually, finish, keys_of, map, random_bytes, start};
use holdfast_client::{Client, ClientConfig, OperationKind};
use holdfast_erasure::Scheme;
use holdfast_wire::KeyStatus;

/// Several times the silence after which reads avoid a node.
const STALL: Duration = Duration::from_millis(500);
/// The index of the node that stalls. It has a data shard, so reads ask it.
const STALLED: usize = 1;

/// Reads blocks that do not need the stalled node, for the length of a stall.
fn read_through_a_stall(client: &Client, keys: &[[u8; 32]]) {
    let begin = Instant::now();
    for turn in 0.. {
        assert_eq!(get(client, keys, BLOCK).0, [KeyStatus::Hit; BLOCKS]);
        if turn >= 3 && begin.elapsed() > STALL {
            break;
        }
    }
}

#[test]
fn reads_that_need_a_stalled_node_wait_for_it() {
    let (nodes, client, whole, _) = filled();
    let (others, sparse) = ([7, 8].map(ScriptedNode::start), keys_of(BLOCKS, 4));
    let bytes = random_bytes(BLOCK * BLOCKS, 4);
    // Only four of the reader's six nodes get chunks of these blocks, so each of them is needed.
    let owners: Vec<_> = nodes[..4].iter().chain(&others).collect();
    let writer = striped(&owners, scheme(), BLOCK);
    eventually("the four nodes hold their chunks", || {
        put(&writer, &sparse, &bytes);
        let is_filled = |node: &ScriptedNode| node.blocks() == 2 * BLOCKS;
        nodes[..4].iter().all(is_filled).then_some(())
    });
    let begin_read = || {
        let target = Memory::new(BLOCK * BLOCKS);
        let (kind, segments) = (OperationKind::Get, target.segments(BLOCKS, BLOCK));
        let read = start(&client, kind, &sparse, Some(&segments), DEADLINE_MS);
        (read, target)
    };

    nodes[STALLED].behave(Behaviour::StallMidGet);
    let early = begin_read();
    read_through_a_stall(&client, &whole);
    let impatient = Memory::new(BLOCK * BLOCKS).segments(BLOCKS, BLOCK);
    let got = call(&client, OperationKind::Get, &sparse, Some(&impatient), 200);
    assert!(got.contains(&KeyStatus::TimedOut));
    let late = begin_read();
    read_through_a_stall(&client, &whole);
    nodes[STALLED].behave(Behaviour::Honest);
    for (read, target) in [early, late] {
        assert_eq!(finish(&read), [KeyStatus::Hit; BLOCKS]);
        assert!(target.bytes() == bytes);
    }
}

#[test]
fn a_put_that_needs_a_stalled_node_for_its_spare_chunk_waits_for_it() {
    let (nodes, client, whole, _) = filled();
    let mut entries: Vec<_> = nodes.iter().map(|node| node.entry.clone()).collect();
    entries[5].up = false;
    client.set_map(map(2, &entries, &[])).expect("map");
    nodes[STALLED].behave(Behaviour::StallMidGet);
    read_through_a_stall(&client, &whole);
    let source = Memory::of(random_bytes(BLOCK * BLOCKS, 5));
    let (keys, segments) = (keys_of(BLOCKS, 5), source.segments(BLOCKS, BLOCK));
    let kind = OperationKind::Put;
    let write = start(&client, kind, &keys, Some(&segments), DEADLINE_MS);
    read_through_a_stall(&client, &whole);
    nodes[STALLED].behave(Behaviour::Honest);
    assert_eq!(finish(&write), [KeyStatus::Stored; BLOCKS]);
    assert_eq!(nodes[STALLED].blocks(), 2 * BLOCKS);
}

#[test]
fn a_miss_does_not_wait_for_a_stalled_node() {
    let (nodes, client, _, _) = filled();
    nodes[STALLED].behave(Behaviour::Silent);
    let absent = keys_of(BLOCKS, 6);
    let found = call(&client, OperationKind::Exists, &absent, None, DEADLINE_MS);
    assert_eq!(found, [KeyStatus::Miss; BLOCKS]);
    assert_eq!(get(&client, &absent, BLOCK).0, [KeyStatus::Miss; BLOCKS]);
}

#[test]
fn a_node_that_stalls_beyond_the_connect_timeout_has_failed() {
    for (parity, kind) in [
        (2, OperationKind::Get),
        (1, OperationKind::Get),
        (2, OperationKind::Put),
    ] {
        let nodes = nodes(4 + u64::from(parity));
        let config = ClientConfig {
            connect_timeout_ms: 500,
            ..config()
        };
        let scheme = Scheme::new(4, parity).expect("a scheme");
        let client = striped_with(config, &nodes.iter().collect::<Vec<_>>(), scheme, BLOCK);
        let (keys, bytes) = (keys_of(BLOCKS, 7), random_bytes(BLOCK * BLOCKS, 7));
        fill_up(&nodes, &client, &keys, &bytes);
        let segments = Memory::of(bytes).segments(BLOCKS, BLOCK);
        let is_good = || {
            let stats = client.node_stats().expect("stats");
            let stalled = stats.iter().find(|it| it.node == nodes[STALLED].entry.id);
            stalled.expect("a node").state == "good"
        };
        nodes[STALLED].behave(Behaviour::Silent);
        eventually("the node has failed", || {
            call(&client, kind, &keys, Some(&segments), DEADLINE_MS);
            (!is_good()).then_some(())
        });
        nodes[STALLED].behave(Behaviour::Honest);
        eventually("the node is back", || is_good().then_some(()));
    }
}
