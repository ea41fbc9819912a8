//! Durable blocks reach the log in fair order, and one key's records in the order of their calls.

use std::ops::Range;

use holdfast_flash::{AppendFailure, Appended, Durability, FlashConfig, Flow};

use crate::support::{self, Stepped, rounds, spec};

const SPACE: u32 = 3;
const FLOOD: Flow = Flow { id: 1, weight: 1 };
const OTHER: Flow = Flow { id: 2, weight: 3 };
/// The most blocks in one write.
const BATCH_BLOCKS: usize = 6;

/// Few writes fly, so that they all lie in one segment and most of a flood waits in the backlog.
fn config() -> FlashConfig {
    FlashConfig {
        writes_in_flight_max: 4,
        ..support::config()
    }
}

fn append(bed: &mut Stepped, flow: Flow, numbers: Range<u64>, write_id: u32) {
    bed.flow = flow;
    let numbers: Vec<u64> = numbers.collect();
    let appended = bed.append(&spec(SPACE), Durability::Durable, &numbers, write_id);
    assert!(appended.iter().all(|it| *it == Appended::Queued));
}

/// A store whose disk has all the writes that it may have, with more of blocks 0 to 199 waiting.
fn flooded(seed: u64) -> Stepped {
    let mut bed = Stepped::create(config(), 16, seed);
    bed.image.with_faults(|faults| faults.stalled = true);
    append(&mut bed, FLOOD, 0..200, 1);
    bed.turn();
    bed.image.with_faults(|faults| faults.stalled = false);
    bed
}

/// Writes everything, and returns the blocks in the order in which they were acknowledged.
fn acknowledged(bed: &mut Stepped) -> Vec<u64> {
    bed.settle();
    let ends = bed.ends.try_iter();
    ends.map(|(number, end)| end.map(|()| number).expect("a stored block"))
        .collect()
}

#[test]
fn flows_and_repair_share_the_disk_by_weight_and_not_by_backlog() {
    let mut bed = Stepped::create(config(), 16, 1);
    append(&mut bed, FLOOD, 0..300, 1);
    append(&mut bed, OTHER, 1000..1100, 1);
    append(&mut bed, Flow::REPAIR, 2000..2050, 1);
    let order = acknowledged(&mut bed);
    let mut shares = [0; 3];
    for number in &order[..150] {
        shares[*number as usize / 1000] += 1;
    }
    assert_eq!((shares, order.len()), ([30, 90, 30], 450));
}

#[test]
fn a_write_waits_for_the_writes_in_flight_and_one_batch_but_not_for_the_backlog() {
    let mut bed = flooded(1);
    append(&mut bed, OTHER, 1000..1001, 1);
    let ahead = acknowledged(&mut bed).iter().position(|it| *it == 1000);
    let ahead_max = (config().writes_in_flight_max as usize + 1) * BATCH_BLOCKS + 1;
    assert!(ahead.expect("the block") <= ahead_max, "{ahead:?}");
}

#[test]
fn one_flow_keeps_its_order_and_fills_every_write_that_may_be_in_flight() {
    let mut bed = flooded(1);
    let (stats, writes) = (bed.store.stats(), config().writes_in_flight_max);
    assert_eq!(stats.counters.batches, u64::from(writes));
    assert_eq!(stats.queued, 200 - u64::from(writes) * BATCH_BLOCKS as u64);
    assert_eq!(acknowledged(&mut bed), Vec::from_iter(0..200));
}

#[test]
fn a_block_that_is_deleted_in_the_backlog_never_follows_its_tombstone() {
    for seed in 0..rounds(4, 100) {
        let mut bed = flooded(seed);
        bed.image.with_faults(|faults| faults.slow = true);
        // Block 1 is in flight, block 25 is ordered, and the others are in the backlog.
        let (_, deleted) = bed.delete(SPACE, &[1, 25, 198, 199]);
        append(&mut bed, OTHER, 199..200, 2);
        bed.settle();
        assert_eq!(deleted.try_recv(), Ok(Ok(())));
        let mut failed: Vec<_> = bed.ends.try_iter().filter(|it| it.1.is_err()).collect();
        failed.sort_by_key(|(number, _)| *number);
        let deleted = [1, 25, 198, 199].map(|number| (number, Err(AppendFailure::Deleted)));
        assert_eq!(failed, deleted);
        let stats = bed.store.stats();
        assert_eq!((stats.queued, stats.queued_bytes), (0, 0));
        let (mut bed, _) = bed.crash(config(), seed);
        assert_eq!(bed.found(SPACE, &[1, 25, 198]), [false; 3], "seed {seed}");
        let written_by = bed.read(SPACE, 199).map(|read| read.map(|it| it.1));
        assert_eq!(written_by, Some(Ok(2)), "seed {seed}");
    }
}

#[test]
fn a_store_that_fails_ends_every_block_of_the_backlog() {
    let mut bed = flooded(1);
    bed.image.with_faults(|faults| faults.syncs_failing = 1);
    bed.settle();
    let ends: Vec<_> = bed.ends.try_iter().map(|(_, end)| end).collect();
    assert_eq!(ends, [Err(AppendFailure::Failed); 200]);
    assert_eq!(bed.store.stats().queued_bytes, 0);
}

#[test]
fn a_flood_keeps_less_in_flight_while_another_flow_makes_small_writes() {
    let batches_in_flight = |small: Flow, pause_ms: u64| {
        let mut bed = Stepped::create(support::config(), 16, 1);
        append(&mut bed, small, 1000..1001, 1);
        bed.settle();
        bed.now += pause_ms;
        bed.image.with_faults(|faults| faults.stalled = true);
        append(&mut bed, FLOOD, 0..200, 1);
        bed.turn();
        bed.store.stats().counters.batches - 1
    };
    assert_eq!(batches_in_flight(OTHER, 0), 4);
    assert_eq!(batches_in_flight(OTHER, 1000), 24);
    assert_eq!(batches_in_flight(FLOOD, 0), 24);
}
