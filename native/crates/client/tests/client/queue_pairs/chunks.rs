//! Erasure-coded blocks.

use holdfast_client::{Client, OperationKind, TransportChoice};
use holdfast_wire::KeyStatus;

use crate::support::device::{Device, LONG_MS, is_done};
use crate::support::scripted::ScriptedNode;
use crate::support::striped::{counter, nodes, rotated, scheme, striped_with};
use crate::support::{BLOCK, BLOCKS, Memory, config, eventually, keys_of, random_bytes, start};

/// Room for what one node is asked for, not for two.
const ONE_REQUEST: u64 = 640 << 10;
const AMPLE: u64 = 32 << 20;

fn client_of(nodes: &[ScriptedNode], transport: TransportChoice, window_bytes: u64) -> Client {
    let mut config = config();
    config.transport = transport;
    config.rdma = true;
    config.connections_per_node = 1;
    config.spare_chunks = 2;
    config.rdma_window_bytes = window_bytes;
    striped_with(config, &nodes.iter().collect::<Vec<_>>(), scheme(), BLOCK)
}

fn contents() -> Vec<u8> {
    random_bytes(BLOCK * BLOCKS, 5)
}

/// A device whose client has stored all chunks, the last time through a queue pair to each node.
fn filled<'a>(client: &'a Client, nodes: &'a [ScriptedNode]) -> Device<'a> {
    let mut device = Device::of_several(client, nodes);
    let source = device.register(Memory::of(contents()));
    eventually("a put by messages", || {
        device.carried = 0;
        device.call(OperationKind::Put, &source);
        (device.carried == nodes.len()).then_some(())
    });
    device
}

fn read(device: &mut Device<'_>) -> Memory {
    let target = Memory::new(BLOCK * BLOCKS);
    assert_eq!(
        device.call(OperationKind::Get, &target),
        [KeyStatus::Hit; BLOCKS]
    );
    assert!(target.bytes() == contents());
    target
}

#[test]
fn they_go_through_queue_pairs_alone() {
    let nodes = nodes(6);
    let client = client_of(&nodes, TransportChoice::Rdma, AMPLE);
    client.set_map(rotated(&nodes)).expect("map");
    read(&mut filled(&client, &nodes));
    assert!(
        nodes
            .iter()
            .all(|node| node.requests() == 0 || node.touched() > 0)
    );
    assert!(counter(&client, "remote_requests") >= 6 + 4);
}

#[test]
fn a_late_one_is_not_waited_for_and_never_reaches_the_callers_memory() {
    let nodes = nodes(6);
    let client = client_of(&nodes, TransportChoice::Rdma, AMPLE);
    let mut device = filled(&client, &nodes);
    device.stalled = vec![1];
    // A read that waited for the end of a queue pair would never end.
    device.is_slow_to_close = true;
    let target = eventually("a chunk that is late", || {
        let target = read(&mut device);
        (!device.held.is_empty()).then_some(target)
    });
    target.fill(7);
    device.release();
    assert!(target.bytes().iter().all(|byte| *byte == 7));
}

#[test]
fn nodes_that_stand_still_with_all_bounce_buffers_hold_no_read_up() {
    let nodes = nodes(6);
    let client = client_of(&nodes, TransportChoice::Rdma, ONE_REQUEST);
    let mut device = filled(&client, &nodes);
    device.stalled = vec![1, 4];
    read(&mut device);
}

#[test]
fn reads_at_once_share_few_bounce_buffers() {
    let nodes = nodes(6);
    let client = client_of(&nodes, TransportChoice::Rdma, 3 * ONE_REQUEST);
    let mut device = filled(&client, &nodes);
    let targets = [(); 8].map(|()| Memory::new(BLOCK * BLOCKS));
    let gets = targets.each_ref().map(|target| {
        let (keys, segments) = (keys_of(BLOCKS, 0), target.segments(BLOCKS, BLOCK));
        start(&client, OperationKind::Get, &keys, Some(&segments), LONG_MS)
    });
    for (get, target) in gets.iter().zip(&targets).rev() {
        assert_eq!(device.finish(get), [KeyStatus::Hit; BLOCKS]);
        assert!(target.bytes() == contents());
    }
}

#[test]
fn those_of_broken_queue_pairs_come_over_the_streams() {
    let nodes = nodes(6);
    let client = client_of(&nodes, TransportChoice::Tcp, AMPLE);
    let mut device = filled(&client, &nodes);
    device.holds_messages = true;
    let target = Memory::new(BLOCK * BLOCKS);
    let (keys, segments) = (keys_of(BLOCKS, 0), target.segments(BLOCKS, BLOCK));
    let get = start(&client, OperationKind::Get, &keys, Some(&segments), LONG_MS);
    device.work_until("a message to each node", |it| {
        is_done(&get) || it.held.len() == 6
    });
    for (pair, _) in &device.held {
        client.rdma_failed(*pair, "the cable is out").expect("told");
    }
    assert_eq!(device.finish(&get), [KeyStatus::Hit; BLOCKS]);
    assert!(target.bytes() == contents());
}

#[test]
fn they_come_over_the_streams_where_bounce_buffers_cannot_be_registered() {
    let nodes = nodes(6);
    let client = client_of(&nodes, TransportChoice::Rdma, AMPLE);
    let mut device = Device::of_several(&client, &nodes);
    device.refuses_memory = true;
    let source = device.register(Memory::of(contents()));
    device.call(OperationKind::Put, &source);
    read(&mut device);
    assert_eq!(device.carried, 0);
}
