//! Owners that rebuild one block at the same time end with different shards.

use std::collections::BTreeSet;

use super::durable::Durable;
use super::{BYTES_MAX, DEADLINE_MS, Owners, READER, SHARDS, chunks};
use crate::support::id_of;
use crate::support::ops::Block;

const PLACES: [[usize; 2]; 4] = [[0, 1], [1, 4], [0, 5], [4, 5]];
const BLOCKS: u64 = (SHARDS * (SHARDS - 1) / 2) as u64;

/// Gives `put` four chunks of each block, for the places that are not `empty`. Each block lacks
/// another pair of shards.
fn fill(empty: [usize; 2], put: impl Fn(usize, u64, &Block)) {
    let pairs = (0..SHARDS).flat_map(|last| (0..last).map(move |first| [first, last]));
    for (number, lost) in (0..).zip(pairs) {
        let chunks = chunks(id_of(number), number);
        let places = (0..SHARDS).filter(|place| !empty.contains(place));
        let shards = (0..SHARDS).rev().filter(|shard| !lost.contains(shard));
        for (place, shard) in places.zip(shards) {
            put(place, number, &chunks[shard]);
        }
    }
}

fn assert_whole(owners: &Owners, empty: [usize; 2]) {
    for number in 0..BLOCKS {
        let held: BTreeSet<_> = (0..SHARDS).map(|place| owners.get(place, number)).collect();
        let all = chunks(id_of(number), number).into_iter().map(|it| it.bytes);
        assert!(held == all.collect(), "block {number}, places {empty:?}");
    }
}

#[test]
fn of_a_cache_space() {
    for empty in PLACES {
        let owners = Owners::striped();
        fill(empty, |place, _, chunk| owners.put(place, 5, chunk));
        assert_eq!(empty.map(|it| owners.survey(it).missing), [BLOCKS; 2]);
        let made = empty.map(|place| owners.rebuild(place, BYTES_MAX).chunks);
        assert_eq!(made, [BLOCKS; 2]);
        assert_whole(&owners, empty);
    }
}

#[test]
fn of_a_durable_space() {
    for empty in PLACES {
        let cluster = Durable::of(Owners::striped());
        fill(empty, |place, number, it| cluster.put(place, number, 1, it));
        let request = cluster.owners.request();
        let rigs = empty.map(|place| &cluster.owners.rigs[place]);
        for rig in rigs {
            let surveyed = rig.node.survey_durable(&request).expect("a survey");
            assert_eq!(surveyed.missing, BLOCKS);
        }
        for rig in rigs {
            let ticket = rig.node_ticket(READER);
            let repaired = rig.node.repair(&ticket, BYTES_MAX, DEADLINE_MS);
            assert_eq!(repaired.rebuilt.chunks, BLOCKS);
        }
        assert_whole(&cluster.owners, empty);
    }
}

#[test]
fn if_one_of_them_inherits_a_shard_from_a_previous_owner() {
    for empty in PLACES {
        let mut cluster = Durable::of(Owners::new(SHARDS + 1, super::DATA, super::chunk_bytes()));
        // The last owner is new. The one that it replaces has a shard that no owner has.
        let empty = [empty[0], SHARDS - 1];
        let request = cluster.moving();
        fill(empty, |place, number, it| cluster.put(place, number, 1, it));
        for number in 0..BLOCKS {
            let held = |bytes: &Vec<u8>| {
                (0..SHARDS).any(|place| cluster.owners.get(place, number) == *bytes)
            };
            let all = chunks(id_of(number), number);
            let mut lost = all.iter().filter(|chunk| !held(&chunk.bytes));
            let left = lost.nth(number as usize % 2).expect("a lost shard");
            cluster.put(SHARDS, number, 1, left);
        }
        let rigs = empty.map(|place| &cluster.owners.rigs[place]);
        for rig in rigs {
            rig.node.survey_durable(&request).expect("a survey");
        }
        for rig in rigs {
            (rig.node).repair(&rig.node_ticket(READER), BYTES_MAX, DEADLINE_MS);
        }
        assert_whole(&cluster.owners, empty);
    }
}

#[test]
fn an_owner_that_finds_its_shard_on_a_later_one_reports_that_one() {
    let cluster = Durable::of(Owners::striped());
    let chunks = chunks(id_of(1), 1);
    for (place, shard) in [0, 3, 2, 3, 4, 5].into_iter().enumerate() {
        cluster.put(place, 1, 1, &chunks[shard]);
    }
    let request = cluster.owners.request();
    let reports = || {
        let nodes = cluster.owners.rigs.iter().map(|rig| &rig.node);
        let reports = nodes.flat_map(|node| {
            node.survey_durable(&request).expect("a survey");
            node.take_missed_writes()
        });
        reports.collect::<Vec<_>>()
    };
    assert_eq!(reports(), [(request.nodes[3].node, 1)]);
    let later = &cluster.owners.rigs[3];
    (later.node).repair(&later.node_ticket(READER), BYTES_MAX, DEADLINE_MS);
    assert!(cluster.owners.get(3, 1) == chunks[1].bytes);
    assert_eq!(reports(), []);
}
