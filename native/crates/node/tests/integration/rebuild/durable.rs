//! Repair of durable spaces: one path for lost disks, missed writes and moves, whole or striped.

use std::ops::Range;

use holdfast_node::{SurveyRequest, Surveyed};
use holdfast_testing::CrashImage;
use holdfast_wire::{KeyStatus, Record};

use super::{BYTES_MAX, DATA, DEADLINE_MS, Owners, READER, SHARDS, chunks};
use crate::support::frames::Caller;
use crate::support::ops::Block;
use crate::support::rig::{GROUPS, Rig, SPACE};
use crate::support::{bytes_of, id_of};
use crate::{durable, stamps};

const ALL_GROUPS: usize = GROUPS as usize;

/// Owners with flash, of a durable space whose write quorum is all of them.
pub(super) struct Durable {
    pub(super) owners: Owners,
    images: Vec<CrashImage>,
}

fn start(place: usize, image: &CrashImage) -> Rig {
    Rig::over(durable::store(image, 50), |config| {
        config.identity.node = place as u64 + 1;
        config.fault_injection = true;
    })
}

impl Durable {
    pub(super) fn of(mut owners: Owners) -> Self {
        let images: Vec<_> = owners.rigs.iter().map(|_| durable::image()).collect();
        owners.rigs = images
            .iter()
            .enumerate()
            .map(|(at, it)| start(at, it))
            .collect();
        owners.space.write_quorum = owners.space.owners;
        Self { owners, images }
    }

    fn open(&self, place: usize) -> Caller {
        stamps::open(&self.owners.rigs[place], self.owners.space.spec.block_bytes)
    }

    pub(super) fn put(&self, place: usize, number: u64, counter: u64, block: &Block) {
        let (mut caller, stamp) = (self.open(place), stamps::stamp(counter));
        assert!(stamps::promise(&mut caller, number, stamp));
        let stored = caller.put(stamp.tag(), std::slice::from_ref(block));
        assert_eq!(stored, [KeyStatus::Stored]);
    }

    fn put_chunks(&self, places: Range<usize>, number: u64, counter: u64) {
        let chunks = chunks(id_of(number), number);
        places.for_each(|place| self.put(place, number, counter, &chunks[place]));
    }

    fn delete(&self, place: usize, number: u64, counter: u64) {
        let (mut caller, stamp) = (self.open(place), stamps::stamp(counter));
        assert!(stamps::promise(&mut caller, number, stamp));
        assert_ne!(stamps::delete(&mut caller, number, stamp), KeyStatus::Busy);
    }

    fn record(&self, place: usize, number: u64) -> Record {
        stamps::record(&mut self.open(place), number)
    }

    /// Surveys and repairs; returns what the survey found, and how many groups are complete.
    fn repair(&self, place: usize, request: &SurveyRequest) -> (Surveyed, usize) {
        let rig = &self.owners.rigs[place];
        let surveyed = rig.node.survey_durable(request).expect("a survey");
        assert_eq!(surveyed.next_group, 0);
        let ticket = rig.node_ticket(READER);
        let repaired = rig.node.repair(&ticket, BYTES_MAX, request.deadline_ms);
        (surveyed, repaired.complete.len())
    }

    /// A request by which the last node hands over to the one before it.
    pub(super) fn moving(&mut self) -> SurveyRequest {
        let last = self.owners.rigs.len() - 1;
        (self.owners.space.owners, self.owners.space.write_quorum) = (last as u8, last as u8);
        let mut request = self.owners.request();
        let owners: Vec<i32> = (0..last as i32).collect();
        let previous = [&owners[..last - 1], &[last as i32]].concat();
        request.width = last as u32;
        (request.owners, request.previous) =
            (owners.repeat(ALL_GROUPS), previous.repeat(ALL_GROUPS));
        request
    }
}

fn whole(number: u64, seed: u64) -> Block {
    let (id, bytes) = (id_of(number), bytes_of(seed, super::BLOCK_BYTES));
    Block { id, bytes }
}

#[test]
fn the_newest_record_wins_whether_it_is_a_put_or_a_delete() {
    let cluster = Durable::of(Owners::mirrored(2));
    // Place 0 missed the delete of key 1, and a delete and another put of key 2.
    for (place, number) in [(0, 1), (1, 1), (0, 2), (1, 2)] {
        cluster.put(place, number, 1, &whole(number, number));
    }
    cluster.delete(1, 1, 2);
    cluster.delete(1, 2, 2);
    cluster.put(1, 2, 3, &whole(2, 99));
    // It alone got a delete of key 3, which a later put overrides.
    cluster.delete(0, 3, 2);
    cluster.put(1, 3, 3, &whole(3, 3));
    for place in [1, 0] {
        assert_eq!(
            cluster.repair(place, &cluster.owners.request()).1,
            ALL_GROUPS
        );
    }
    for place in [0, 1] {
        let found = [1, 2, 3].map(|number| cluster.owners.get(place, number));
        assert!(found == [Vec::new(), whole(2, 99).bytes, whole(3, 3).bytes]);
    }
}

