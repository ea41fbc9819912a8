//! Calls that the client spreads over several threads.

use std::time::Instant;

use holdfast_client::{Client, OperationKind, TransportChoice};
use holdfast_wire::KeyStatus;

use crate::support::real::{BOOT, RealNode};
use crate::support::scripted::{Behaviour, ScriptedNode};
use crate::support::striped::{
    DEADLINE_MS, counter, fill_up, get, nodes, put, rotated, scheme, striped_with,
};
use crate::support::{
    Memory, PATIENCE, client, config, eventually, keys_of, map, random_bytes, start,
};

const BLOCK: usize = 1 << 20;
const BLOCKS: usize = 12;

/// A client with so many threads, whose nodes hold every chunk of the returned bytes.
fn filled(nodes: &[ScriptedNode], threads: usize) -> (Client, Vec<u8>) {
    let mut config = config();
    config.threads = threads;
    let client = striped_with(config, &nodes.iter().collect::<Vec<_>>(), scheme(), BLOCK);
    client.set_map(rotated(nodes)).expect("map");
    let bytes = random_bytes(BLOCK * BLOCKS, 8);
    fill_up(nodes, &client, &keys_of(BLOCKS, 8), &bytes);
    (client, bytes)
}

fn read(client: &Client, expected: &[u8]) {
    let (statuses, bytes) = get(client, &keys_of(BLOCKS, 8), BLOCK);
    assert_eq!(statuses, [KeyStatus::Hit; BLOCKS]);
    assert!(bytes == expected);
}

#[test]
fn workers_receive_for_one_large_get() {
    let nodes = nodes(6);
    let (client, bytes) = filled(&nodes, 4);
    eventually(
        "a worker takes a turn in a get that decodes nothing",
        || {
            let counts = || ["worker_turns", "stripes_computed"].map(|name| counter(&client, name));
            let before = counts();
            read(&client, &bytes);
            let after = counts();
            (after[0] > before[0] && after[1] == before[1]).then_some(())
        },
    );
    assert_eq!(counter(&client, "worker_threads"), 3);
}

#[test]
fn a_client_of_one_thread_starts_no_worker() {
    let nodes = nodes(6);
    let (client, bytes) = filled(&nodes, 1);
    read(&client, &bytes);
    assert_eq!(counter(&client, "worker_threads"), 0);
}

#[test]
fn concurrent_gets_decode_what_two_lost_nodes_held() {
    let nodes = nodes(6);
    let (client, bytes) = filled(&nodes, 4);
    for node in &nodes[..2] {
        node.behave(Behaviour::CloseMidGet);
    }
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| read(&client, &bytes));
        }
    });
    assert!(counter(&client, "stripes_computed") > 0);
}

#[test]
fn no_thread_writes_for_a_get_that_was_cancelled() {
    let nodes = nodes(6);
    let (client, bytes) = filled(&nodes, 4);
    let target = Memory::new(BLOCK * BLOCKS);
    let (keys, segments) = (keys_of(BLOCKS, 8), target.segments(BLOCKS, BLOCK));
    for _ in 0..8 {
        let get = start(
            &client,
            OperationKind::Get,
            &keys,
            Some(&segments),
            DEADLINE_MS,
        );
        std::thread::scope(|scope| {
            scope.spawn(|| get.wait(Instant::now() + PATIENCE));
            let has_begun = || target.bytes().iter().step_by(4096).any(|byte| *byte != 0);
            eventually("the first bytes arrive", || has_begun().then_some(()));
            get.cancel().expect("cancelled");
            target.fill(0);
        });
        read(&client, &bytes);
        assert!(target.bytes().iter().all(|byte| *byte == 0));
    }
}

#[test]
fn workers_copy_for_one_large_get_from_shared_memory() {
    let node = RealNode::start(1, 64);
    let mut config = config();
    (config.transport, config.boot_id) = (TransportChoice::SharedMemory, BOOT.to_owned());
    let only_node = map(1, std::slice::from_ref(&node.entry), &[]);
    let client = client(config, BLOCK as u32, 1, only_node);
    let bytes = random_bytes(BLOCK * BLOCKS, 8);
    assert_eq!(
        put(&client, &keys_of(BLOCKS, 8), &bytes),
        [KeyStatus::Stored; BLOCKS]
    );
    let before = counter(&client, "worker_turns");
    eventually("a worker takes a turn", || {
        read(&client, &bytes);
        (counter(&client, "worker_turns") > before).then_some(())
    });
}
