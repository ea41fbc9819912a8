//! What reaches flash forms whole prefixes, when the disk is slow and when writes are limited.

use crate::support::{AHEAD_MS, BLOCK_BYTES, Bed, eventually, flash_config, ids, memory, spec};
use holdfast_engine::SpaceSpec;
use holdfast_flash::{AdmissionConfig, FlashConfig, FlashStore};
use holdfast_testing::CrashImage;
use holdfast_tiers::{OldestFirst, TieredStore};

fn prompt(number: u64) -> Vec<u64> {
    (100 * number..100 * number + 16).collect()
}

fn list_flash(bed: &Bed) -> Vec<holdfast_engine::ListedBlock> {
    let (mut cursor, mut listed) = (1 << 62, Vec::new());
    while cursor != 0 {
        cursor = bed
            .store
            .list(cursor, 1000, 1, &|_| true, bed.now, &mut listed);
    }
    listed
}

/// Stalls the disk until the write-back can pin no more blocks.
fn stall(bed: &Bed) {
    bed.image.with_faults(|faults| faults.stalled = true);
    bed.put(&spec(), &prompt(0));
    eventually("the budget is used up", || {
        bed.store.stats().expect("flash").write_back_bytes == 1 << 20
    });
}

#[test]
fn a_backlog_is_written_heads_first_and_tenants_take_turns() {
    let bed = Bed::new(64);
    stall(&bed);
    for number in 1..5 {
        bed.put(&spec(), &prompt(number));
    }
    let other = SpaceSpec {
        tenant: 77,
        space: 78,
        ..spec()
    };
    bed.put(&other, &prompt(9));
    bed.image.with_faults(|faults| faults.stalled = false);
    bed.settle();
    // A fresh index lists its blocks in the order of their writes.
    let written = list_flash(&bed).split_off(16);
    let own = written.iter().filter(|it| it.tenant != 77);
    let positions: Vec<u32> = own.map(|it| it.position).collect();
    assert_eq!(positions.len(), 64);
    assert!(positions.is_sorted(), "{positions:?}");
    assert!(written[..2].iter().any(|it| it.tenant == 77));
}

#[test]
fn a_first_put_is_not_taken_for_a_repeated_one() {
    let mut bed = Bed::new(64);
    let limited = FlashConfig {
        admission: AdmissionConfig {
            write_bytes_per_s: 2 * u64::from(BLOCK_BYTES),
            burst_s: 10,
            ..AdmissionConfig::default()
        },
        ..flash_config()
    };
    let disk = Box::new(CrashImage::new(64 << 20, 1).disk());
    let (flash, _) = FlashStore::open(limited, disk, bed.now + AHEAD_MS).expect("a store");
    bed.store = TieredStore::over_flash(memory(8), flash, AHEAD_MS).expect("a thread");
    for expected in [10, 16] {
        bed.put(&spec(), &prompt(1));
        bed.settle();
        bed.forget(&spec(), &prompt(1));
        assert_eq!(
            bed.exists(&prompt(1)),
            (0..16).map(|it| it < expected).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_list_tells_positions_and_idle_times_and_a_use_in_memory_counts() {
    let mut bed = Bed::new(64);
    bed.put(&spec(), &[1, 2, 3]);
    bed.settle();
    bed.now += 5000;
    // While the writer holds the index's lock, a use is left for the next call to record.
    eventually("the use is recorded", || {
        bed.store
            .get(spec().space, &ids(&[1]), bed.now, &mut Vec::new());
        list_flash(&bed)[0].idle_ms == 0
    });
    bed.now += 1000;
    let listed: Vec<_> = list_flash(&bed)
        .iter()
        .map(|it| (it.position, it.idle_ms))
        .collect();
    assert_eq!(listed, [(0, 1000), (1, 6000), (2, 6000)]);
}

#[test]
fn the_walks_of_a_move_take_every_block_and_the_oldest_first() {
    let idle_times: Vec<u64> = (0..1000)
        .map(|it| it * 7919 % 1000 * 1000)
        .chain([u64::MAX])
        .collect();
    let (mut order, mut bands) = (Some(OldestFirst::default()), Vec::<Vec<u64>>::new());
    while let Some(walk) = order {
        let mut walk = OldestFirst::from_bits(walk.to_bits());
        let taken = idle_times.iter().copied().filter(|it| walk.takes(*it));
        let new = taken
            .filter(|it| !bands.iter().any(|band| band.contains(it)))
            .collect();
        bands.push(new);
        order = walk.next_walk();
    }
    assert_eq!((bands.len(), bands.concat().len()), (9, idle_times.len()));
    assert!(
        bands[1..]
            .windows(2)
            .all(|it| it[0].iter().min() > it[1].iter().max())
    );
    assert!(bands.iter().all(|band| band.len() < 310));
}
