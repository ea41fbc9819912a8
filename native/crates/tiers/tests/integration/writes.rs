//! What is committed in memory comes to flash behind the answer, and nothing that was dropped does.

use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};

use crate::support::{BLOCK_BYTES, Bed, WAIT_MAX, eventually, fill, id, spec};
use holdfast_checksum::crc32c;
use holdfast_engine::{PutKey, Reservation, SpaceSpec};
use holdfast_tiers::{DurableDone, NotDurable, ReservedBlock};

#[test]
fn what_was_put_is_found_after_a_restart() {
    let bed = Bed::new(64);
    let numbers: Vec<u64> = (0..100).collect();
    assert_eq!(bed.put(&spec(), &numbers), 100);
    let bed = bed.restart();
    assert!(!bed.report.created);
    assert_eq!(
        bed.report.segments_scanned, 0,
        "it was closed in good order"
    );
    assert_eq!(bed.get(&numbers), vec![true; 100]);
}

#[test]
fn a_burst_beyond_what_may_be_held_waits_by_name() {
    let bed = Bed::new(64);
    bed.image.with_faults(|faults| faults.stalled = true);
    let numbers: Vec<u64> = (0..100).collect();
    for numbers in numbers.chunks(10) {
        assert_eq!(bed.put(&spec(), numbers), 10);
    }
    // An eighth of 8 MiB may be held.
    let stats = || bed.store.stats().expect("flash");
    eventually("the first are handed over", || stats().write_back_bytes > 0);
    assert!(stats().write_back_bytes <= 1 << 20);
    assert!(stats().write_back >= 80);
    bed.image.with_faults(|faults| faults.stalled = false);
    bed.settle();
    assert_eq!(stats().flash.blocks, 100);
    assert_eq!(stats().write_back_dropped, 0);
}

#[test]
fn a_block_larger_than_may_be_held_or_written_stops_no_other() {
    let bed = Bed::new(64);
    let large = SpaceSpec {
        space: 10,
        // More than an eighth of memory, and more than a quarter of a segment.
        block_bytes: (1 << 20) - 64,
        ..spec()
    };
    assert_eq!(bed.put(&large, &[1, 2]), 2);
    assert_eq!(bed.put(&spec(), &[1, 2]), 2);
    bed.settle();
    bed.forget(&spec(), &[1, 2]);
    assert_eq!(bed.get(&[1, 2]), [true, true]);
    assert_eq!(bed.store.stats().expect("flash").write_back_dropped, 2);
}

#[test]
fn a_deleted_block_does_not_come_back_by_a_write_behind() {
    let bed = Bed::new(64);
    bed.image.with_faults(|faults| faults.stalled = true);
    let numbers: Vec<u64> = (0..60).collect();
    for numbers in numbers.chunks(10) {
        bed.put(&spec(), numbers);
    }
    // Some are being written, the others wait by name.
    let store = &bed.store;
    let stats = || store.stats().expect("flash");
    eventually("the first are handed over", || stats().write_back_bytes > 0);
    let ids = crate::support::ids(&numbers);
    let mut there = vec![false; 60];
    store.delete(
        crate::support::SPACE,
        &ids,
        bed.now,
        &mut there,
        Box::new(|_| {}),
    );
    assert_eq!(there, vec![true; 60]);
    bed.image.with_faults(|faults| faults.stalled = false);
    bed.settle();
    assert_eq!(bed.exists(&numbers), vec![false; 60]);
    let bed = bed.restart();
    assert_eq!(bed.exists(&numbers), vec![false; 60]);
}

#[test]
fn a_deleted_block_stays_away_after_a_crash() {
    for seed in 0..5 {
        let bed = Bed::new(64);
        bed.put_below(&spec(), &[1, 2, 3]);
        bed.put(&spec(), &[4]);
        assert_eq!(bed.delete(&[1, 4, 9]), [true, true, false]);
        let bed = bed.crash(seed);
        assert_eq!(bed.exists(&[1, 4, 9]), [false; 3], "seed {seed}");
    }
}

#[test]
fn a_delete_of_a_write_spares_what_was_put_again_in_either_tier() {
    let bed = Bed::new(64);
    // Blocks 1 on flash alone, 2 in both tiers, 3 and 4 on their way there; all of write 7.
    bed.put_below(&spec(), &[1]);
    bed.put(&spec(), &[2]);
    bed.settle();
    bed.image.with_faults(|faults| faults.stalled = true);
    bed.put(&spec(), &[3, 4]);
    let delete = |write_id| {
        let writes = [1, 2, 3, 9].map(|number| (id(number), write_id));
        let mut there = [true; 4];
        (bed.store).delete_writes(crate::support::SPACE, &writes, bed.now, &mut there);
        there
    };
    assert_eq!(delete(6), [false; 4]);
    assert_eq!(bed.exists(&[1, 2, 3, 4]), [true; 4]);
    assert_eq!(delete(7), [true, true, true, false]);
    assert_eq!(bed.exists(&[1, 2, 3, 4]), [false, false, false, true]);
    bed.image.with_faults(|faults| faults.stalled = false);
    bed.settle();
    let bed = bed.restart();
    assert_eq!(bed.exists(&[1, 2, 3, 4]), [false, false, false, true]);
    assert_eq!(bed.store.take_deletions(), [], "no caller asked for it");
}