#[test]
fn lost_chunks_are_on_stable_storage_when_their_group_is_complete() {
    let mut cluster = Durable::of(Owners::striped());
    (0..10).for_each(|number| cluster.put_chunks(1..SHARDS, number, 1));
    let (surveyed, complete) = cluster.repair(0, &cluster.owners.request());
    assert_eq!((surveyed.missing, complete), (10, ALL_GROUPS));
    durable::fail(&cluster.images[0], cluster.owners.rigs.remove(0), 9);
    cluster.owners.rigs.insert(0, start(0, &cluster.images[0]));
    for number in 0..10 {
        assert!(cluster.owners.get(0, number) == chunks(id_of(number), number)[0].bytes);
    }
}

#[test]
fn an_entering_owner_copies_the_chunk_of_the_one_that_leaves() {
    let mut cluster = Durable::of(Owners::new(SHARDS + 1, DATA, super::chunk_bytes()));
    // Only four chunks are left, so the one of the previous owner must count.
    cluster.put_chunks(1..4, 1, 1);
    let leaving = chunks(id_of(1), 1).remove(4);
    cluster.put(SHARDS, 1, 1, &leaving);
    let request = cluster.moving();
    for place in [0, 5] {
        assert_eq!(cluster.repair(place, &request).1, ALL_GROUPS);
    }
    let [first, entering] = [0, 5].map(|place| cluster.owners.get(place, 1));
    assert!(first == leaving.bytes && entering == chunks(id_of(1), 1)[5].bytes);
}

#[test]
fn a_move_is_not_complete_while_its_source_cannot_be_read() {
    let mut cluster = Durable::of(Owners::mirrored(2));
    cluster.put(1, 1, 1, &whole(1, 1));
    // Its memory is empty after a start.
    durable::fail(&cluster.images[1], cluster.owners.rigs.remove(1), 5);
    cluster.owners.rigs.push(start(1, &cluster.images[1]));
    let mut request = cluster.moving();
    request.deadline_ms = 400;
    cluster.images[1].with_faults(|faults| faults.stalled = true);
    assert!(cluster.repair(0, &request).1 < ALL_GROUPS);
    cluster.images[1].with_faults(|faults| faults.stalled = false);
    request.deadline_ms = DEADLINE_MS;
    crate::support::eventually("the move ends", || {
        cluster.repair(0, &request).1 == ALL_GROUPS
    });
    assert!(cluster.owners.get(0, 1) == whole(1, 1).bytes);
}

#[test]
fn a_block_that_is_damaged_in_the_memory_of_its_source_comes_from_its_flash() {
    let cluster = Durable::of(Owners::mirrored(2));
    cluster.put(1, 1, 1, &whole(1, 1));
    let flipped = cluster.owners.rigs[1].node.flip_bit(SPACE, &id_of(1), 777);
    assert!(flipped.expect("fault injection"));
    assert_eq!(cluster.repair(0, &cluster.owners.request()).1, ALL_GROUPS);
    assert!(cluster.owners.get(0, 1) == whole(1, 1).bytes);
}

#[test]
fn a_torn_put_is_waited_for_only_while_others_may_have_the_rest() {
    let cluster = Durable::of(Owners::striped());
    cluster.put_chunks(0..usize::from(DATA) - 1, 1, 1);
    let mut request = cluster.owners.request();
    assert_eq!(cluster.repair(4, &request).1, ALL_GROUPS);
    request.up[5] = false;
    assert_eq!(cluster.repair(4, &request).1, ALL_GROUPS - 1);
}

#[test]
fn a_torn_put_is_dropped_once_nothing_has_spoken_for_it_for_long() {
    const GRACE_S: u64 = 100;
    let cluster = Durable::of(Owners::striped());
    let dropped_after = |seconds: u64, all_are_up: bool| {
        cluster.owners.rigs[0].hold_up_ms(seconds * 1000);
        let mut request = cluster.owners.request();
        request.torn_after_ms = GRACE_S * 1000;
        request.up[5] = all_are_up;
        cluster.repair(0, &request).0.dropped
    };
    cluster.put_chunks(0..1, 1, 1);
    assert_eq!(dropped_after(GRACE_S, true), 0, "age alone says nothing");
    cluster.put_chunks(0..1, 1, 2);
    assert_eq!(dropped_after(GRACE_S, true), 0, "a put counts on it");
    assert_eq!(dropped_after(GRACE_S, false), 0, "others may have the rest");
    assert_eq!(dropped_after(0, true), 0, "its time begins again");
    assert_eq!(dropped_after(GRACE_S, true), 1);
}

#[test]
fn a_tombstone_stays_until_no_node_at_all_has_the_block() {
    let mut cluster = Durable::of(Owners::mirrored(3));
    (
        cluster.owners.space.owners,
        cluster.owners.space.write_quorum,
    ) = (2, 2);
    // The third node is no owner any more, but the group may return to it.
    cluster.put(2, 1, 1, &whole(1, 1));
    cluster.delete(0, 1, 2);
    let stays = |third_is_up: bool| {
        (cluster.owners.rigs.iter()).for_each(|rig| rig.hold_up_ms(60_000));
        let mut request = cluster.owners.request();
        request.up[2] = third_is_up;
        cluster.repair(0, &request);
        cluster.record(0, 1).is_tombstone()
    };
    assert!(stays(true) && stays(false));
    let stray = &cluster.owners.rigs[2].node;
    while !stray.retain_groups(1, &[0], u32::MAX).expect("a bitmap") {}
    assert!(stays(false) && !stays(true));
    let is_promised = stamps::promise(&mut cluster.open(0), 1, stamps::stamp(2));
    assert!(!is_promised, "its stamp is never used again");
}
