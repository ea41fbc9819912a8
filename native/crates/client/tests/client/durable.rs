//! Puts of durable blocks: stored by the write quorum, unknown when it is not reached.

use crate::support::scripted::{Behaviour, ScriptedNode};
use crate::support::striped::{
    BLOCK, BLOCKS, DEADLINE_MS, durable, get, nodes, put, scheme, striped,
};
use crate::support::{
    Memory, SPACE, TENANT, call, client, config, eventually, keys_of, map, random_bytes, ticket,
};
use holdfast_client::{ClientConfig, NodeEntry, OperationKind, SpaceOwners};
use holdfast_wire::{KeyStatus, TicketKind};

/// Time for a put that cannot reach its quorum, ms.
const SHORT_MS: u64 = 2_000;

fn short_put(client: &holdfast_client::Client, keys: &[[u8; 32]], bytes: &[u8]) -> Vec<KeyStatus> {
    let source = Memory::of(bytes.to_vec());
    let segments = source.segments(keys.len(), bytes.len() / keys.len());
    call(client, OperationKind::Put, keys, Some(&segments), SHORT_MS)
}

#[test]
fn a_durable_put_waits_for_its_whole_quorum() {
    let nodes = nodes(6);
    let owners: Vec<&ScriptedNode> = nodes.iter().collect();
    let (all, five) = (durable(&owners, scheme(), 6), durable(&owners, scheme(), 5));
    let bytes = random_bytes(BLOCK * BLOCKS, 1);
    nodes[5].behave(Behaviour::Silent);
    let short = short_put(&all, &keys_of(BLOCKS, 1), &bytes);
    assert_eq!(short, [KeyStatus::Unknown; BLOCKS]);
    let enough = put(&five, &keys_of(BLOCKS, 2), &bytes);
    assert_eq!(enough, [KeyStatus::Stored; BLOCKS]);
}

#[test]
fn a_durable_put_that_ends_short_leaves_its_chunks() {
    eventually("a deadline between two attempts", put_short_and_then_whole);
}

/// Returns `None` if the deadline interrupted a write, which rightly has the status `Unknown`.
fn put_short_and_then_whole() -> Option<()> {
    let nodes = nodes(6);
    let owners: Vec<&ScriptedNode> = nodes.iter().collect();
    let client = durable(&owners, scheme(), 5);
    let bytes = random_bytes(BLOCK * BLOCKS, 3);
    for number in [1, 3, 4] {
        nodes[number].behave(Behaviour::Busy);
    }
    let keys = keys_of(BLOCKS, 3);
    let short = short_put(&client, &keys, &bytes);
    if short.contains(&KeyStatus::Unknown) {
        return None;
    }
    assert_eq!(short, [KeyStatus::Busy; BLOCKS]);
    assert!([0, 2, 5].iter().all(|at| nodes[*at].blocks() == BLOCKS));
    for number in [1, 3, 4] {
        nodes[number].behave(Behaviour::Honest);
    }
    assert_eq!(put(&client, &keys, &bytes), [KeyStatus::Stored; BLOCKS]);
    let (found, got) = get(&client, &keys, BLOCK);
    assert_eq!(found, [KeyStatus::Hit; BLOCKS]);
    assert!(got == bytes);
    Some(())
}

#[test]
fn chunks_that_were_there_count_by_the_shard_that_they_are() {
    let nodes = nodes(6);
    let owners: Vec<&ScriptedNode> = nodes.iter().collect();
    let bytes = random_bytes(BLOCK * BLOCKS, 4);
    let keys = keys_of(BLOCKS, 4);
    let client = durable(&owners, scheme(), 6);
    assert_eq!(put(&client, &keys, &bytes), [KeyStatus::Stored; BLOCKS]);
    assert_eq!(put(&client, &keys, &bytes), [KeyStatus::Present; BLOCKS]);
    // All owners change places, and the last one comes back empty: it must be given the shard
    // that is missing, not that of its place, or the block would be lost with two nodes.
    let turned: Vec<&ScriptedNode> = owners.iter().rev().copied().collect();
    let turned = durable(&turned, scheme(), 6);
    assert_eq!(put(&turned, &keys, &bytes), [KeyStatus::Present; BLOCKS]);
    call(
        &alone(&nodes[5]),
        OperationKind::Delete,
        &keys,
        None,
        DEADLINE_MS,
    );
    assert_eq!(nodes[5].blocks(), 0);
    assert_eq!(put(&turned, &keys, &bytes), [KeyStatus::Stored; BLOCKS]);
    // Blocks with other bytes under the same keys are in the way, and not counted.
    let others = random_bytes(BLOCK * BLOCKS, 5);
    assert_eq!(put(&client, &keys, &others), [KeyStatus::Refused; BLOCKS]);
    for node in &nodes[1..3] {
        call(
            &alone(node),
            OperationKind::Delete,
            &keys,
            None,
            DEADLINE_MS,
        );
    }
    let (found, got) = get(&turned, &keys, BLOCK);
    assert_eq!(found, [KeyStatus::Hit; BLOCKS]);
    assert!(got == bytes);
}

/// A client to which a node is the only owner.
fn alone(node: &ScriptedNode) -> holdfast_client::Client {
    client(
        config(),
        1,
        1,
        map(1, std::slice::from_ref(&node.entry), &[]),
    )
}

#[test]
fn copies_count_by_the_quorum_too() {
    let nodes = nodes(3);
    let entries: Vec<NodeEntry> = nodes.iter().map(|node| node.entry.clone()).collect();
    let bytes = random_bytes(BLOCK * BLOCKS, 6);
    let (all, two) = (
        mirrored(config(), &entries, 3),
        mirrored(config(), &entries, 2),
    );
    nodes[2].behave(Behaviour::Silent);
    let short = short_put(&all, &keys_of(BLOCKS, 6), &bytes);
    assert_eq!(short, [KeyStatus::Unknown; BLOCKS]);
    let enough = short_put(&two, &keys_of(BLOCKS, 7), &bytes);
    assert_eq!(enough, [KeyStatus::Stored; BLOCKS]);
}

fn mirrored(
    config: ClientConfig,
    entries: &[NodeEntry],
    write_quorum: u8,
) -> holdfast_client::Client {
    let client = client(config, BLOCK as u32, 3, map(1, entries, &[]));
    let owners = SpaceOwners {
        copies: 3,
        write_quorum,
        ..SpaceOwners::default()
    };
    let ticket = ticket(TicketKind::Space, BLOCK as u32);
    client
        .bind_space(TENANT, SPACE, BLOCK as u32, owners, &ticket)
        .expect("space");
    client
}

#[test]
fn readers_leave_unlike_chunks_of_durable_blocks_alone() {
    let nodes = nodes(6);
    let owners: Vec<&ScriptedNode> = nodes.iter().collect();
    let keys = keys_of(1, 8);
    for (at, node) in nodes.iter().enumerate() {
        let spares: Vec<ScriptedNode> = (20..25).map(ScriptedNode::start).collect();
        let mut row: Vec<&ScriptedNode> = spares.iter().collect();
        row.insert(at, node);
        let bytes = random_bytes(BLOCK, 8 + at as u64 % 2);
        put(&striped(&row, scheme(), BLOCK), &keys, &bytes);
    }
    let client = durable(&owners, scheme(), 5);
    assert_eq!(get(&client, &keys, BLOCK).0, [KeyStatus::Miss]);
    assert!(nodes.iter().all(|node| node.blocks() == 1));
}