#[test]
fn a_block_that_flash_forgot_stays_deleted_as_well() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2]);
    // The disk cannot read it now, so that the index forgets it; its record stays.
    bed.image
        .with_faults(|faults| faults.unreadable = vec![(4 << 20) + 2 * 4096]);
    assert_eq!(bed.get(&[1, 2]), [false, true]);
    assert_eq!(bed.delete(&[1]), [false]);
    bed.image.with_faults(|faults| faults.unreadable.clear());
    let bed = bed.restart();
    assert_eq!(bed.exists(&[1, 2]), [false, true]);
}

#[test]
fn a_dropped_space_does_not_come_back() {
    let bed = Bed::new(64);
    let other = SpaceSpec {
        space: 10,
        ..spec()
    };
    bed.put(&other, &[1]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let numbers: Vec<u64> = (0..40).collect();
    for numbers in numbers.chunks(10) {
        bed.put(&spec(), numbers);
    }
    bed.store.drop_space(crate::support::SPACE);
    bed.image.with_faults(|faults| faults.stalled = false);
    bed.settle();
    assert_eq!(bed.exists(&numbers), vec![false; 40]);
    let bed = bed.restart();
    bed.store.set_spaces_alive(&[10]);
    assert_eq!(bed.exists(&numbers), vec![false; 40]);
    let mut out = [false];
    bed.store.exists(10, &[id(1)], bed.now, &mut out);
    assert_eq!(out, [true]);
}

#[test]
fn blocks_end_with_their_time_also_after_pauses_and_restarts() {
    let ttl = SpaceSpec {
        ttl_s: 100,
        ..spec()
    };
    // Births repeat after 400 s: nobody may take an old block for a young one.
    for pause_s in [97, 101, 250, 399, 401, 450, 799, 805, 2000] {
        let mut bed = Bed::new(64);
        bed.put_below(&ttl, &[1]);
        bed.now += pause_s * 1000;
        assert_eq!(bed.exists(&[1]), [pause_s < 100], "after {pause_s} s");
        bed.put_below(&ttl, &[2]);
        assert_eq!(bed.exists(&[1, 2]), [pause_s < 100, true]);
    }
    let mut bed = Bed::new(64);
    bed.put_below(&ttl, &[1]);
    bed.now += 60_000;
    bed.put_below(&ttl, &[2]);
    let mut bed = bed.restart();
    bed.now += 50_000;
    assert_eq!(bed.exists(&[1, 2]), [false, true]);
    assert_eq!(bed.get(&[2]), [true]);
    bed.now += 51_000;
    assert_eq!(
        bed.exists(&[2]),
        [false],
        "its copy in memory is as old as it is"
    );
}

#[test]
fn a_tenant_at_its_limit_keeps_its_newest_blocks_on_flash() {
    let mut bed = Bed::new(64);
    bed.store
        .set_tenant_limit(5, Some(20 * u64::from(BLOCK_BYTES)));
    let numbers: Vec<u64> = (0..60).collect();
    for numbers in numbers.chunks(10) {
        bed.now += 1;
        bed.put_below(&spec(), numbers);
    }
    let there = bed.exists(&numbers);
    assert_eq!(there.iter().filter(|there| **there).count(), 20);
    assert_eq!(there[40..], [true; 20]);
    let other = SpaceSpec {
        tenant: 6,
        space: 10,
        ..spec()
    };
    bed.put_below(&other, &numbers);
    assert_eq!(bed.store.stats().expect("flash").flash.blocks, 80);
}

/// Writes blocks durably; what became of each.
fn put_durable(bed: &Bed, spec: &SpaceSpec, numbers: &[u64]) -> Vec<Result<(), NotDurable>> {
    let key = |&number: &u64| PutKey {
        id: id(number),
        position: 0,
    };
    let keys: Vec<PutKey> = numbers.iter().map(key).collect();
    let mut out = Vec::new();
    let store = &bed.store;
    if let Err(refused) = store.reserve_durable(spec, &keys, 3, bed.now, &mut out) {
        return vec![Err(refused); numbers.len()];
    }
    let reservations = out
        .into_iter()
        .zip(numbers)
        .filter_map(|(reserved, &number)| {
            let Reservation::Write(mut reserved) = reserved else {
                return None;
            };
            fill(reserved.as_mut_slice(), number);
            let crc = crc32c(reserved.as_mut_slice());
            Some((reserved, crc))
        });
    let reservations: Vec<_> = reservations.collect();
    let count = reservations.len();
    let (sender, ends) = channel();
    let done: DurableDone = Arc::new(move |key, result| {
        let _ = sender.send((key, result));
    });
    store.commit_durable(holdfast_flash::Flow::REPAIR, reservations, bed.now, &done);
    let mut ended: Vec<_> = (0..count)
        .map(|_| ends.recv_timeout(WAIT_MAX).expect("an end for each block"))
        .collect();
    ended.sort_by_key(|(key, _)| *key);
    ended.into_iter().map(|(_, result)| result).collect()
}

#[test]
fn durable_blocks_are_told_when_no_crash_can_undo_them() {
    for seed in 0..5 {
        let bed = Bed::new(64);
        assert_eq!(put_durable(&bed, &spec(), &[1, 2, 3]), [Ok(()); 3]);
        assert_eq!(bed.in_memory(&[1, 2, 3]), [true; 3]);
        assert!(put_durable(&bed, &spec(), &[1, 2]).is_empty(), "present");
        let bed = bed.crash(seed);
        assert_eq!(bed.get(&[1, 2, 3]), [true; 3], "seed {seed}");
    }
}

#[test]
fn durable_blocks_of_one_put_share_a_write_and_a_sync() {
    let bed = Bed::new(64);
    // All in the first segment.
    for round in 0..5 {
        let numbers: Vec<u64> = (round * 10..round * 10 + 10).collect();
        let counters = || bed.store.stats().expect("flash").flash.counters;
        let before = counters();
        assert_eq!(put_durable(&bed, &spec(), &numbers), [Ok(()); 10]);
        let after = counters();
        let took = (after.batches - before.batches, after.syncs - before.syncs);
        assert_eq!(took, (1, 1), "round {round}");
    }
}

/// Takes room for durable blocks and fills it.
fn reservations(bed: &Bed, numbers: &[u64]) -> Vec<(ReservedBlock, u32)> {
    let key = |&number: &u64| PutKey {
        id: id(number),
        position: 0,
    };
    let keys: Vec<PutKey> = numbers.iter().map(key).collect();
    let mut out = Vec::new();
    let store = &bed.store;
    let reserved = store.reserve_durable(&spec(), &keys, 3, bed.now, &mut out);
    reserved.expect("flash that takes them");
    let reservations = out.into_iter().zip(numbers).map(|(reserved, &number)| {
        let Reservation::Write(mut reserved) = reserved else {
            panic!("no room for {number}: {reserved:?}");
        };
        fill(reserved.as_mut_slice(), number);
        let crc = crc32c(reserved.as_mut_slice());
        (reserved, crc)
    });
    reservations.collect()
}

#[test]
fn a_durable_block_that_is_deleted_as_it_is_synced_is_gone() {
    let bed = Bed::new(64);
    let (store, numbers) = (&bed.store, [1, 2, 3, 4]);
    // While one block is being written the others gather for the same sync.
    bed.image.with_faults(|faults| faults.stalled = true);
    store.commit_durable(
        holdfast_flash::Flow::REPAIR,
        reservations(&bed, &[0]),
        bed.now,
        &(Arc::new(|_, _| {}) as _),
    );
    eventually("one is being written", || {
        store.stats().expect("flash").flash.queued == 0
    });
    // Whoever is told first holds up the rest, whose blocks are on flash by then.
    let (first, told) = channel();
    let (go_on, deleted) = channel::<()>();
    let deleted = Mutex::new(deleted);
    let (sender, ends) = channel();
    let done: DurableDone = Arc::new(move |key, _| {
        if first.send(()).is_ok() {
            let _ = deleted.lock().expect("one thread").recv_timeout(WAIT_MAX);
        }
        let _ = sender.send(key);
    });
    store.commit_durable(
        holdfast_flash::Flow::REPAIR,
        reservations(&bed, &numbers),
        bed.now,
        &done,
    );
    bed.image.with_faults(|faults| faults.stalled = false);
    told.recv_timeout(WAIT_MAX).expect("a block is synced");
    drop(told);
    let (ids, mut there) = (crate::support::ids(&numbers), [false; 4]);
    store.delete(
        crate::support::SPACE,
        &ids,
        bed.now,
        &mut there,
        Box::new(|_| {}),
    );
    drop(go_on);
    for _ in numbers {
        ends.recv_timeout(WAIT_MAX).expect("an end for each block");
    }
    assert_eq!(bed.exists(&numbers), [false; 4]);
    let bed = bed.restart();
    assert_eq!(bed.exists(&numbers), [false; 4]);
}

#[test]
fn a_durable_copy_that_is_deleted_before_it_is_written_stays_away() {
    let bed = Bed::new(64);
    let reservations = reservations(&bed, &[1, 2]);
    bed.delete(&[1]);
    let (sender, ends) = channel();
    let done: DurableDone = Arc::new(move |key, result| {
        let _ = sender.send((key, result));
    });
    bed.store
        .commit_durable(holdfast_flash::Flow::REPAIR, reservations, bed.now, &done);
    for _ in 0..2 {
        let (key, result) = ends.recv_timeout(WAIT_MAX).expect("an end for each block");
        let is_deleted = result == Err(holdfast_flash::AppendFailure::Deleted.into());
        assert_eq!(is_deleted, key == 0, "block {key}: {result:?}");
    }
    assert_eq!(bed.exists(&[1, 2]), [false, true]);
    let bed = bed.restart();
    assert_eq!(bed.exists(&[1, 2]), [false, true]);
}

#[test]
fn a_durable_block_that_is_being_written_is_busy_for_others_and_arrives() {
    let bed = Bed::new(64);
    let first = reservations(&bed, &[1]);
    let key = PutKey {
        id: id(1),
        position: 0,
    };
    let mut second = Vec::new();
    let reserved = bed
        .store
        .reserve_durable(&spec(), &[key], 4, bed.now, &mut second);
    reserved.expect("flash that takes it");
    assert!(matches!(second[..], [Reservation::Busy]), "{second:?}");
    let (sender, ends) = channel();
    let done: DurableDone = Arc::new(move |_, result| {
        let _ = sender.send(result);
    });
    bed.store
        .commit_durable(holdfast_flash::Flow::REPAIR, first, bed.now, &done);
    let result = ends.recv_timeout(WAIT_MAX).expect("an end");
    assert_eq!(result, Ok(()));
    assert_eq!(bed.get(&[1]), [true]);
}

#[test]
fn deletes_are_told_to_wait_while_the_disk_has_too_many_of_them() {
    let bed = Bed::new(64);
    assert_eq!(put_durable(&bed, &spec(), &[0]), [Ok(())]);
    bed.image.with_faults(|faults| faults.stalled = true);
    assert!(bed.store.takes_deletes());
    let ids: Vec<_> = (1..=65_536).map(id).collect();
    let mut there = vec![false; ids.len()];
    for _ in 0..5 {
        let nobody = Box::new(|_| {});
        bed.store
            .delete(crate::support::SPACE, &ids, bed.now, &mut there, nobody);
    }
    assert!(!bed.store.takes_deletes());
    bed.image.with_faults(|faults| faults.stalled = false);
    eventually("the disk has caught up", || bed.store.takes_deletes());
}

#[test]
fn a_durable_block_whose_sync_fails_is_not_there() {
    let bed = Bed::new(64);
    bed.image.with_faults(|faults| faults.syncs_failing = 1);
    let ended = put_durable(&bed, &spec(), &[1, 2]);
    assert!(ended.iter().all(Result::is_err), "{ended:?}");
    assert_eq!(bed.exists(&[1, 2]), [false, false]);
    let refused = put_durable(&bed, &spec(), &[1]);
    assert!(matches!(refused[..], [Err(NotDurable::Refused(_))]));
}

#[test]
fn a_list_that_goes_on_after_a_restart_passes_over_nothing() {
    let bed = Bed::new(64);
    let numbers: Vec<u64> = (0..20).collect();
    let cache = SpaceSpec {
        space: 10,
        ..spec()
    };
    assert_eq!(put_durable(&bed, &spec(), &numbers), [Ok(()); 20]);
    bed.forget(&spec(), &numbers);
    bed.put_below(&cache, &numbers);
    let mut listed = Vec::new();
    let mut list = |bed: &Bed, cursor| {
        let (store, now) = (&bed.store, bed.now);
        let next = store.list(cursor, 30, 1, &|_| true, now, &mut listed);
        (next, listed.len())
    };
    let (on_flash, _) = list(&bed, 0);
    let (mut cursor, found) = list(&bed, on_flash);
    assert_eq!(found, 30);
    // The next process finds the same blocks in another order.
    let bed = bed.restart();
    while cursor != 0 {
        (cursor, _) = list(&bed, cursor);
    }
    let mut found: Vec<_> = listed.iter().map(|block| (block.space, block.id)).collect();
    found.sort_unstable();
    found.dedup();
    assert_eq!(found.len(), 40);
}
