//! A disk that fails, hangs or is slow costs what lay on it alone: memory serves on, and says so.

use std::time::{Duration, Instant};

use crate::support::{Bed, WAIT_MAX, eventually, flash_config, memory, spec};
use holdfast_flash::{FlashConfig, FlashStore};
use holdfast_testing::CrashImage;
use holdfast_tiers::{Fetched, TieredStore};

/// A store whose disk counts as silent after a moment.
fn impatient() -> Bed {
    over(FlashConfig {
        unresponsive_after_ms: 4_000,
        ..flash_config()
    })
}

fn over(config: FlashConfig) -> Bed {
    let image = CrashImage::new(64 << 20, 1);
    let disk = Box::new(image.disk());
    let (flash, report) = FlashStore::open(config, disk, 1_000_000).expect("a store");
    Bed {
        store: TieredStore::over_flash(memory(8), flash, 0).expect("a thread"),
        image,
        now: 1_000_000,
        report,
    }
}

#[test]
fn a_hanging_disk_holds_nobody_up_and_is_used_again_when_it_answers() {
    let bed = impatient();
    bed.put_below(&spec(), &[1, 2]);
    let cold = bed.cold(&[1]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let waiting = bed.fetch(&cold);
    let stats = || bed.store.stats().expect("flash").flash;
    eventually("it counts as silent", || stats().unresponsive);
    assert_eq!(bed.exists(&[1, 2]), [false, false], "nobody waits for it");
    assert_eq!(bed.put(&spec(), &[2, 3]), 2, "a put is taken anew");
    assert_eq!(bed.get(&[2, 3]), [true, true]);
    bed.image.with_faults(|faults| faults.stalled = false);
    let (_, fetched) = waiting.recv_timeout(WAIT_MAX).expect("an end");
    assert!(matches!(fetched, Fetched::Block(_)));
    eventually("it answers", || !stats().unresponsive);
    bed.settle();
    bed.forget(&spec(), &[1, 2, 3]);
    assert_eq!(bed.get(&[1, 2, 3]), [true; 3]);
    assert!(stats().counters.stalls >= 1);
}

#[test]
fn a_disk_that_hangs_for_good_does_not_hold_up_the_end() {
    let bed = impatient();
    bed.put_below(&spec(), &[1]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let _waiting = bed.fetch(&bed.cold(&[1]));
    bed.put(&spec(), &[2]);
    let begun = Instant::now();
    bed.store.close(Duration::from_millis(200));
    assert!(begun.elapsed() < WAIT_MAX);
    assert_eq!(bed.get(&[2]), [true], "memory serves on");
}

#[test]
fn a_block_for_whose_read_there_is_no_room_is_busy_and_never_absent() {
    const ROUNDS: usize = 20_000;
    let bed = over(FlashConfig {
        reads_in_flight_max: 1,
        reads_queued_max: 1,
        ..flash_config()
    });
    bed.put_below(&spec(), &[1, 2, 3]);
    let cold = bed.cold(&[1, 2, 3]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let stats = || bed.store.stats().expect("flash");
    let _flying = bed.fetch(&cold[..1]);
    eventually("one is under way", || stats().flash.reads_queued == 0);
    let _queued = bed.fetch(&cold[1..2]);
    assert_eq!(stats().flash.reads_queued, 1);
    let ask = || {
        for _ in 0..ROUNDS {
            let (_, fetched) = bed
                .fetch(&cold[2..])
                .recv_timeout(WAIT_MAX)
                .expect("an end");
            assert!(matches!(fetched, Fetched::Busy), "{fetched:?}");
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(ask);
        scope.spawn(ask);
    });
    bed.image.with_faults(|faults| faults.stalled = false);
}

#[test]
fn a_slow_disk_is_only_slow() {
    let bed = Bed::new(64);
    bed.image.with_faults(|faults| faults.slow = true);
    let numbers: Vec<u64> = (0..60).collect();
    bed.put_below(&spec(), &numbers);
    assert_eq!(bed.get(&numbers), vec![true; 60]);
}

#[test]
fn a_disk_that_refuses_writes_leaves_memory_alone_and_says_so() {
    for out_of_space in [false, true] {
        let bed = Bed::new(64);
        bed.put_below(&spec(), &[1]);
        bed.image.with_faults(|faults| {
            faults.writes_failing = u32::MAX;
            faults.out_of_space = out_of_space;
        });
        let stats = || bed.store.stats().expect("flash");
        let mut number = 100;
        eventually("it is given up", || {
            number += 1;
            bed.put(&spec(), &[number]);
            stats().flash.failed
        });
        assert!(stats().flash.counters.write_errors >= 3);
        assert_eq!(bed.put(&spec(), &[2]), 1);
        bed.settle();
        assert_eq!(
            bed.get(&[1, 2]),
            [true, true],
            "it reads, and memory has the rest"
        );
        assert!(stats().write_back_dropped > 0);
    }
}

#[test]
fn a_disk_that_reads_nothing_any_more_swallows_no_block() {
    let bed = Bed::new(64);
    let numbers: Vec<u64> = (0..100).collect();
    bed.put_below(&spec(), &numbers);
    bed.image
        .with_faults(|faults| faults.unreadable = (0..64 << 20).step_by(4096).collect());
    assert_eq!(bed.get(&numbers[..70]), vec![false; 70]);
    let stats = bed.store.stats().expect("flash").flash;
    assert!(stats.lost && stats.counters.read_errors >= 64);
    // Blocks that nobody has tried to read yet are not said to be there either.
    assert_eq!(bed.exists(&numbers), vec![false; 100]);
    let written_by =
        bed.store
            .written_by(crate::support::SPACE, &[crate::support::id(99)], bed.now);
    assert_eq!(written_by, [Some(7)], "other nodes hear of a delete");
    let mut listed = Vec::new();
    let (store, on_flash) = (&bed.store, 1 << 62);
    let end = store.list(on_flash, 1000, 1, &|_| true, bed.now, &mut listed);
    assert_eq!((end, listed.len()), (0, 0));
    assert_eq!(bed.put(&spec(), &numbers[80..]), 20);
    assert_eq!(bed.get(&numbers[80..]), vec![true; 20]);
}

#[test]
fn after_a_failure_evictable_blocks_begin_again() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2]);
    bed.image
        .with_faults(|faults| faults.syncs_failing = u32::MAX);
    assert_eq!(bed.delete(&[1]), [true]);
    assert!(bed.store.stats().expect("flash").flash.failed);
    let Bed { store, image, .. } = bed;
    drop(store);
    image.crash(1);
    let config = FlashConfig {
        distrusted: true,
        ..flash_config()
    };
    let open = |config| FlashStore::open(config, Box::new(image.disk()), 2_000_000);
    let (flash, report) = open(config).expect("a store");
    assert_eq!((report.blocks, report.segments_cache), (0, 0));
    drop(flash);
    let (_, report) = open(flash_config()).expect("a store");
    assert_eq!(report.blocks, 0, "nor do they come back later");
}

#[test]
fn without_its_flash_a_store_still_answers_deletes() {
    let bed = Bed::new(64);
    bed.put(&spec(), &[1, 2]);
    assert!(bed.store.close(WAIT_MAX));
    assert_eq!(bed.delete(&[1]), [true]);
    assert_eq!(bed.in_memory(&[1, 2]), [false, true]);
}
