//! Nodes that were away hear of deletes, whatever became of those who were told meanwhile.

use holdfast_flash::FlashConfig;
use holdfast_node::Peer;
use holdfast_wire::{BlockId, KeyStatus, Kind, TransportKind};

use crate::block;
use crate::durable::{self, fail, image, over, over_with};
use crate::support::ops::{Block, keys_body};
use crate::support::rig::{NODE, Rig, SPACE};
use crate::support::{eventually, id_of};

const TCP: TransportKind = TransportKind::Tcp;
const DEADLINE_MS: u32 = 20_000;

fn ids(numbers: std::ops::Range<u64>) -> Vec<BlockId> {
    numbers.map(id_of).collect()
}

/// What `node` drops because `peer` was told to delete it.
fn catch_up(node: &Rig, peer: &Rig) -> u64 {
    let peer = Peer {
        node: NODE,
        address: peer.node.tcp_address().expect("a started node").to_string(),
        ticket: peer.node_ticket(8),
    };
    node.node.catch_up(&peer, DEADLINE_MS).expect("a peer")
}

#[test]
fn a_delete_is_known_after_a_restart_of_the_only_node_that_heard_of_it() {
    let blocks: Vec<Block> = (0..6).map(block).collect();
    for crash in [false, true] {
        let what = format!("crash: {crash}");
        let (image, away) = (image(), Rig::new());
        away.open(TCP).put(5, &blocks);
        let rig = over(&image, 50);
        let mut caller = rig.open(TCP);
        assert_eq!(caller.put(5, &blocks), [KeyStatus::Stored; 6]);
        assert_eq!(caller.delete(&ids(0..4)), [KeyStatus::Hit; 4]);
        // Another write of the same key is another block.
        caller.put(6, &blocks[..1]);
        drop(caller);
        match crash {
            true => fail(&image, rig, 3),
            false => drop(rig),
        }
        let rig = over(&image, 50);
        assert_eq!(catch_up(&away, &rig), 4, "{what}");
        let left = away.open(TCP).exists(&ids(0..6));
        assert_eq!(left, [false, false, false, false, true, true], "{what}");
    }
}

#[test]
fn what_a_later_put_found_of_a_durable_block_stays() {
    let (image, other_image) = (image(), image());
    let (rig, other) = (over(&image, 50), over(&other_image, 50));
    for rig in [&rig, &other] {
        let stored = durable::open(rig, TCP).put_stamped(5, &[block(0)]);
        assert_eq!(stored, [KeyStatus::Stored]);
    }
    // The delete reaches one of them, and the next put finds the block at the other.
    let mut caller = durable::open(&rig, TCP);
    assert_eq!(caller.delete_stamped(6, &ids(0..1)), [KeyStatus::Hit]);
    assert_eq!(caller.put_stamped(7, &[block(0)]), [KeyStatus::Stored]);
    assert_eq!(catch_up(&other, &rig), 0);
    assert_eq!(durable::open(&other, TCP).exists(&ids(0..1)), [true]);
}

#[test]
fn what_a_node_drops_by_itself_is_nobody_elses_delete() {
    let blocks: Vec<Block> = (0..4).map(block).collect();
    let (image, other) = (image(), Rig::new());
    let rig = over(&image, 50);
    for rig in [&rig, &other] {
        assert_eq!(rig.open(TCP).put(5, &blocks), [KeyStatus::Stored; 4]);
    }
    // Their group belongs to others from now on.
    eventually("they are gone", || {
        rig.node.retain_groups(1, &[0], u32::MAX).expect("a bitmap")
    });
    assert_eq!(rig.open(TCP).exists(&ids(0..4)), [false; 4]);
    drop(rig);
    let rig = over(&image, 50);
    assert_eq!(catch_up(&other, &rig), 0);
}

#[test]
fn a_delete_reaches_others_also_while_the_disk_is_silent() {
    let blocks: Vec<Block> = (0..4).map(block).collect();
    let (image, away) = (image(), Rig::new());
    away.open(TCP).put(5, &blocks);
    let rig = over(&image, 50);
    assert_eq!(rig.open(TCP).put(5, &blocks), [KeyStatus::Stored; 4]);
    drop(rig);
    // From here on they are on flash alone.
    let impatient = FlashConfig {
        unresponsive_after_ms: 500,
        ..FlashConfig::default()
    };
    let rig = over_with(&image, 50, impatient);
    image.with_faults(|faults| faults.stalled = true);
    let mut caller = rig.open(TCP);
    caller.send(Kind::Get, &keys_body(SPACE, 0, &ids(3..4)));
    eventually("the disk is silent", || {
        !rig.open(TCP).exists(&ids(0..4)).contains(&true)
    });
    let mut caller = rig.open(TCP);
    caller.deadline_ms = 300;
    caller.delete(&ids(0..2));
    assert_eq!(catch_up(&away, &rig), 2);
    image.with_faults(|faults| faults.stalled = false);
}
